// What follows from the state of the swarm: counts, capacity, quorum. No I/O, no clock.

import type { Swarm } from "./model.js";
import type { Node, Service, Task } from "./objects.js";

const ENDED = new Set(["complete", "shutdown", "failed", "rejected", "remove", "orphaned", "unknown"]);
const BROKEN = new Set(["failed", "rejected", "orphaned"]);

/** Whether a task has ended, well or badly, or was left on a node that is down. It will not run again. */
export const hasEnded = (task: Task): boolean => ENDED.has(task.state);
/** Whether a task was left on a node that is down, where it may still run. */
export const isLeft = (task: Task): boolean => task.state === "unknown";
/** Whether a task ended without being told to. */
export const isBroken = (task: Task): boolean => BROKEN.has(task.state);
/** Whether a task is meant to run, now or after the delay of a restart. */
export const isWanted = (task: Task): boolean =>
  task.desired === "running" || task.desired === "ready" || task.desired === "complete";
/** Whether a task holds its reservations on its node. */
export const isHeld = (task: Task): boolean => !hasEnded(task) && task.node !== "";

/** Return `derive` with a cache. Objects and lists of the model are replaced, never changed. */
export function remembered<From extends object, To>(derive: (from: From) => To): (from: From) => To {
  const known = new WeakMap<From, To>();
  return (from) => known.get(from) ?? (known.set(from, derive(from)).get(from) as To);
}

export interface Progress {
  readonly running: number;
  readonly wanted: number;
}

/** Return the tasks that should keep running, and how many of them run. */
const liveTasks = remembered((tasks: readonly Task[]) => {
  const live = tasks.filter((task) => task.desired === "running" || task.desired === "ready");
  return { live, running: live.filter((task) => task.state === "running").length };
});

/** Return how many tasks of a service run, and how many should. For a job, count those that are done. */
export function progress(service: Service, tasks: readonly Task[]): Progress {
  if (service.mode.endsWith("job")) return jobProgress(service, tasks);
  const { live, running } = liveTasks(tasks);
  if (service.mode === "replicated") return { running, wanted: service.replicas };
  return { running, wanted: new Set(live.map((task) => task.node)).size };
}

/** Return "2 of 3 run", or for a job "2 of 3 done". */
export function progressText(service: Service, tasks: readonly Task[]): string {
  const { running, wanted } = progress(service, tasks);
  return `${running} of ${wanted} ${service.mode.endsWith("job") ? "done" : "run"}`;
}

function jobProgress(service: Service, tasks: readonly Task[]): Progress {
  const wanted = tasks.filter((task) => isWanted(task) && task.iteration === service.iteration);
  const done = wanted.filter((task) => task.state === "complete").length;
  const all = service.mode === "global-job" ? new Set(wanted.map((t) => t.node)).size : null;
  return { running: done, wanted: all ?? service.replicas };
}

/** Whether a rolling update or its rollback goes on. */
export function isUpdating(service: Service): boolean {
  return service.update?.state === "updating" || service.update?.state === "rollback_started";
}

/** Whether a service has what it asks for and no task that is on its way. */
export function isSettled(service: Service, tasks: readonly Task[]): boolean {
  const { running, wanted } = progress(service, tasks);
  if (running !== wanted || isUpdating(service)) return false;
  return !tasks.some((task) => !isWanted(task) && !hasEnded(task));
}

/** Return how many slots of a service run a task with its current settings. */
export function updated(service: Service, tasks: readonly Task[]): Progress {
  const { live } = liveTasks(tasks);
  const isOver = service.update?.state.endsWith("completed");
  // Tasks that had the settings before the update are not replaced. Only their image tells.
  const byImage = live.some((task) => task.image !== service.image);
  const isCurrent = (task: Task): boolean =>
    isOver || task.created >= (service.update?.started ?? 0) || (byImage && task.image === service.image);
  const renewed = live.filter((task) => task.state === "running" && isCurrent(task));
  return { running: renewed.length, wanted: progress(service, tasks).wanted };
}

