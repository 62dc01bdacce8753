// The view "Audit and events": what happened in the swarm, filtered while the user types.

import type { App, View } from "./app.js";
import { type Child, type Described, h } from "./dom.js";
import type { Swarm } from "./model.js";
import { type Json, items, text, time } from "./objects.js";
import { type Column, empty, state, table } from "./parts.js";
import { isAdmin } from "./rights.js";
import { clock } from "./words.js";

/** One line of the view, from the audit log or from the events. */
interface Entry {
  readonly key: string;
  readonly time: number;
  readonly source: "audit" | "event";
  readonly action: string;
  readonly result: string; // empty if it went well
  readonly detail: string;
}

const SHOWN_MAX = 200; // lines of the table. Older ones are found with the filter.
const KEPT_MAX = 5000; // entries of the audit log in this page
const PAUSE = 3000; // milliseconds between two looks at the audit log, which has no stream

let filter = "";
let source = "";
let log: readonly Json[] = [];
let cursor = ""; // where the next reading goes on
/** What is wrong with the log itself, which is not over when it was read once. */
let problem = "";
let refusal = "";
let reading = false;
let nextReading = 0;

function show(app: App): Child {
  const all = entries(app.swarm);
  const found = matching(all, filter, source);
  const columns: Column<Entry>[] = [
    { title: "Time", cell: (entry) => h("time", { datetime: new Date(entry.time).toISOString() }, clock(entry.time, app.now)) },
    { title: "What", cell: (entry) => entry.result ? state("bad", `${entry.action} ${entry.result}`) : entry.action },
    { title: "Details", class: "text", cell: (entry) => entry.detail },
    { title: "From", class: "wide", cell: (entry) => entry.source === "audit" ? "audit log" : "events" },
  ];
  const shown = found.slice(0, SHOWN_MAX);
  const number = found.length > shown.length ? `The newest ${shown.length} of ${found.length}` : `${found.length} of ${all.length}`;
  return [
    h("h1", null, "Audit and events"),
    search(app),
    (problem || refusal) && h("p.problem", null, problem || refusal),
    !app.feed.ours && h("p.quiet", null, "Docker Engine keeps no audit log, so these are its events."),
    !isAdmin(app) && h("p.quiet", null, "Only admins read the audit log, so these are the events. Each service shows who changed it."),
    h("p.quiet", { role: "status" }, `${number} shown.`),
    shown.length > 0
      ? table("Audit and events", columns, shown, (entry) => entry.key)
      : empty(all.length > 0 ? "Nothing matches" : "Nothing happened since yesterday", all.length > 0 && "Remove a word from the filter."),
  ];
}

function search(app: App): Described {
  const typed = (event: Event): void => {
    filter = (event.target as HTMLInputElement).value;
    app.refresh();
  };
  const chosen = (event: Event): void => {
    source = (event.target as HTMLSelectElement).value;
    app.refresh();
  };
  const sources = [["", "Everything"], ["audit", "Audit log"], ["event", "Events"]];
  return h(
    "div.fields",
    { role: "search" },
    h(
      "label",
      null,
      h("span", null, "Filter"),
      h("input", { type: "search", name: "filter", value: filter, oninput: typed, placeholder: "node join refused", autocomplete: "off" }),
    ),
    h(
      "label",
      null,
      h("span", null, "Show"),
      h("select", { name: "source", onchange: chosen }, sources.map(([value, words]) => h("option", { value, selected: value === source }, words))),
    ),
  );
}

/** Return the entries that contain all words of `asked`, whatever their case. */
export function matching(all: readonly Entry[], asked: string, from: string): Entry[] {
  const words = asked.toLowerCase().split(/\s+/).filter(Boolean);
  return all.filter((entry) => {
    const line = `${entry.action} ${entry.result} ${entry.detail}`.toLowerCase();
    return (from === "" || from === entry.source) && words.every((word) => line.includes(word));
  });
}

function entries(swarm: Swarm): Entry[] {
  const events = swarm.happenings.map((event): Entry => ({
    key: `event ${event.time} ${event.id} ${event.action}`,
    time: event.time,
    source: "event",
    action: `${event.kind} ${event.action}`,
    result: "",
    detail: [event.name || event.id.slice(0, 12), event.detail].filter(Boolean).join(", "),
  }));
  return [...log.map((entry) => audited(entry, swarm)), ...events].sort((a, b) => b.time - a.time);
}

function audited(entry: Json, swarm: Swarm): Entry {
  const named = (id: string): string => swarm.nodes.get(id)?.name ?? id;
  const by = text(entry, "User") || named(text(entry, "By"));
  const address = text(entry, "Address");
  const node = text(entry, "Node");
  const result = text(entry, "Result");
  const object = text(entry, "ObjectName") || (node && named(node));
  return {
    key: `audit ${text(entry, "ID")}`,
    time: time(entry, "Time"),
    source: "audit",
    action: text(entry, "Action"),
    result: result === "ok" ? "" : result,
    detail: [object, text(entry, "Detail"), by && `by ${by}`, address && `from ${address}`].filter(Boolean).join(", "),
  };
}

/** Read the new entries of the audit log, and again after a pause if the view is still shown. */
async function read(app: App): Promise<void> {
  reading = true;
  try {
    const answer = await app.api.get("/swarmd/audit", cursor ? { after: cursor } : { verify: "true" });
    cursor = text(answer, "Cursor");
    // Each manager may send the same change. Only one of them knows its user.
    const known = new Map(log.map((entry) => [text(entry, "ID"), entry]));
    for (const entry of items(answer, "Entries")) {
      if (!known.has(text(entry, "ID")) || text(entry, "User")) known.set(text(entry, "ID"), entry);
    }
    log = [...known.values()].slice(-KEPT_MAX);
    const problems = answer["Problems"];
    const changed = Array.isArray(problems) && problems.length > 0;
    if (changed) problem = `The audit log was changed: ${problems.join(", ")}`;
    const warnings = answer["Warnings"];
    refusal = Array.isArray(warnings) ? warnings.join("; ") : "";
  } catch (error) {
    refusal = error instanceof Error ? error.message : String(error);
  }
  reading = false;
  nextReading = Date.now() + PAUSE;
  app.refresh();
  window.setTimeout(() => app.refresh(), PAUSE);
}

function follow(app: App): void {
  if (app.feed.ours && isAdmin(app) && !reading && app.now >= nextReading) void read(app);
}

export const AUDIT: View = { title: "Audit and events", show, follow };
