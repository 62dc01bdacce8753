// Keep the model up to date: read everything once, then follow the daemon's streams.
//
// swarmd sends events, tasks and their changes in one stream. A Docker Engine sends only events, so
// its tasks are read again: those of the services that changed or are not at their desired state
// right after the event and then about once a second, all about every two. Each reading earns a pause
// of a hundred times its duration, so that an open page costs the manager about 1 % of a processor.

import { Api, Refused, SessionOver, lines } from "./api.js";
import { isSettled } from "./facts.js";
import { eventText } from "./history.js";
import type { Swarm } from "./model.js";
import * as objects from "./objects.js";
import type { Json, Task } from "./objects.js";

export type Line = "connecting" | "live" | "lost";
type Stream = AsyncGenerator<Json>;
type Kind = "node" | "service" | "network";

const SECOND = 1000;
const GATHER = 50; // milliseconds in which events are gathered before their objects are read
const ASKED_MAX = 40; // objects asked for by id; for more, all are read
const SHARE = 100;
const TASK_COST = 0.05; // milliseconds that a Docker Engine needs to list one task
const OWED_MAX = 30 * SECOND; // pauses that may be put off, so that tasks are read soon after an event
const PAST_SECONDS = 24 * 3600;

const LOOKS = 6; // the looks, ten seconds apart, at which a page is hidden before it lets go

const GONE = "The page's server does not answer. Is it still running?";

const isUnknownPath = (error: unknown): boolean => error instanceof Refused && [400, 404, 405, 501].includes(error.status);

const sleep = (duration: number): Promise<void> => new Promise((done) => setTimeout(done, duration));

const visible = (): Promise<void> =>
  new Promise((done) => {
    if (!document.hidden) done();
    else document.addEventListener("visibilitychange", () => done(), { once: true });
  });

/** Read again and again, with pauses of `least` milliseconds or of `SHARE` times the last reading. */
async function repeat(least: number, signal: AbortSignal, read: () => Promise<void>): Promise<void> {
  for (let pause = least; ; ) {
    await sleep(pause);
    if (signal.aborted) return;
    const begun = performance.now();
    await read();
    pause = Math.max(least, SHARE * (performance.now() - begun));
  }
}

/** Tells the other tabs of this page that one connects. */
const arrivals = new BroadcastChannel("arrivals");

/** Resolve when the page is hidden for a while, or when it is hidden and another one connects.
 *
 * A browser has six connections for all tabs, and each page that follows the daemon uses one.
 */
async function hidden(signal: AbortSignal): Promise<void> {
  const asked = new Promise<void>((done) => {
    arrivals.addEventListener("message", () => document.hidden && done(), { signal });
  });
  const long = async (): Promise<void> => {
    for (let looks = 0; looks < LOOKS && !signal.aborted; looks = document.hidden ? looks + 1 : 0) {
      await sleep(10 * SECOND);
    }
  };
  await Promise.race([asked, long()]);
}

export class Feed {
  line: Line = "connecting";
  /** Whether the daemon is swarmd, which answers more than a Docker Engine. */
  ours = false;
  #dirty: Record<Kind, Set<string>> = { node: new Set(), service: new Set(), network: new Set() };
  /** Nodes and services that were read after an event, and whose tasks were not read since. */
  #unread = new Set<string>();
  #reading = false;
  /** Ends the pause before the tasks of a Docker Engine are read. */
  #wake = (): void => {};
  /** Milliseconds by which the daemon's clock is at least ahead of the browser's. */
  #skew = 0;

  constructor(
    readonly api: Api,
    readonly swarm: Swarm,
    readonly changed: () => void,
  ) {}

  /** Follow the daemon until the session is over. Connects again after a loss or when shown again. */
  async run(): Promise<never> {
    for (let pause = SECOND / 2; ; pause = Math.min(pause * 2, 15 * SECOND)) {
      const stop = new AbortController();
      let lost = true;
      try {
        await this.#follow(stop, () => (pause = SECOND / 2));
        lost = false;
      } catch (error) {
        if (error instanceof SessionOver) throw error;
        this.swarm.lost = error instanceof Refused ? error.message : this.line === "live" ? "The connection was lost." : GONE;
      } finally {
        this.api.disconnect();
        stop.abort();
      }
      this.line = lost ? "lost" : "connecting";
      this.changed();
      await (lost ? sleep(pause) : visible());
    }
  }

