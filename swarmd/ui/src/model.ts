// The state of the swarm in this page, kept up to date from lists and from single changes.

import type { Validity } from "./certificate.js";
import { hasEnded, remembered } from "./facts.js";
import type { Cluster, Drain, Network, Node, Schedule, Service, Stack, Task, Usage, User } from "./objects.js";

interface Stored {
  readonly id: string;
  readonly version?: number;
}

/** One event of the daemon, as the view of events shows it. */
export interface Happening {
  readonly time: number;
  readonly kind: string;
  readonly action: string;
  readonly id: string;
  readonly name: string;
  readonly detail: string;
}

// Maximum number of events that are kept. At the limit the oldest are dropped.
const HAPPENINGS_MAX = 2000;

export class Swarm {
  readonly nodes = new Map<string, Node>();
  readonly services = new Map<string, Service>();
  readonly tasks = new Map<string, Task>();
  readonly networks = new Map<string, Network>();
  /** Names of the networks that services use but no list has: bridge and host. */
  readonly otherNetworks = new Map<string, string>();
  /** Return the name of a network, or the start of its id while that is not known. */
  readonly networkName = (id: string): string => this.networks.get(id)?.name || this.otherNetworks.get(id) || id.slice(0, 12);
  readonly happenings: Happening[] = [];
  cluster: Cluster | null = null;
  /** The nodes' certificates by node id, as far as the daemon tells them. */
  certificates: ReadonlyMap<string, Validity> = new Map();
  /** Who is signed in; null if the daemon knows no users. */
  user: User | null = null;
  /** What nodes and tasks use now, by id, and why a node does not tell. */
  usage: ReadonlyMap<string, Usage> = new Map();
  usageErrors: ReadonlyMap<string, string> = new Map();
  /** By the id of the node, and of the service. */
  drains: ReadonlyMap<string, Drain> = new Map();
  schedules: ReadonlyMap<string, Schedule> = new Map();
  /** The stacks that have revisions, by name. */
  stacks: ReadonlyMap<string, Stack> = new Map();
  /** The id of the node whose daemon answers, and what it warns of. */
  self = "";
  warnings: readonly string[] = [];
  /** Why the daemon tells nothing new; empty while it does. */
  lost = "";
  /** When it last told something. */
  heard = 0;

  #revision = 0;
  #revisions = new Map<string, number>();
  #byNode = new Groups();
  #byService = new Groups();

  /** Return a number that changes when the node or one of its tasks changes. */
  revisionOf(node: string): number {
    return this.#revisions.get(node) ?? 0;
  }

  /** Return the tasks of a node, or of no node for "", by service and slot. The same list until one changes. */
  tasksOn(node: string): readonly Task[] {
    return this.#byNode.get(node);
  }

  /** Return the tasks of a service, the newest of each slot first. The same list until one changes. */
  tasksOf(service: string): readonly Task[] {
    return this.#byService.get(service);
  }

  /** Return the schedule of a service, if it still has one and that was read. */
  scheduleOf(service: Service): Schedule | undefined {
    return service.scheduled ? this.schedules.get(service.id) : undefined;
  }

  putTask(task: Task): void {
    const before = this.tasks.get(task.id);
    if (before && before.version > task.version) return;
    if (before && before.version === task.version && before.since === task.since) return;
    this.#store(this.#judge(task));
  }

