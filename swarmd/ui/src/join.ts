// The view "Join a node": make a join token with limits, copy the command, watch the node arrive.
//
// Every swarm has two permanent tokens, too. Docker Engines have no others.

import type { App, View } from "./app.js";
import { type Child, type Described, h } from "./dom.js";
import { type Json, type Node, items, sub, text, time } from "./objects.js";
import { type Column, empty, link, nodeState, table } from "./parts.js";
import { isAdmin, mayAdminister } from "./rights.js";
import { span } from "./words.js";

const SECOND = 1e9; // nanoseconds, the unit of times in the API
const TIMES: readonly (readonly [seconds: number, words: string])[] = [
  [600, "10 minutes"],
  [3600, "1 hour"],
  [86_400, "1 day"],
  [7 * 86_400, "7 days"],
];

interface Made {
  readonly id: string;
  readonly token: string;
  /** On which nodes the command may be run, and until when. */
  readonly where: string;
  readonly warnings: readonly string[];
}

const form = { role: "worker", seconds: "3600", uses: "1", networks: "", labels: "", description: "" };
let made: Made | null = null;
let problem = "";
let copied = "";
/** The nodes that were in the swarm before the command was shown. */
let before: ReadonlySet<string> | null = null;
let tokens: readonly Json[] = [];
/** The number of nodes when the tokens were read. Each node that joins uses one up. */
let readAt = -1;
/** The permanent tokens by role, and the version of the cluster at which they were asked for. */
let permanentTokens: Json = {};
let permanentVersion = -1;

function show(app: App): Child {
  const { changes } = app.api.session;
  if (!isAdmin(app)) return [h("h1", null, "Join a node"), empty("Only admins can add nodes", "Ask an admin for the join command.")];
  return [
    h("h1", null, "Join a node"),
    h("p", null, "A machine with Docker or swarmd becomes a node when you run one command on it."),
    !changes ? readOnly(app) : app.feed.ours ? limited(app) : permanent(app),
    arrivals(app),
    app.feed.ours && openTokens(app),
    app.feed.ours && hasPermanent() && h("details", { key: "permanent" }, h("summary", null, "Permanent tokens"), permanent(app)),
  ];
}

function readOnly(app: App): Child {
  const start = location.protocol === "https:" ? "swarmd --ui-allow-changes" : "swarmctl ui --allow-changes";
  const own = app.feed.ours ? "swarmctl token create" : "docker swarm join-token worker";
  return empty(
    "This page may only read",
    "Run this on a manager to get the command: ",
    h("code", null, own),
    ". Or start the page with ",
    h("code", null, start),
    ".",
  );
}

/** Return the address at which new nodes reach a manager. */
function manager(app: App): string {
  const nodes = [...app.swarm.nodes.values()];
  const own = app.swarm.nodes.get(app.swarm.self);
  return own?.managerAddress || nodes.find((node) => node.leader)?.managerAddress || "MANAGER:2377";
}

/** Return the command, or "" if the daemon's token or address could be more than they should. */
export function joinLine(program: string, token: string, address: string): string {
  // The line is meant for a root shell, so a hostile daemon must not get other words into it.
  const safe = /^SWMTKN-[0-9a-z-]+$/.test(token) && /^[\w.:[\]-]+$/.test(address);
  return safe ? `${program} --token ${token} ${address}` : "";
}

function command(app: App, program: string, token: string): Child {
  const line = joinLine(program, token, manager(app));
  if (!line) return h("p.problem", { key: program }, "The daemon gave an address or a token that cannot be used.");
  const copy = async (): Promise<void> => {
    try {
      await navigator.clipboard.writeText(line);
      copied = line;
      app.tell("The command was copied.");
    } catch {
      app.tell("The browser refuses to copy it. Select the command instead.");
    }
    app.refresh();
  };
  return h(
    "div.command",
    { key: program },
    h("code", { "data-command": program }, line),
    h("button", { type: "button", onclick: copy }, copied === line ? "Copied" : "Copy"),
  );
}

