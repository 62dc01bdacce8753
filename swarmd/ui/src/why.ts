// The view "Why does it not run?": the tasks that wait or fail, with the reason of each node.

import type { App, View } from "./app.js";
import { type Child, type Described, h } from "./dom.js";
import { progress, progressText } from "./facts.js";
import { type Json, items, text } from "./objects.js";
import { empty, link, state } from "./parts.js";
import { type Case, type Group, type Trouble, advice, grouped, sentence, troubles } from "./reasons.js";
import { ago, count, list } from "./words.js";

/** Nodes that refuse a task for the same reason. */
interface Verdict {
  readonly reason: string;
  readonly nodes: readonly string[];
}

const FRESH = 15_000; // milliseconds until the manager is asked again
const ASKED_MAX = 20; // groups of tasks whose nodes are asked for
const NAMES_MAX = 12;
const STOCK = "Only swarmd managers report why each node refuses a task.";
const verdicts = new Map<string, { readonly time: number; readonly found: readonly Verdict[] }>();
let asking = false;

function show(app: App): Child {
  const [picked] = app.path;
  const all = troubles(app.swarm, app.now);
  const found = picked ? all.filter((trouble) => trouble.service.id === picked) : all;
  const others = picked && all.length > found.length && h("p", null, link("#/why", "Show all services"));
  const name = app.swarm.services.get(picked ?? "")?.name;
  return [
    h("h1", null, "Why does it not run?"),
    others,
    found.length === 0 && empty(name ? `All tasks of ${name} run` : "All tasks run", "Tasks that wait or fail are explained here."),
    found.map((trouble) => card(app, trouble)),
    found.length > 0 && !app.feed.ours && h("p.quiet", null, STOCK),
  ];
}

function card(app: App, { service, cases, summary }: Trouble): Described {
  const { running, wanted } = progress(service, app.swarm.tasksOf(service.id));
  const id = `why-${service.id}`;
  return h(
    "section.trouble",
    { key: service.id, "data-service": service.id, "aria-labelledby": id },
    h(
      "div.title",
      null,
      h("h2", { id }, link(`#/services/${service.id}`, service.name)),
      state(running === 0 && wanted > 0 ? "bad" : "warn", progressText(service, app.swarm.tasksOf(service.id))),
    ),
    cases.length === 0 && h("p", null, summary),
    grouped(cases).map((group) => reasonOf(app, service.id, group)),
  );
}

function reasonOf(app: App, service: string, { reason, cases }: Group): Described {
  const failures = cases.reduce((sum, slot) => sum + slot.failures, 0);
  const last = cases.reduce((latest, slot) => Math.max(latest, slot.failed?.since ?? 0), 0);
  const hasLog = cases.some((slot) => slot.failed?.state === "failed");
  return h(
    "div.reason",
    { key: reason },
    h("p", null, h("strong", null, reason)),
    h(
      "p.quiet",
      null,
      affected(app, cases),
      failures > 0 && ` Failed at least ${count(failures, "time")}, last ${ago(last, app.now)}.`,
    ),
    h("p", null, advice(reason), " ", hasLog && link(`#/services/${service}/log`, "Show the log")),
    refusals(cases),
  );
}

/** Name the tasks of a group and their nodes. */
function affected(app: App, cases: readonly Case[]): string {
  const slots = cases.map(({ task }) => task.slot).filter((slot) => slot > 0);
  const which =
    slots.length === 0
      ? count(cases.length, "task")
      : `${slots.length === 1 ? "Task" : "Tasks"} ${list(slots.map(String), NAMES_MAX)}`;
  const ids = new Set(cases.map(({ task, failed }) => task.node || (failed?.node ?? "")));
  const nodes = [...ids].flatMap((id) => app.swarm.nodes.get(id)?.name ?? []);
  return nodes.length > 0 ? `${which} on ${list(nodes, NAMES_MAX)}.` : `${which}, on no node yet.`;
}

function refusals(cases: readonly Case[]): Child {
  const found = cases.map(({ task }) => verdicts.get(task.id)?.found ?? []).find((list) => list.length > 0);
  if (!found) return null;
  const rows = found.map(({ reason, nodes }) =>
    h(
      "div",
      { key: reason },
      h("dt", null, list(nodes, NAMES_MAX)),
      h("dd", null, reason ? sentence(reason) : "Fits."),
    ),
  );
  return h("dl.refusals", null, rows);
}

/** Return a waiting task of each group whose nodes should be asked for now. */
function toAsk(app: App): string[] {
  const groups = troubles(app.swarm, app.now).flatMap((trouble) => grouped(trouble.cases));
  const tasks = groups.flatMap(({ cases }) => cases.find(({ task }) => task.state === "pending")?.task.id ?? []);
  return tasks.slice(0, ASKED_MAX).filter((id) => app.now - (verdicts.get(id)?.time ?? 0) > FRESH);
}

async function ask(app: App, tasks: readonly string[]): Promise<void> {
  asking = true;
  for (const id of verdicts.keys()) if (!app.swarm.tasks.has(id)) verdicts.delete(id);
  for (const id of tasks) {
    let found: Verdict[] = [];
    try {
      found = byReason(items(await app.api.get(`/tasks/${id}/why`), "Nodes"));
    } catch {
      // The task is gone by now, or the connection, which the feed reports.
    }
    verdicts.set(id, { time: Date.now(), found });
  }
  asking = false;
  app.refresh();
}

function byReason(nodes: readonly Json[]): Verdict[] {
  const groups = [...Map.groupBy(nodes, (node) => text(node, "Reason"))].map(([reason, own]) => {
    return { reason, nodes: own.map((node) => text(node, "Hostname")).sort() };
  });
  return groups.sort((a, b) => b.nodes.length - a.nodes.length);
}

function follow(app: App): void {
  if (!app.feed.ours || asking) return;
  const tasks = toAsk(app);
  if (tasks.length > 0) void ask(app, tasks);
}

export const WHY: View = { title: "Why not running?", show, follow };
