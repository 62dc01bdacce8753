// The view "Topology": a column for each node with its tasks as blocks.
//
// The description of a column is kept until its node or one of its tasks changes, because there may
// be 200 columns with 5,000 blocks. A column with very many tasks shows only some, and how many more
// there are.

import { nodeActions } from "./actions.js";
import type { App, View } from "./app.js";
import { type Child, type Described, h } from "./dom.js";
import { drainMeter, drainSection } from "./drains.js";
import { capacity, codes, isOpen, isWanted, progress, visibleTasks } from "./facts.js";
import { flights, land } from "./flight.js";
import { byName } from "./model.js";
import type { Node, Service, Task } from "./objects.js";
import { type Column, link, meter, nodeState, state, table, taskName, taskTone } from "./parts.js";
import { followUsage, usageColumns, usageMeters, usageText } from "./usage.js";
import { ago, bytes, count, cpus } from "./words.js";

/** How the blocks of a service look, and its place among the others. */
interface Look {
  readonly code: string;
  readonly hue: Record<string, string>;
  readonly place: number;
}
type Looks = ReadonlyMap<string, Look>;

const GOLDEN_ANGLE = 137.508; // degrees between the hues of neighbours, so that they differ most
const BLOCKS_MAX = 100; // blocks of one column
const COLUMNS_FIRST = 50; // columns of the first view, which fill a large screen
const LEGEND_WHOLE_MAX = 24; // services of a legend that is shown whole; a longer one scrolls
const kept = new Map<string, { readonly stamp: string; readonly column: Described }>();
let columns = COLUMNS_FIRST;
let seen = "";
let last: { readonly names: string; readonly found: Looks } | null = null;

function looksOf(services: readonly Service[]): Looks {
  const names = services.map((service) => `${service.id} ${service.name}`).join("\n");
  if (last?.names === names) return last.found;
  const short = codes(services);
  const found = services.map(({ id }, place): [string, Look] => {
    const hue = { "--hue": String((place * GOLDEN_ANGLE + 250) % 360) };
    return [id, { code: short.get(id) ?? "?", hue, place }];
  });
  last = { names, found: new Map(found) };
  kept.clear();
  return last.found;
}

function show(app: App): Child {
  const { swarm } = app;
  const picked = app.path[0] ?? "";
  const services = byName(swarm.services);
  const looks = looksOf(services);
  const nodes = byName(swarm.nodes).sort((a, b) => rank(a) - rank(b));
  // Beside nodes that show their use, a solid bar must not stand for reservations.
  const isMeasured = nodes.some((node) => isOpen(node) && swarm.usage.has(node.id));
  const waiting = swarm.tasksOn("").filter(isWanted);
  return [
    h("h1", null, "Topology"),
    legend(app, services, looks, picked),
    h(
      "ul.columns",
      {
        class: swarm.services.has(picked) ? "picked" : "",
        onclick: (event: Event) => pick(app, event.target as HTMLElement),
      },
      waiting.length > 0 && waitingColumn(app, waiting, looks, picked),
      nodes.slice(0, columns).map((node) => column(app, node, looks, picked, isMeasured)),
    ),
    detail(app, picked),
  ];
}

/** Pick out the service of a block. For the keyboard there is the legend. */
function pick(app: App, target: HTMLElement): void {
  const task = app.swarm.tasks.get(target.dataset["task"] ?? "");
  if (!task) return;
  // With the focus beside the block, the page stays where it is.
  target.closest(".column")?.querySelector("a")?.focus({ preventScroll: true });
  location.hash = `#/topology/${task.service}`;
}

/** Show the picked node or a task of the picked service, and that in a legend too long to be seen whole. */
function reveal(): void {
  const clicked = document.activeElement?.closest(".column");
  const column = document.querySelector(".column.current") ?? clicked ?? document.querySelector(".column:has(.own)");
  column?.scrollIntoView({ block: "nearest" });
  const legend = document.querySelector(".legend");
  const current = legend?.querySelector("[aria-current]")?.getBoundingClientRect();
  if (!legend || !current) return;
  const box = legend.getBoundingClientRect();
  // Not scrollIntoView, which would also scroll the page up to the legend.
  if (current.top < box.top || current.bottom > box.bottom) legend.scrollTop += current.top - box.top;
}