/** Whether a page of swarmd gets permanent tokens. They can be turned off, and readers never get them. */
const hasPermanent = (): boolean => text(permanentTokens, "Worker").startsWith("SWMTKN-");

function permanent(app: App): Child {
  const tokens = { worker: text(permanentTokens, "Worker"), manager: text(permanentTokens, "Manager") };
  const sections = Object.entries(tokens).map(([role, token]) => [
    h(
      "section",
      { key: role, "aria-labelledby": role },
      h("h2", { id: role }, role === "worker" ? "As a worker, which runs tasks" : "As a manager, which also keeps the swarm's state"),
      token ? command(app, "docker swarm join", token) : h("p", null, "The daemon does not show its tokens."),
      h(
        "p.quiet",
        null,
        "This token never expires. Replace it if it may have leaked: ",
        h("code", null, `docker swarm join-token --rotate ${role}`),
      ),
    ),
  ]);
  return [sections, !app.feed.ours && h("p.quiet", null, "Only swarmd managers can create tokens with limits.")];
}

function limited(app: App): Child {
  if (made) {
    const again = (): void => {
      made = null;
      app.refresh();
    };
    return h(
      "section",
      { key: "made", "aria-label": "Command" },
      h("p", null, `Run one of these ${made.where}. The token is not shown again.`),
      command(app, "docker swarm join", made.token),
      command(app, "swarmctl join", made.token),
      made.warnings.map((warning) => h("p.problem", null, warning)),
      h("button", { type: "button", onclick: again }, "Make another command"),
    );
  }
  const submit = (event: Event): void => {
    event.preventDefault();
    void create(app);
  };
  return h(
    "form.fields",
    { key: "form", onsubmit: submit },
    choice("role", "Role", [["worker", "Worker: runs tasks"], ["manager", "Manager: also keeps the swarm's state"]]),
    choice("seconds", "Valid for", TIMES.map(([seconds, words]) => [String(seconds), words])),
    field("uses", "Number of nodes", { type: "number", min: 1, max: 10_000, required: true }),
    h(
      "details",
      null,
      h("summary", null, "More limits"),
      field("networks", "Only from these networks", { placeholder: "10.0.0.0/8" }),
      field("labels", "Labels for the nodes", { placeholder: "zone=a disk=ssd" }),
      field("description", "What it is for", { placeholder: "rack 7" }),
    ),
    problem && h("p.problem", { role: "alert" }, problem),
    h("button.main", { type: "submit" }, "Make the command"),
  );
}

type Field = keyof typeof form;

function change(name: Field): (event: Event) => void {
  return (event) => {
    form[name] = (event.target as HTMLInputElement).value;
  };
}

function field(name: Field, label: string, more: Record<string, string | number | boolean>): Described {
  const input = h("input", { name, value: form[name], oninput: change(name), autocomplete: "off", ...more });
  return h("label", { key: name }, h("span", null, label), input);
}

function choice(name: Field, label: string, values: readonly (readonly [string, string])[]): Described {
  const options = values.map(([value, words]) => {
    return h("option", { value, selected: value === form[name] }, words);
  });
  return h("label", { key: name }, h("span", null, label), h("select", { name, onchange: change(name) }, options));
}

const words = (value: string): string[] => value.split(/[\s,]+/).filter(Boolean);

