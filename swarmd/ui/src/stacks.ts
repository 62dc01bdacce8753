// The page of one stack: its revisions with their differences, and its volumes.
// The shapes of the responses are in docs/design/releases.md and docs/design/volumes.md.

import type { App } from "./app.js";
import { type Child, h } from "./dom.js";
import { type Json, type Service, items, number, stack, strings, sub, text, time } from "./objects.js";
import { type Column, type Tone, link, state, table } from "./parts.js";
import { Poll } from "./poll.js";
import { mixedText, sentence } from "./reasons.js";
import { mayChangeStack } from "./rights.js";
import { rollBackStack, serviceChanges } from "./rollback.js";
import { stackAddress, stackOf } from "./settings.js";
import { clock } from "./words.js";

const PAUSE_MILLISECONDS = 15_000;
// The end of a lock and the outcome of a revision are no events.
const DEPLOYING_PAUSE_MILLISECONDS = 1500;
const TONES: Readonly<Record<string, Tone>> = {
  deploying: "busy",
  succeeded: "good",
  failed: "bad",
  interrupted: "warn",
};

/** The last response to a read, which is shown only at the place that asked for it. */
class Reading {
  #asked = "";
  #known: { readonly place: string; readonly response: Json } | null = null;
  readonly #poll = new Poll((_, response) => {
    if (response) this.#known = { place: this.#asked, response };
    return PAUSE_MILLISECONDS;
  });

  /** Read again from time to time, and at once if `place` or `version` is new. */
  follow(app: App, place: string, version: string, read: () => Promise<Json>): void {
    this.#poll.follow(app, `${place} ${version}`, () => {
      this.#asked = place;
      return read();
    });
  }

  at(place: string): Json | null {
    return this.#known?.place === place ? this.#known.response : null;
  }
}

const [history, changes, volumes] = [new Reading(), new Reading(), new Reading()];

const summaries = new Poll(({ swarm }, response) => {
  const found = items(response ?? {}, "Stacks").map(stack);
  if (response) swarm.stacks = new Map(found.map((summary) => [summary.name, summary]));
  return found.some(({ outcome }) => outcome === "deploying") ? DEPLOYING_PAUSE_MILLISECONDS : PAUSE_MILLISECONDS;
});

/** Return a text that changes whenever one of these services changes, comes or goes. */
const versionOf = (services: readonly Service[]): string => `${services.length} ${services.reduce((sum, { version }) => sum + version, 0)}`;

/** Keep the summaries of the stacks up to date while there are stacks. */
export function followStacks(app: App): void {
  const members = [...app.swarm.services.values()].filter((service) => stackOf(service.spec));
  if (members.length === 0 && app.swarm.stacks.size === 0) return;
  summaries.follow(app, versionOf(members), async () => ({ Stacks: await app.api.list("/swarmd/stacks") }));
}

/** Return the name of the stack that the address names, or "" if there is no such stack. */
export function shownStack({ swarm, path }: App): string {
  if (path[0] !== "stack") return "";
  const names = [...swarm.stacks.keys(), ...[...swarm.services.values()].map((service) => stackOf(service.spec))];
  return names.find((name) => encodeURIComponent(name) === path[1]) ?? "";
}

/** Return the revision whose changes are shown: the one in the address, else the newest. */
function pickedRevision(app: App, name: string): Json | undefined {
  const revisions = items(history.at(name) ?? {}, "Revisions");
  return revisions.find((revision) => String(revision["Number"]) === app.path[2]) ?? revisions.at(-1);
}

// After `stack rm`, the numbers of a stack begin again.
const placeOf = (name: string, revision: Json): string => `${name} ${number(revision, "Number")} ${text(revision, "CreatedAt")}`;

/** Read what the page of the stack `name` shows. `services` are those of the stack. */
export function followStack(app: App, name: string, services: readonly Service[]): void {
  const [escaped, version] = [encodeURIComponent(name), versionOf(services)];
  const summary = app.swarm.stacks.get(name);
  history.follow(app, name, `${version} ${summary?.revision} ${summary?.outcome}`, () => app.api.get(`/swarmd/stacks/${escaped}`));
  volumes.follow(app, "", `${name} ${version} ${summary?.outcome}`, async () => ({ Volumes: await app.api.list("/swarmd/volumes") }));
  const picked = pickedRevision(app, name);
  if (!picked) return;
  const query = { to: String(picked["Number"]) };
  changes.follow(app, placeOf(name, picked), "", () => app.api.get(`/swarmd/stacks/${escaped}/diff`, query));
}

/** Show the page of a stack. `columns` are those of its table of services. */
export function stackPage(app: App, name: string, services: readonly Service[], columns: readonly Column<Service>[]): Child {
  const response = history.at(name);
  const summary = response && stack(response);
  const isRecorded = summary !== null && summary.revision > 0;
  const revisionColumn: Column<Service> = {
    title: "Revision",
    cell: (service) => summary?.services.get(service.name) || h("span.quiet", null, "changed by hand"),
  };
  const shown = isRecorded ? columns.toSpliced(1, 0, revisionColumn) : columns;
  return [
    h("div.title", null, h("p", null, link("#/services", "Services")), h("h1", null, h("bdi", null, `Stack ${name}`))),
    summary?.isMixed && h("p.problem", { key: "mixed" }, mixedText(summary)),
    section("Services", table(`Services of ${name}`, shown, services, (service) => service.id)),
    section("Revisions", revisionList(app, name, response)),
    changeSection(app, name),
    volumeSection(app, name, services),
  ];
}