export interface Quorum {
  readonly managers: number;
  readonly reachable: number;
  /** Managers that may fail before the swarm can no longer change. Negative: too few are left. */
  readonly spare: number;
  readonly leader: Node | null;
}

export function quorum(nodes: Iterable<Node>): Quorum {
  // A node that is being promoted is not a member yet and has no reachability.
  const members = [...nodes].filter((node) => node.reachability !== "");
  const reachable = members.filter((node) => node.reachability === "reachable").length;
  const needed = Math.floor(members.length / 2) + 1;
  const leader = members.find((node) => node.leader) ?? null;
  return { managers: members.length, reachable, spare: reachable - needed, leader };
}

/** Return the command that removes a node that is down. A manager must become a worker first. */
export function removal(swarm: Swarm, node: Node, ours: boolean): string {
  const program = ours ? "swarmctl node" : "docker node";
  // A node that joined again has the name twice. And names come from the nodes: a shell must not run them.
  const isClear = /^\w[\w.-]*$/.test(node.name) && [...swarm.nodes.values()].filter(({ name }) => name === node.name).length === 1;
  const name = isClear ? node.name : node.id;
  return `${node.manager ? `${program} demote ${name} && ` : ""}${program} rm ${name}`;
}

export interface Capacity {
  readonly cpus: number;
  readonly cpusReserved: number;
  readonly memory: number;
  readonly memoryReserved: number;
}

/** Return what a node has and how much of it its tasks reserve. */
export function capacity(node: Node, tasks: readonly Task[]): Capacity {
  const held = tasks.filter(isHeld);
  return {
    cpus: node.cpus,
    cpusReserved: held.reduce((sum, task) => sum + task.cpus, 0),
    memory: node.memory,
    memoryReserved: held.reduce((sum, task) => sum + task.memory, 0),
  };
}

/** Whether a node runs swarmd without a container engine. */
export const lacksEngine = (node: Node): boolean => Boolean(node.swarmd) && !node.engine;

/** Whether a node takes new tasks. */
export const isOpen = (node: Node): boolean =>
  node.state === "ready" && node.availability === "active" && !lacksEngine(node);

/** Return the capacity of those `nodes` that take new tasks. */
export function totalCapacity(swarm: Swarm, nodes: Iterable<Node> = swarm.nodes.values()): Capacity {
  const sum = { cpus: 0, cpusReserved: 0, memory: 0, memoryReserved: 0 };
  for (const node of nodes) {
    if (!isOpen(node)) continue;
    const own = capacity(node, swarm.tasksOn(node.id));
    for (const name of Object.keys(sum) as (keyof Capacity)[]) sum[name] += own[name];
  }
  return sum;
}

/** Return the tasks that the topology shows on a node: those that live or may live, and new failures. */
export function visibleTasks(tasks: readonly Task[]): readonly Task[] {
  return tasks.filter((task) => !hasEnded(task) || isLeft(task) || (isBroken(task) && isWanted(task)));
}

/** Return a code of two letters for each service, unique where possible. */
export function codes(services: readonly Service[]): Map<string, string> {
  const taken = new Set<string>();
  const found = new Map<string, string>();
  for (const { id, name } of services) {
    const code = proposals(name).find((text) => !taken.has(text)) ?? name.slice(0, 2);
    taken.add(code);
    found.set(id, code);
  }
  return found;
}

function proposals(name: string): string[] {
  const words = name.toLowerCase().split(/[^\p{L}\p{N}]+/u).filter(Boolean);
  const last = words.at(-1) ?? "?";
  const initials = words.map((word) => word[0]).join("").slice(0, 2);
  const others = [...last.slice(1)].map((letter) => last.slice(0, 1) + letter);
  const numbered = [..."123456789abcdefghijklmnopqrstuvwxyz"].map((letter) => last.slice(0, 1) + letter);
  // Names that end with a number differ most at their end.
  const ending = /\d$/.test(last) ? [last.slice(-2)] : [];
  return [...ending, ...others, ...(initials.length === 2 ? [initials] : []), ...numbered];
}