  /** Follow the daemon until the page is hidden. Throws when a stream ends. */
  async #follow(stop: AbortController, connected: () => void): Promise<void> {
    const { signal } = stop;
    arrivals.postMessage("");
    await this.api.connect();
    const begun = Date.now();
    const since = this.#unseenSince(begun);
    // The stream is opened first, so that no change is missed while the lists are read.
    const changes = await this.#openChanges(since, signal);
    const query = { filters: { scope: ["swarm"] }, since };
    const stream = lines(changes ?? (await this.api.open("/events", query, signal)));
    this.ours = changes !== null;
    await this.#readAll(stream, signal);
    this.line = "live";
    this.swarm.lost = "";
    connected();
    this.changed();
    const readers = [this.#followStream(stream, begun + this.#skew), this.#readRarely(signal), this.#watch(signal)];
    if (!changes) readers.push(this.#readTasks(signal), this.#readAllTasks(signal));
    const ended = Promise.race(readers).then(() => Promise.reject(new Error("a stream ended")));
    await Promise.race([ended, hidden(signal)]);
  }

  /** Return the time of the first event that the page has not seen, in seconds. */
  #unseenSince(now: number): string {
    const last = this.swarm.happenings.at(-1)?.time;
    return (last === undefined ? now / SECOND - PAST_SECONDS : (last + 1) / SECOND).toFixed(3);
  }

