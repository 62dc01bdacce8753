// Pieces that several views show.

import { type Child, type Described, h } from "./dom.js";
import { lacksEngine } from "./facts.js";
import type { Difference } from "./history.js";
import type { Node, Service, Task } from "./objects.js";

export type Tone = "good" | "busy" | "warn" | "bad" | "idle";

/** Show a state as a word with a sign. The sign has a shape of its own beside its colour. */
export function state(tone: Tone, text: string): Described {
  return h("span.state", { class: tone }, text);
}

/** Show a bar that is filled in part, with its numbers as text. */
export function meter(label: string, part: number, whole: number, text: string): Described {
  const share = whole > 0 ? Math.min(1, part / whole) : 0;
  const full = whole > 0 && part / whole > 0.9 ? "full" : "";
  return h(
    "div.meter",
    { class: full },
    h("span.label", null, label),
    h("span.number", null, text),
    h("span.bar", { "aria-hidden": "true" }, h("span", { style: { width: `${share * 100}%` } })),
  );
}

/** Show settings with their values before and after a change. `isForced`: it replaces the tasks anyway. */
export function changeList(changes: readonly Difference[], isForced: boolean): Described {
  if (changes.length === 0) return h("p.quiet", null, isForced ? "No setting differs, but tasks are replaced." : "No setting differs.");
  return h("ul.changes", null, changes.map(changed));
}

function changed({ setting, before, after }: Difference): Described {
  const none = h("span.quiet", null, "not set");
  return h(
    "li",
    { key: setting },
    h("span.quiet", null, setting),
    before ? h("del", null, before) : none,
    after ? h("ins", null, after) : none,
  );
}

export interface Column<T> {
  readonly title: string;
  /** "wide" columns are left out on a narrow screen; "number" is aligned to the right. */
  readonly class?: string;
  readonly cell: (row: T) => Child;
}

const ROWS_MAX = 1000; // rows of a table. A browser needs seconds for tens of thousands.

/** Show a table, or the start of a very long one. The first column names its row. */
export function table<T>(
  caption: string,
  columns: readonly Column<T>[],
  rows: readonly T[],
  keyOf: (row: T) => string,
): Described {
  const head = columns.map(({ title, class: kind }) => {
    return h("th", { scope: "col", class: kind }, title || h("span.unseen", null, "Actions"));
  });
  const body = rows.slice(0, ROWS_MAX).map((row) => {
    const cells = columns.map(({ cell, class: kind }, at) => {
      return h(at === 0 ? "th" : "td", { scope: at === 0 ? "row" : null, class: kind }, cell(row));
    });
    return h("tr", { key: keyOf(row) }, cells);
  });
  return h(
    "div.scroll",
    { tabindex: 0, role: "group", "aria-label": caption },
    h("table", null, h("caption.unseen", null, caption), h("thead", null, h("tr", null, head)), h("tbody", null, body)),
    rows.length > ROWS_MAX && h("p.quiet", null, `The first ${ROWS_MAX} of ${rows.length} are shown.`),
  );
}

/** Show pairs of a name and a value. Pairs without a value are left out. */
export function facts(...pairs: (readonly [string, Child])[]): Described {
  const shown = pairs.filter(([, value]) => value !== "" && value !== null && value !== undefined);
  return h("dl.facts", null, shown.map(([name, value]) => h("div", { key: name }, h("dt", null, name), h("dd", null, value))));
}

export function link(href: string, ...text: Child[]): Described {
  return h("a", { href }, h("bdi", null, text));
}

/** Show what is empty, with a word why or what to do. */
export function empty(title: string, ...text: Child[]): Described {
  return h("div.empty", null, h("p", null, h("strong", null, title)), text.length > 0 && h("p", null, text));
}

export function nodeState(node: Node): Described {
  if (node.state !== "ready") {
    return state(node.state === "down" ? "bad" : "warn", node.state);
  }
  if (node.draining) return state("busy", "draining");
  if (node.availability === "drain") return state("idle", "drained");
  if (node.availability === "pause") return state("idle", "paused");
  return lacksEngine(node) ? state("idle", "no engine") : state("good", "ready");
}

export function taskTone(task: Task): Tone {
  if (task.state === "running" || task.state === "complete") return "good";
  if (["failed", "rejected", "orphaned"].includes(task.state)) return "bad";
  if (task.state === "pending" || task.state === "new") return "warn";
  return ["shutdown", "remove", "unknown"].includes(task.state) ? "idle" : "busy";
}

// The slots of a job begin with 0, which stands for "none" elsewhere.
const hasSlot = (task: Task, service: Service | undefined): boolean => task.slot > 0 || service?.mode === "replicated-job";

/** Return what tells a task from the others of its service: its slot, or its node. */
export function taskPlace(task: Task, service: Service | undefined, node: Node | undefined): string {
  return hasSlot(task, service) ? String(task.slot) : (node?.name ?? "no node");
}

/** Return the name of a task: service and slot, or service and node. */
export function taskName(task: Task, service: Service | undefined, node: Node | undefined): string {
  const own = service?.name ?? "(removed service)";
  return `${own}${hasSlot(task, service) ? "." : " on "}${taskPlace(task, service, node)}`;
}