/** Add the columns that the first view left out, let tasks fly, and keep the picked node in sight. */
function follow(app: App): void {
  followUsage(app);
  const picked = app.path[0] ?? "";
  if (picked && picked !== seen) reveal();
  seen = picked;
  if (columns < app.swarm.nodes.size) {
    columns += COLUMNS_FIRST;
    app.refresh();
  } else {
    flights(app.swarm);
  }
}

function leave(): void {
  columns = COLUMNS_FIRST;
  kept.clear();
  land();
}

// Not by state, or a column would change its place when its node is drained.
const rank = (node: Node): number => (node.manager ? 0 : 1);

function legend(app: App, services: readonly Service[], looks: Looks, picked: string): Child {
  if (services.length === 0) return h("p", null, "There are no services yet. ", link("#/services", "Create one"));
  return h(
    "ul.legend",
    { "aria-label": "Services", class: services.length > LEGEND_WHOLE_MAX ? "long" : "" },
    services.map((service) => {
      const current = service.id === picked;
      return h(
        "li",
        { key: service.id },
        h(
          "a",
          { href: current ? "#/topology" : `#/topology/${service.id}`, "aria-current": current && "true" },
          h("span.block", { style: looks.get(service.id)?.hue, "aria-hidden": "true" }, looks.get(service.id)?.code),
          h("bdi", null, service.name),
          h("span.quiet", null, counts(app, service)),
        ),
      );
    }),
  );
}

function counts(app: App, service: Service): string {
  if (service.scheduled) return "scheduled";
  const { running, wanted } = progress(service, app.swarm.tasksOf(service.id));
  return `${running}/${wanted}`;
}

function column(app: App, node: Node, looks: Looks, picked: string, isMeasured: boolean): Described {
  const [used, drain] = [app.swarm.usage.get(node.id), app.swarm.drains.get(node.id)];
  const stamp = [app.swarm.revisionOf(node.id), picked, isMeasured, used?.cpus, used?.memory, drain?.left, drain?.most].join();
  const before = kept.get(node.id);
  if (before?.stamp === stamp) return before.column;
  const tasks = app.swarm.tasksOn(node.id);
  const current = node.id === picked;
  const href = current ? "#/topology" : `#/topology/${node.id}`;
  // Managers do not know whether the tasks of a node that is away still run.
  const classes = [current && "current", node.state === "ready" || "away"].filter(Boolean).join(" ");
  const made = h(
    "li.column",
    { key: node.id, "data-node": node.id, class: classes },
    h(
      "div.head",
      null,
      h("a", { href, "aria-current": current && "true" }, h("bdi", null, node.name)),
      node.leader ? h("span.tag", null, "leader") : node.manager && h("span.tag", null, "manager"),
    ),
    !isOpen(node) ? h("p", null, nodeState(node)) : isMeasured ? h("div.room", null, usageMeters(capacity(node, tasks), used)) : room(node, tasks),
    drain && drainMeter(drain),
    blocks(app, visibleTasks(tasks), looks, picked),
  );
  kept.set(node.id, { stamp, column: made });
  return made;
}

function room(node: Node, tasks: readonly Task[]): Child {
  const { cpus: have, cpusReserved, memory, memoryReserved } = capacity(node, tasks);
  const free = `${cpus(have - cpusReserved)} unreserved`;
  return h(
    "div.room",
    null,
    meter("CPU", cpusReserved, have, free),
    meter("Mem", memoryReserved, memory, `${bytes(Math.max(0, memory - memoryReserved))} unreserved`),
  );
}

function waitingColumn(app: App, tasks: readonly Task[], looks: Looks, picked: string): Described {
  return h(
    "li.column.waiting",
    { key: "waiting", "data-node": "" },
    h("div.head", null, h("a", { href: "#/why" }, "No node yet")),
    h("p", null, state("warn", `${count(tasks.length, "task")} waiting`)),
    blocks(app, tasks, looks, picked),
  );
}