  /** Open the stream with the tasks, their changes and the events, or return null if there is none. */
  async #openChanges(events: string, signal: AbortSignal): Promise<Response | null> {
    try {
      return await this.api.open("/swarmd/tasks/changes", { events, list: "1" }, signal);
    } catch (error) {
      if (isUnknownPath(error)) return null;
      throw error;
    }
  }

  async #readAll(stream: Stream, signal: AbortSignal): Promise<void> {
    const [tasks, nodes, services, networks] = await Promise.all([
      this.ours ? listed(stream) : this.api.list("/tasks", {}, signal).then((all) => all.map(objects.task)),
      this.api.list("/nodes", {}, signal),
      this.api.list("/services", {}, signal),
      this.api.list("/networks", { filters: { scope: ["swarm"] } }, signal),
      this.#readCluster(signal),
      this.#readUser(signal),
    ]);
    this.swarm.listNodes(nodes.map(objects.node));
    this.swarm.listServices(services.map(objects.service));
    this.swarm.listNetworks(networks.map(objects.network));
    this.swarm.listTasks(tasks);
  }

  async #readCluster(signal: AbortSignal): Promise<void> {
    // Not /swarm: it has the join tokens, so each reading would be an entry of the audit log.
    const info = await this.api.get("/info", {}, signal);
    this.#skew = objects.time(info, "SystemTime") - Date.now();
    const own = objects.sub(info, "Swarm");
    const error = objects.text(own, "Error");
    const warnings = objects.strings(own, "Warnings");
    this.swarm.self = objects.text(own, "NodeID");
    this.swarm.warnings = error ? [error, ...warnings] : warnings;
    const cluster = objects.cluster(objects.sub(own, "Cluster"));
    if (cluster.id) this.swarm.cluster = cluster; // it is empty while there is no leader
  }

  async #readUser(signal: AbortSignal): Promise<void> {
    try {
      this.swarm.user = this.ours ? objects.user(await this.api.get("/swarmd/whoami", {}, signal)) : null;
    } catch (error) {
      if (!isUnknownPath(error)) throw error;
      this.swarm.user = null;
    }
  }

  async #followStream(stream: Stream, begun: number): Promise<void> {
    for await (const line of stream) {
      if ("Task" in line) this.#takeTask(line);
      else this.#takeEvent(line, begun);
      this.changed();
    }
  }

  /** Throw when the daemon hangs or its swarm has no leader. Streams are only silent then. */
  async #watch(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      this.swarm.heard = Date.now();
      await sleep(5 * SECOND);
      await this.api.get(`/nodes/${this.swarm.self}`, {}, signal);
    }
  }

  #takeTask(change: Json): void {
    const task = objects.task(objects.sub(change, "Task"));
    if (change["Action"] === "remove") this.swarm.removeTask(task.id);
    else this.swarm.putTask(task);
  }

  #takeEvent(event: Json, begun: number): void {
    const happening = read(event);
    this.swarm.happened(happening);
    const dirty = this.#dirty[happening.kind as Kind];
    // Events from before the lists were read are only shown.
    if (dirty === undefined || happening.time < begun - SECOND) return;
    dirty.add(happening.id);
    void this.#readChanged();
  }

  /** Read the objects that events named. Events during a reading wait for the next one. */
  async #readChanged(): Promise<void> {
    if (this.#reading) return;
    this.#reading = true;
    while (this.line === "live" && Object.values(this.#dirty).some((ids) => ids.size > 0)) {
      await sleep(GATHER);
      const { node, service, network } = this.#dirty;
      this.#dirty = { node: new Set(), service: new Set(), network: new Set() };
      try {
        await Promise.all([
          this.#readObjects("/nodes", node, (found, ids) =>
            this.swarm.listNodes(found.map(objects.node), ids),
          ),
          this.#readObjects("/services", service, (found, ids) =>
            this.swarm.listServices(found.map(objects.service), ids),
          ),
          this.#readObjects("/networks", network, (found, ids) =>
            this.swarm.listNetworks(found.map(objects.network), ids),
          ),
        ]);
        for (const id of [...node, ...service]) this.#unread.add(id);
        this.#wake();
        this.changed();
      } catch {
        // Perhaps the swarm has no leader for a moment.
        for (const [kind, ids] of Object.entries({ node, service, network })) {
          for (const id of ids) this.#dirty[kind as Kind].add(id);
        }
        await sleep(SECOND);
      }
    }
    this.#reading = false;
  }

  async #readObjects(
    path: string,
    ids: ReadonlySet<string>,
    take: (found: readonly Json[], ids?: ReadonlySet<string>) => void,
  ): Promise<void> {
    if (ids.size === 0) return;
    const scope = path === "/networks" ? { scope: ["swarm"] } : {};
    if (ids.size > ASKED_MAX) take(await this.api.list(path, { filters: scope }));
    else take(await this.api.list(path, { filters: { ...scope, id: [...ids] } }), ids);
  }

  /** Read again what has no event, as who leads. */
  async #readRarely(signal: AbortSignal): Promise<void> {
    await repeat(15 * SECOND, signal, async () => {
      await this.#readCluster(signal);
      this.swarm.listNodes((await this.api.list("/nodes", {}, signal)).map(objects.node));
      this.changed();
    });
  }

  /** Read all tasks of a Docker Engine, which does not tell that one ended. */
  async #readAllTasks(signal: AbortSignal): Promise<void> {
    await sleep(SHARE * TASK_COST * this.swarm.tasks.size); // the pause for the first reading
    await repeat(2 * SECOND, signal, async () => {
      this.swarm.listTasks((await this.api.list("/tasks", {}, signal)).map(objects.task));
      this.changed();
    });
  }

  /** Read the tasks of services that are not at their desired state or had an event. */
  async #readTasks(signal: AbortSignal): Promise<void> {
    let rested = -Infinity; // the time at which the pauses for all readings so far are over
    for (let pause = SECOND; !signal.aborted; pause = Math.min(SECOND, pause * 2)) {
      // An event may have come during the last reading.
      if (this.#unread.size === 0) {
        await Promise.race([sleep(pause), new Promise<void>((done) => (this.#wake = done))]);
      }
      await sleep(Math.max(0, rested - OWED_MAX - performance.now()));
      if (signal.aborted) return;
      if (this.#unread.size > 0) pause = GATHER;
      const ids = this.#toRead();
      this.#unread.clear();
      if (ids.length === 0) continue;
      const begun = performance.now();
      const found = await this.api.list("/tasks", { filters: { service: ids } }, signal);
      rested = Math.max(rested, begun) + SHARE * (performance.now() - begun);
      const asked = new Set(ids);
      this.swarm.listTasks(found.map(objects.task), (task) => asked.has(task.service));
      this.changed();
    }
  }

  #toRead(): string[] {
    const { services } = this.swarm;
    const ids = new Set([...this.#unread].filter((id) => services.has(id)));
    for (const node of this.#unread) {
      for (const task of this.swarm.tasksOn(node)) ids.add(task.service);
    }
    for (const service of services.values()) {
      if (!isSettled(service, this.swarm.tasksOf(service.id))) ids.add(service.id);
    }
    return [...ids].filter((id) => services.has(id));
  }
}

/** Read the tasks with which swarmd's stream begins. A line without rows ends them. */
async function listed(stream: Stream): Promise<Task[]> {
  const tasks: Task[] = [];
  for (;;) {
    const { done, value } = await stream.next();
    if (done) throw new Refused(503, "The connection was lost.");
    const rows = objects.items(value, "Rows");
    if (rows.length === 0) return tasks;
    tasks.push(...rows.map(objects.row));
  }
}

function read(event: Json): import("./model.js").Happening {
  const actor = objects.sub(event, "Actor");
  const attributes = Object.entries(objects.sub(actor, "Attributes"));
  const nanos = Number(event["timeNano"]);
  const name = attributes.find(([key]) => key === "name")?.[1];
  return {
    time: nanos / 1e6,
    kind: objects.text(event, "Type"),
    action: objects.text(event, "Action"),
    id: objects.text(actor, "ID"),
    name: String(name ?? ""),
    detail: eventText(attributes.filter(([key]) => key !== "name")),
  };
}
