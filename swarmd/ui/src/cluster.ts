// The view "Cluster": what needs attention, the managers and nodes, certificates.

import type { App, View } from "./app.js";
import { type Notice, notices, taskCounts } from "./attention.js";
import { type Validity, validity } from "./certificate.js";
import { type Child, h } from "./dom.js";
import { capacity, hasEnded, isOpen, quorum, totalCapacity } from "./facts.js";
import { byName } from "./model.js";
import type { Node } from "./objects.js";
import { type Column, facts, link, meter, nodeState, state, table } from "./parts.js";
import { followUsage, totalUsage, usageColumns, usageMeters } from "./usage.js";
import { bytes, count, cpus, day, span } from "./words.js";

const MINUTE = 60_000;
let readAt = 0;

function show(app: App): Child {
  const found = notices(app.swarm, app.now, app.feed.ours);
  return [
    h("h1", null, "Cluster"),
    figures(app),
    h("section", { "aria-labelledby": "attention" }, attention(found)),
    h("section", { "aria-labelledby": "nodes" }, h("h2", { id: "nodes" }, "Nodes"), nodes(app)),
    h("section", { "aria-labelledby": "security" }, certificates(app)),
  ];
}

function figures(app: App): Child {
  const { swarm } = app;
  const { managers, spare } = quorum(swarm.nodes.values());
  const all = [...swarm.nodes.values()];
  const tasks = taskCounts(swarm);
  const open = all.filter(isOpen).length;
  const lose = spare < 0 ? "no majority" : spare === 0 ? "none may be lost" : `${spare} may be lost`;
  return h(
    "div.figures",
    null,
    figure("Managers", String(managers), lose),
    figure("Nodes", String(all.length), count(open, "takes tasks", "take tasks")),
    figure("Services", String(swarm.services.size), count(swarm.networks.size, "network")),
    figure("Tasks running", `${tasks.running}`, `of ${tasks.wanted} wanted`),
    h("div.figure.room", null, resources(app, all.filter(isOpen))),
  );
}

/** Show what the `open` nodes use and reserve. Both figures are of the same nodes, so that they compare. */
function resources({ swarm }: App, open: readonly Node[]): Child {
  const reporting = open.filter(({ id }) => swarm.usage.has(id));
  const used = totalUsage(swarm, reporting);
  // The figures of a few nodes say less than the reservations of all.
  if (used && 2 * reporting.length >= open.length) {
    const part = reporting.length < open.length ? ` on the ${reporting.length} of ${open.length} nodes that report use` : "";
    return [h("h2", null, `Used and reserved${part}`), h("div.pair", null, usageMeters(totalCapacity(swarm, reporting), used))];
  }
  const { cpus: have, cpusReserved, memory, memoryReserved } = totalCapacity(swarm);
  return [
    h("h2", null, "Reserved"),
    meter("CPUs", cpusReserved, have, `${cpus(cpusReserved)} of ${cpus(have)}`),
    meter("Memory", memoryReserved, memory, `${bytes(memoryReserved)} of ${bytes(memory)}`),
  ];
}

function figure(title: string, number: string, text: string): Child {
  return h("div.figure", null, h("h2", null, title), h("p.big", null, number), h("p", null, text));
}

function attention(found: readonly Notice[]): Child {
  const serious = found.filter((notice) => notice.level !== "note").length;
  const title =
    serious === 0 ? "Nothing needs attention" : `${count(serious, "thing needs", "things need")} attention`;
  const words = { bad: "Problem", warn: "Warning", note: "Note" };
  return [
    h("h2", { id: "attention" }, title),
    h(
      "ul.notices",
      null,
      found.map(({ level, text, href }) =>
        h(
          "li",
          { class: level, key: text },
          h("span.state", { class: level === "note" ? "idle" : level }, words[level]),
          h("span.text", null, text),
          href && h("a", { href, "aria-label": `Details: ${text}` }, "Details"),
        ),
      ),
    ),
  ];
}

const rank = (node: Node): number => (node.leader ? 0 : node.manager ? 1 : 2);

function nodes(app: App): Child {
  const { swarm } = app;
  const rows = byName(swarm.nodes).sort((a, b) => rank(a) - rank(b));
  const columns: Column<Node>[] = [
    { title: "Name", cell: (node) => link(`#/topology/${node.id}`, node.name) },
    { title: "State", cell: nodeState },
    { title: "Role", cell: role },
    {
      title: "Tasks",
      class: "number",
      cell: (node) => swarm.tasksOn(node.id).filter((task) => !hasEnded(task)).length,
    },
    ...usageColumns(swarm, rows, (node) => {
      const { cpusReserved, memoryReserved } = capacity(node, swarm.tasksOn(node.id));
      return { cpus: cpusReserved, memory: memoryReserved };
    }),
    { title: "CPUs", class: "number wide", cell: (node) => (node.cpus ? cpus(node.cpus) : "–") },
    { title: "Memory", class: "number short wide", cell: (node) => (node.memory ? bytes(node.memory) : "–") },
    { title: "Address", class: "wide", cell: (node) => h("code", null, node.address) },
    { title: "Engine", class: "wide", cell: (node) => node.engine || "–" },
    { title: "swarmd", class: "wide", cell: (node) => node.swarmd || "–" },
  ];
  return table("Nodes", columns, rows, (node) => node.id);
}

function role(node: Node): Child {
  if (node.leader) return h("strong", null, "leader");
  if (!node.manager) return "worker";
  return node.reachability === "unreachable" ? state("bad", "manager, unreachable") : "manager";
}

function certificates(app: App): Child {
  const { cluster, nodes: all, certificates: known } = app.swarm;
  if (!cluster) return null;
  const end = validity(cluster.root)?.end ?? 0;
  const [first] = [...known].filter(([id]) => all.has(id)).sort(([, a], [, b]) => a.end - b.end);
  const life = `valid for ${span(cluster.certificateLife)}, renewed by the nodes in time`;
  const old = [...all.values()].filter((node) => node.issuer && node.issuer !== cluster.issuer);
  const issued = old.length > 0 ? `${count(old.length, "node")} with a certificate of an older root` : "";
  return [
    h("h2", { id: "security" }, "Certificates and keys"),
    facts(
      ["Root certificate", end && `valid until ${day(end)}, ${span(end - app.now)} from now`],
      ["Replacement of the root", cluster.rotating ? state("busy", "in progress") : ""],
      ["Nodes' certificates", app.feed.ours ? life : `${life}; Docker Engine does not report when each expires`],
      ["First certificate to expire", first && `${day(first[1].end)}, of ${all.get(first[0])?.name}`],
      ["Older certificates", issued],
      ["Managers after a restart", cluster.locked ? "need the unlock key" : "start without a key"],
      ["Swarm", h("code", null, cluster.id)],
    ),
  ];
}

/** Read the nodes' certificates. */
async function read(app: App): Promise<void> {
  readAt = app.now;
  const found = await app.api.get("/swarmd/certificates").catch(() => ({})); // a worker knows none
  const known = new Map<string, Validity>();
  for (const [id, pem] of Object.entries(found)) {
    const own = validity(String(pem));
    if (own) known.set(id, own);
  }
  app.swarm.certificates = known;
  app.refresh();
}

function follow(app: App): void {
  followUsage(app);
  const pause = Math.max(MINUTE, Math.min(60 * MINUTE, (app.swarm.cluster?.certificateLife ?? 0) / 20));
  if (app.feed.ours && app.now - readAt > pause) void read(app);
}

export const CLUSTER: View = { title: "Cluster", show, follow };