async function create(app: App): Promise<void> {
  const labels = words(form.labels).map((pair) => {
    const [name = "", ...value] = pair.split("=");
    return [name, value.join("=")];
  });
  const asked = {
    Role: form.role,
    TTL: Number(form.seconds) * SECOND,
    Uses: Number(form.uses),
    Networks: words(form.networks),
    Labels: Object.fromEntries(labels) as object,
    Description: form.description,
  };
  problem = "";
  try {
    const answer = await app.api.post("/swarmd/tokens", asked);
    const warnings = answer["Warnings"];
    before = new Set(app.swarm.nodes.keys());
    readAt = -1;
    const who = asked.Uses === 1 ? `the new ${form.role}` : `up to ${asked.Uses} new ${form.role}s`;
    made = {
      id: text(answer, "ID"),
      token: text(answer, "Token"),
      where: `on ${who} within ${span(asked.TTL / 1e6)}`,
      warnings: Array.isArray(warnings) ? warnings.map(String) : [],
    };
  } catch (error) {
    problem = error instanceof Error ? error.message : String(error);
  }
  app.refresh();
}

function arrivals(app: App): Child {
  const found = [...app.swarm.nodes.values()].filter((node) => before && !before.has(node.id));
  const row = (node: Node): Described =>
    h(
      "li",
      { key: node.id, "data-joined": node.id },
      link(`#/topology/${node.id}`, node.name),
      ` joined as ${node.manager ? "manager" : "worker"} `,
      nodeState(node),
    );
  return h(
    "section",
    { key: "arrivals", "aria-labelledby": "arrivals", "aria-live": "polite" },
    h("h2", { id: "arrivals" }, "New nodes"),
    found.length > 0 ? h("ul.arrivals", null, found.map(row)) : h("p", null, "They appear here when they join."),
  );
}

function openTokens(app: App): Child {
  const open = tokens.filter((token) => text(token, "State") === "valid");
  if (open.length === 0) return null;
  const columns: Column<Json>[] = [
    { title: "Token", cell: (token) => h("code", null, text(token, "ID").slice(0, 12)) },
    { title: "Role", cell: (token) => text(token, "Role") },
    { title: "Nodes", class: "number", cell: (token) => `${token["Used"]} of ${token["Uses"] || "any"}` },
    { title: "Expires", cell: (token) => expires(token, app.now) },
    { title: "For", class: "wide", cell: (token) => text(token, "Description") },
  ];
  if (app.api.session.changes) columns.push({ title: "", cell: (token) => revoke(app, token) });
  return h(
    "section",
    { key: "tokens", "aria-labelledby": "tokens" },
    h("h2", { id: "tokens" }, "Tokens that still admit nodes"),
    table("Tokens that still admit nodes", columns, open, (token) => text(token, "ID")),
  );
}

function expires(token: Json, now: number): string {
  const end = time(token, "ExpiresAt");
  return end === 0 ? "never" : `in ${span(end - now)}`;
}

function revoke(app: App, token: Json): Described {
  const id = text(token, "ID");
  const remove = async (): Promise<void> => {
    try {
      await app.api.delete(`/swarmd/tokens/${id}`);
      if (made?.id === id) made = null;
    } catch (error) {
      problem = error instanceof Error ? error.message : String(error);
    }
    readAt = -1;
    app.refresh();
  };
  return h("button", { type: "button", "aria-label": `Revoke ${id}`, onclick: remove }, "Revoke");
}

async function read(app: App): Promise<void> {
  readAt = app.swarm.nodes.size;
  try {
    tokens = items(await app.api.get("/swarmd/tokens"), "Tokens");
    app.refresh();
  } catch {
    tokens = []; // a worker has none
  }
}

/** Only this view reads the permanent tokens, because the audit log names everybody who does. */
async function readPermanent(app: App, version: number): Promise<void> {
  permanentVersion = version;
  try {
    permanentTokens = sub(await app.api.get("/swarm"), "JoinTokens");
    app.refresh();
  } catch {
    permanentVersion = -1;
  }
}

function follow(app: App): void {
  before ??= new Set(app.swarm.nodes.keys());
  const version = app.swarm.cluster?.version ?? 0;
  if (mayAdminister(app) && app.feed.line === "live" && permanentVersion !== version) void readPermanent(app, version);
  if (app.feed.ours && isAdmin(app) && readAt !== app.swarm.nodes.size) void read(app);
}

export const JOIN: View = { title: "Join a node", show, follow };