function section(title: string, ...children: Child[]): Child {
  return h("section.release", { key: title }, h("h2", null, title), children);
}

function revisionList(app: App, name: string, response: Json | null): Child {
  if (!app.feed.ours) return h("p.quiet", null, "Revisions need a swarmd manager, and this one is a Docker Engine.");
  if (!response) return h("p.quiet", null, "The revisions have not been read yet.");
  const [summary, unavailable] = [stack(response), text(response, "Unavailable")];
  const [rows, picked] = [items(response, "Revisions").toReversed(), pickedRevision(app, name)];
  const numberOf = (row: Json): number => number(row, "Number");
  const title = (row: Json): Child => {
    const props = { href: `${stackAddress(name)}/${numberOf(row)}`, "aria-current": row === picked && "true" };
    return h("a.short", props, `Revision ${numberOf(row)}`);
  };
  const outcome = (row: Json): Child => [
    state(TONES[text(row, "Outcome")] ?? "idle", text(row, "Outcome")),
    text(row, "Reason") && h("p.quiet.text", null, text(row, "Reason")),
  ];
  const restore = (row: Json): Child => {
    const why = text(row, "Unrestorable");
    if (numberOf(row) === summary.revision && numberOf(row) !== summary.rollbackTo) return null;
    if (why) return h("span.quiet.text", null, `It cannot be restored: ${why}.`);
    const onclick = (): unknown => rollBackStack(app, name, numberOf(row), summary.revision);
    const style = numberOf(row) === summary.rollbackTo && summary.outcome !== "succeeded" ? "main" : "";
    return h("button.short", { type: "button", class: style, onclick }, `Roll back to ${numberOf(row)}`);
  };
  const columns: Column<Json>[] = [
    { title: "Revision", cell: title },
    { title: "Outcome", cell: outcome },
    { title: "Created", class: "wide short", cell: (row) => clock(time(row, "CreatedAt"), app.now) },
    { title: "User", class: "wide", cell: (row) => h("bdi", null, text(row, "User") || "–") },
    { title: "Action", class: "wide", cell: (row) => [actionText(row), text(row, "Message") && h("p.quiet.text", null, text(row, "Message"))] },
  ];
  if (mayChangeStack(app, name) && !unavailable) columns.push({ title: "", cell: restore });
  return [
    unavailable && h("p.problem", null, sentence(unavailable)),
    rows.length > 0
      ? table(`Revisions of ${name}`, columns, rows, (row) => String(numberOf(row)))
      : h("p.quiet", null, "There are none yet. Each ", h("code", null, "swarmctl stack deploy"), " that changes the stack records one."),
  ];
}

function actionText(revision: Json): string {
  const [action, target] = [text(revision, "Action"), number(revision, "RollbackTo")];
  if (target) return `rollback to ${target}`;
  return action === "adopt" ? "the state before a deploy" : action;
}

function changeSection(app: App, name: string): Child {
  const picked = pickedRevision(app, name);
  const response = picked && changes.at(placeOf(name, picked));
  if (!response) return null;
  const [from, to, services] = [number(response, "From"), number(response, "To"), items(response, "Services")];
  const title = from ? `Changes from revision ${from} to ${to}` : `Settings of revision ${to}`;
  return section(title, services.length > 0 ? serviceChanges(services) : h("p.quiet", null, "No setting differs."));
}

/** Show each copy of the local volumes that the services mount, or nothing if they have none. */
function volumeSection(app: App, name: string, services: readonly Service[]): Child {
  const names = new Set(services.map((service) => service.name));
  const mounts = services.flatMap(({ spec }) => items(sub(sub(spec, "TaskTemplate"), "ContainerSpec"), "Mounts"));
  const sources = new Set(mounts.map((mount) => text(mount, "Source")));
  const rows = items(volumes.at("") ?? {}, "Volumes").flatMap((volume) => {
    const copies = items(volume, "Copies");
    // A source can be a template, so the services that a copy binds count as well.
    const isOwn = sources.has(text(volume, "Name")) || copies.some((copy) => strings(copy, "Services").some((bound) => names.has(bound)));
    return isOwn ? copies.map((copy): Json => ({ ...copy, Name: volume["Name"] })) : [];
  });
  const node = (row: Json): Child => {
    const [id, hostname] = [text(row, "NodeID"), text(row, "Hostname")];
    return app.swarm.nodes.has(id) ? link(`#/topology/${id}`, hostname) : hostname;
  };
  const columns: Column<Json>[] = [
    { title: "Volume", class: "text", cell: (row) => h("bdi", null, text(row, "Name")) },
    { title: "Node", cell: node },
    { title: "Node's state", cell: (row) => state(text(row, "NodeState") === "ready" ? "good" : "warn", text(row, "NodeState")) },
    { title: "Bound services", class: "wide text", cell: (row) => strings(row, "Services").join(", ") || "–" },
    { title: "In use by", class: "wide text", cell: (row) => strings(row, "Tasks").join(", ") || "–" },
  ];
  return rows.length > 0 && section("Volumes", table(`Volumes of ${name}`, columns, rows, (row) => `${row["Name"]} ${row["NodeID"]}`));
}
