// What nodes and tasks really use, beside what they reserve.

import type { App } from "./app.js";
import { type Child, h } from "./dom.js";
import type { Capacity } from "./facts.js";
import type { Swarm } from "./model.js";
import { type Json, type Task, type Usage, items, text, usage } from "./objects.js";
import { type Column, meter } from "./parts.js";
import { Poll } from "./poll.js";
import { bytes, count, cpus } from "./words.js";

const PAUSE_MILLISECONDS = 5000;
const TASK_MILLISECONDS = 5; // more for each task in the response, so that a large swarm is asked less often
const STALE_MILLISECONDS = 60_000;

const RESOURCES = [
  { name: "cpus", title: "CPUs", words: (nanos: number) => (nanos < 1e9 ? String(Math.round(nanos / 1e7) / 100) : cpus(nanos)) },
  { name: "memory", title: "Memory", words: bytes },
] as const;

let readAt = 0;

const poll = new Poll(({ swarm }, response) => {
  const [nodes, tasks] = [items(response ?? {}, "Nodes"), items(response ?? {}, "Tasks")];
  const entry = (json: Json): [string, Usage] => [text(json, "ID"), usage(json)];
  const silent = nodes.filter((node) => text(node, "Error"));
  swarm.usage = new Map([...nodes.filter((node) => !text(node, "Error")), ...tasks].map(entry));
  swarm.usageErrors = new Map(silent.map((node) => [text(node, "ID"), text(node, "Error")]));
  readAt = Date.now();
  return PAUSE_MILLISECONDS + TASK_MILLISECONDS * tasks.length;
});

/** Keep the figures up to date: those of one service, or all. */
export function followUsage(app: App, service = ""): void {
  if (app.swarm.usage.size > 0 && app.now - readAt > STALE_MILLISECONDS + TASK_MILLISECONDS * app.swarm.usage.size) {
    app.swarm.usage = new Map(); // from before the page was hidden, or showed another view
    app.refresh();
  }
  poll.follow(app, service || "all", () => app.api.get("/swarmd/stats", service ? { service } : {}));
}

/** Return the use of these nodes or tasks together, or undefined if none of them reports it. */
export function totalUsage(swarm: Swarm, objects: readonly { readonly id: string }[]): Usage | undefined {
  const found = objects.flatMap(({ id }) => swarm.usage.get(id) ?? []);
  if (found.length === 0) return undefined;
  return found.reduce((sum, usage) => ({ cpus: sum.cpus + usage.cpus, memory: sum.memory + usage.memory }));
}

/** Show processors and memory, each with a bar for its use and a hatched one for its reservations. */
export function usageMeters(capacity: Capacity, used: Usage | undefined): Child {
  return RESOURCES.map(({ name, title, words }) => {
    const [whole, reserved] = [capacity[name], capacity[`${name}Reserved`]];
    const size = name === "cpus" ? count(Number(words(whole)), "CPU") : words(whole);
    return h(
      "div.usage",
      { key: name },
      name === "memory" && h("span.unseen", null, title),
      meter(size, used?.[name] ?? 0, whole, used ? `${words(used[name])} used` : "use unknown"),
      meter("", reserved, whole, `${words(reserved)} reserved`),
    );
  });
}

/** Return columns with use and reservation of each row; none if no row reports its use. */
export function usageColumns<T extends { readonly id: string }>(
  swarm: Swarm,
  rows: readonly T[],
  reservedBy: (row: T) => Usage,
): Column<T>[] {
  if (!rows.some(({ id }) => swarm.usage.has(id))) return [];
  return RESOURCES.map(({ name, title, words }) => ({
    title: `${title} used`,
    class: "number short wide",
    cell: (row) => {
      const [used, reserved] = [swarm.usage.get(row.id), reservedBy(row)[name]];
      return [
        used ? words(used[name]) : h("span", { title: swarm.usageErrors.get(row.id) }, "–"),
        reserved > 0 && h("span.quiet", null, ` (${words(reserved)} reserved)`),
      ];
    },
  }));
}

/** Say what the running ones of these tasks use and reserve together, or nothing if none reports. */
export function usageText(swarm: Swarm, tasks: readonly Task[]): string {
  const running = tasks.filter((task) => task.state === "running");
  const known = running.filter(({ id }) => swarm.usage.has(id));
  const used = totalUsage(swarm, known);
  if (!used) return "";
  const [processors, memory] = RESOURCES.map(({ name, words }) => {
    const reserved = known.reduce((sum, task) => sum + task[name], 0);
    return `${words(used[name])} ${name === "cpus" ? "CPUs" : "of memory"} (${reserved ? words(reserved) : "none"} reserved)`;
  });
  const part = known.length < running.length ? `The ${known.length} of ${running.length} tasks that report it` : "Its tasks";
  return `${part} use ${processors} and ${memory}.`;
}