function blocks(app: App, tasks: readonly Task[], looks: Looks, picked: string): Child {
  const { services, nodes } = app.swarm;
  const more = tasks.length - BLOCKS_MAX;
  // Where not all have room, the picked service comes first.
  const place = ({ service }: Task): number =>
    more > 0 && service === picked ? -1 : (looks.get(service)?.place ?? 0);
  const shown = [...tasks].sort((a, b) => place(a) - place(b)).slice(0, BLOCKS_MAX).map((task) => {
    const tone = taskTone(task);
    const own = task.service === picked ? " own" : "";
    const name = taskName(task, services.get(task.service), nodes.get(task.node));
    return h(
      "i",
      {
        key: task.id,
        class: `block ${tone}${own}`,
        "data-task": task.id,
        "data-state": task.state,
        style: looks.get(task.service)?.hue,
        title: `${name}: ${task.state}`,
      },
      looks.get(task.service)?.code ?? "?",
    );
  });
  // The blocks are for the eye. The table of a picked node or service says the same in words.
  return [
    h("div.blocks", { "aria-hidden": "true" }, shown),
    more > 0 && h("p.quiet", { "aria-hidden": "true" }, `and ${count(more, "more task")}`),
    h("p.unseen", null, spoken(tasks)),
  ];
}

function spoken(tasks: readonly Task[]): string {
  const counts = new Map<string, number>();
  for (const task of tasks) counts.set(task.state, (counts.get(task.state) ?? 0) + 1);
  const parts = [...counts].map(([word, number]) => `${number} ${word}`);
  return parts.length > 0 ? `Tasks: ${parts.join(", ")}` : "No tasks";
}

function detail(app: App, picked: string): Child {
  const { swarm } = app;
  const node = swarm.nodes.get(picked);
  const service = swarm.services.get(picked);
  if (!node && !service) return null;
  const tasks = node ? visibleTasks(swarm.tasksOn(picked)) : visibleTasks(swarm.tasksOf(picked));
  const other: Column<Task> = node
    ? { title: "Service", cell: (task) => serviceLink(swarm.services.get(task.service), task) }
    : { title: "Node", cell: (task) => nodeLink(swarm.nodes.get(task.node)) };
  const columns: Column<Task>[] = [
    other,
    { title: "Slot", class: "number wide", cell: (task) => task.slot || "–" },
    { title: "State", cell: (task) => state(taskTone(task), task.state) },
    { title: "Since", class: "short", cell: (task) => ago(task.since, app.now) },
    ...usageColumns(swarm, tasks, (task) => task),
  ];
  if (tasks.some((task) => task.error)) {
    columns.push({ title: "Message", class: "wide text", cell: (task) => task.error });
  }
  const title = node ? node.name : (service?.name ?? "");
  const drain = swarm.drains.get(picked);
  const silence = swarm.usageErrors.get(picked);
  const used = silence ? `Its use is not known: ${silence}` : usageText(swarm, tasks);
  return h(
    "section.detail",
    { "aria-labelledby": "picked" },
    h("h2", { id: "picked" }, node ? "Node " : "Service ", h("bdi", null, title)),
    h("a.close", { href: "#/topology" }, "Close"),
    node && h("p.quiet", null, describe(node)),
    used && h("p.quiet", { key: "used" }, used),
    node && nodeActions(app, node),
    drain && drainSection(app, drain, title),
    service && h("p", null, link(`#/services/${service.id}`, "Updates and log")),
    table(`Tasks of ${title}`, columns, tasks, (task) => task.id),
  );
}

function describe(node: Node): string {
  const labels = Object.entries(node.labels).map(([name, value]) => (value ? `${name}=${value}` : name));
  const size = node.cpus ? `${count(Number(cpus(node.cpus)), "CPU")}, ${bytes(node.memory)}` : "";
  const software = [node.swarmd && `swarmd ${node.swarmd}`, node.engine ? `engine ${node.engine}` : "no container engine"];
  return [node.address, node.platform, size, ...software, node.state !== "ready" && node.message, ...labels].filter(Boolean).join(" · ");
}

function serviceLink(service: Service | undefined, task: Task): Child {
  return service ? link(`#/services/${service.id}`, service.name) : task.service.slice(0, 12);
}

function nodeLink(node: Node | undefined): Child {
  return node ? link(`#/topology/${node.id}`, node.name) : "none yet";
}

export const TOPOLOGY: View = { title: "Topology", show, follow, leave };