  /** Return a task with the state that is shown. What runs on a node that is down is not known. */
  #judge(task: Task): Task {
    const told = task.told ?? task.state;
    const isLeft = this.nodes.get(task.node)?.state === "down" && !hasEnded({ ...task, state: told });
    const state = isLeft ? "unknown" : told;
    return state === task.state ? task : { ...task, state, told };
  }

  #store(task: Task): void {
    this.removeTask(task.id);
    this.tasks.set(task.id, task);
    this.#byNode.add(task.node, task);
    this.#byService.add(task.service, task);
    this.#touch(task.node);
  }

  removeTask(id: string): void {
    const before = this.tasks.get(id);
    if (!before) return;
    this.tasks.delete(id);
    this.#byNode.remove(before.node, id);
    this.#byService.remove(before.service, id);
    this.#touch(before.node);
  }

  /** Take a list of tasks. Those in its scope that are not listed are gone. */
  listTasks(tasks: readonly Task[], inScope: (task: Task) => boolean = () => true): void {
    const listed = new Set(tasks.map((task) => task.id));
    for (const task of [...this.tasks.values()]) {
      if (inScope(task) && !listed.has(task.id)) this.removeTask(task.id);
    }
    for (const task of tasks) this.putTask(task);
  }

  listNodes(nodes: readonly Node[], asked?: ReadonlySet<string>): void {
    for (const id of replace(this.nodes, nodes, asked)) {
      this.#touch(id);
      for (const task of this.tasksOn(id)) {
        const judged = this.#judge(task);
        if (judged !== task) this.#store(judged);
      }
    }
  }

  listServices(services: readonly Service[], asked?: ReadonlySet<string>): void {
    replace(this.services, services, asked);
  }

  listNetworks(networks: readonly Network[], asked?: ReadonlySet<string>): void {
    replace(this.networks, networks, asked);
  }

  happened(happening: Happening): void {
    this.happenings.push(happening);
    if (this.happenings.length > HAPPENINGS_MAX) this.happenings.shift();
  }

  #touch(node: string): void {
    this.#revision += 1;
    this.#revisions.set(node, this.#revision);
  }
}

const order = (a: string, b: string): number => (a < b ? -1 : a > b ? 1 : 0);

/** Tasks by node or by service. A group is sorted when it is read, because there may be thousands. */
class Groups {
  #groups = new Map<string, Map<string, Task>>();
  #sorted = new Map<string, readonly Task[]>();

  add(key: string, task: Task): void {
    const group = this.#groups.get(key) ?? new Map<string, Task>();
    this.#groups.set(key, group.set(task.id, task));
    this.#sorted.delete(key);
  }

  remove(key: string, id: string): void {
    this.#groups.get(key)?.delete(id);
    this.#sorted.delete(key);
  }

  get(key: string): readonly Task[] {
    const found = this.#sorted.get(key);
    if (found) return found;
    const sorted = [...(this.#groups.get(key)?.values() ?? [])].sort(
      (a, b) => order(a.service, b.service) || a.slot - b.slot || b.created - a.created,
    );
    this.#sorted.set(key, sorted);
    return sorted;
  }
}

/** Take a list of the objects `asked` for, or of all. Returns the ids of those that changed. */
function replace<T extends Stored>(
  kept: Map<string, T>,
  listed: readonly T[],
  asked?: ReadonlySet<string>,
): string[] {
  const changed: string[] = [];
  const found = new Set(listed.map((item) => item.id));
  for (const id of asked ?? [...kept.keys()]) {
    if (!found.has(id) && kept.delete(id)) changed.push(id);
  }
  for (const item of listed) {
    const before = kept.get(item.id);
    if (before?.version !== undefined && before.version > (item.version ?? 0)) continue;
    if (before && same(before, item)) continue;
    kept.set(item.id, item);
    changed.push(item.id);
  }
  return changed;
}

/** Whether two states of an object are equal. Managers do not store who leads with the nodes. */
function same(before: Stored, after: Stored): boolean {
  if (before.version === undefined || before.version !== after.version) return false;
  const [one, other] = [before as Partial<Node>, after as Partial<Node>];
  return one.leader === other.leader && one.reachability === other.reachability;
}

/** Return a text by which "node-2" comes before "Node-10". The browser's collation is slow to load. */
const sortKey = remembered(({ name }: { readonly name: string }) =>
  name.toLowerCase().replace(/\d+/g, (digits) => digits.padStart(20, "0")),
);

/** Return the objects in the order of their names. */
export function byName<T extends { readonly name: string; readonly id: string }>(
  found: ReadonlyMap<string, T>,
): T[] {
  return [...found.values()].sort((a, b) => order(sortKey(a), sortKey(b)) || order(a.id, b.id));
}
