// The view "Networks": subnets, how full they are, which tasks have an address in them.

import type { App, View } from "./app.js";
import { type Child, type Described, h } from "./dom.js";
import { hasEnded, isLeft } from "./facts.js";
import { byName, type Swarm } from "./model.js";
import type { Network, Service, Task } from "./objects.js";
import { type Column, empty, link, meter, state, table, taskName, taskTone } from "./parts.js";
import { count } from "./words.js";

const ROWS_MAX = 200; // tasks in the table of a network

/** What uses one network. */
interface Use {
  readonly tasks: Set<Task>;
  readonly services: Service[];
  /** All addresses in use, as far as the API tells. */
  readonly addresses: string[];
  /** Each node with a task has one address for its load balancer, which the API does not show. */
  readonly nodes: Set<string>;
}

function show(app: App): Child {
  const { swarm } = app;
  const networks = byName(swarm.networks);
  if (networks.length === 0) {
    return [
      h("h1", null, "Networks"),
      empty("There are no networks yet", "Make one with: ", h("code", null, "docker network create --driver overlay NAME")),
    ];
  }
  const uses = usesOf(swarm);
  const used = (network: Network): Use => uses.get(network.id) ?? unused();
  const columns: Column<Network>[] = [
    { title: "Name", cell: (network) => link(`#/networks/${network.id}`, network.name) },
    { title: "Subnets", cell: (network) => subnets(network, used(network)) },
    { title: "Services", class: "wide", cell: (network) => services(used(network)) },
    { title: "Tasks", class: "number", cell: (network) => used(network).tasks.size },
    { title: "Nodes", class: "number wide", cell: (network) => members(swarm, used(network)) },
    { title: "Options", class: "wide", cell: options },
  ];
  const picked = swarm.networks.get(app.path[0] ?? "");
  return [
    h("h1", null, "Networks"),
    picked && detail(app, picked, used(picked)),
    table("Networks", columns, networks, (network) => network.id),
  ];
}

/** Count the nodes that take part. In the ingress network all have an address, even those that cannot. */
const members = (swarm: Swarm, use: Use): number =>
  [...use.nodes].filter((id) => swarm.nodes.get(id)?.overlay && swarm.nodes.get(id)?.state !== "down").length;

const unused = (): Use => ({ tasks: new Set(), services: [], addresses: [], nodes: new Set() });

function usesOf(swarm: Swarm): Map<string, Use> {
  const uses = new Map([...swarm.networks.keys()].map((id) => [id, unused()]));
  for (const service of byName(swarm.services)) {
    for (const [network, address] of service.addresses) uses.get(network)?.addresses.push(address);
    const attached = new Set([...service.networks, ...service.addresses.map(([network]) => network)]);
    for (const network of attached) uses.get(network)?.services.push(service);
  }
  for (const task of swarm.tasks.values()) {
    if (hasEnded(task) && !isLeft(task)) continue;
    for (const [network, address] of task.addresses) {
      const use = uses.get(network);
      use?.addresses.push(address);
      use?.tasks.add(task);
      if (task.node) use?.nodes.add(task.node);
    }
  }
  for (const { id, ingress } of swarm.networks.values()) {
    if (ingress) for (const node of swarm.nodes.keys()) uses.get(id)?.nodes.add(node);
  }
  return uses;
}

function subnets(network: Network, use: Use): Child {
  if (network.subnets.length === 0) return "given when a service uses it";
  return network.subnets.map(({ subnet }, at) => {
    const size = sizeOf(subnet);
    const own = use.addresses.filter((address) => isIn(address, subnet)).length;
    // The gateway has one, too. Load balancers get theirs in the first subnet that has room.
    const used = own + 1 + (at === 0 ? use.nodes.size : 0);
    if (size === 0) return h("div", { key: subnet }, h("code", null, subnet), ` ${count(used, "address", "addresses")}`);
    return meter(subnet, used, size, `${used} of ${size}`);
  });
}

/** Return how many addresses an IPv4 subnet has for use, or 0 for one of IPv6, which never fills. */
export function sizeOf(subnet: string): number {
  const bits = Number(subnet.split("/")[1]);
  return subnet.includes(":") || !(bits <= 32) ? 0 : Math.max(1, 2 ** (32 - bits) - 2);
}

/** Whether an address like 10.0.0.7/24 is in a subnet. All of IPv6 counts for its subnet. */
export function isIn(address: string, subnet: string): boolean {
  if (address.includes(":") || subnet.includes(":")) return address.includes(":") === subnet.includes(":");
  const size = 2 ** (32 - Number(subnet.split("/")[1]));
  return Math.floor(number(address) / size) === Math.floor(number(subnet) / size);
}

function number(address: string): number {
  const [bytes = ""] = address.split("/");
  return bytes.split(".").reduce((sum, byte) => sum * 256 + Number(byte), 0);
}

function services({ services: found }: Use): Child {
  const shown = found.slice(0, 5).map((service) => h("li", { key: service.id }, link(`#/services/${service.id}`, service.name)));
  const rest = found.length - shown.length;
  return found.length > 0 ? h("ul.inline", null, shown, rest > 0 && h("li", null, `and ${rest} more`)) : "none";
}

function options(network: Network): string {
  const words = [
    network.ingress && "published ports",
    network.encrypted && "encrypted",
    network.internal && "internal",
    network.attachable && "attachable",
  ];
  return words.filter(Boolean).join(", ");
}

function detail(app: App, network: Network, use: Use): Described {
  const { services: known, nodes } = app.swarm;
  const address = (task: Task): string =>
    task.addresses.filter(([id]) => id === network.id).map(([, text]) => text.split("/")[0]).join(", ");
  const tasks = [...use.tasks].sort((a, b) => number(address(a)) - number(address(b)));
  const rest = tasks.length - ROWS_MAX;
  const columns: Column<Task>[] = [
    { title: "Address", cell: (task) => h("code", null, address(task)) },
    {
      title: "Task",
      cell: (task) => task.service ? taskName(task, known.get(task.service), nodes.get(task.node)) : "container of docker run",
    },
    { title: "Node", cell: (task) => nodes.get(task.node)?.name ?? "none yet" },
    { title: "State", class: "wide", cell: (task) => state(taskTone(task), task.state) },
  ];
  return h(
    "section.detail",
    { key: "detail", "aria-labelledby": "picked" },
    h("h2", { id: "picked" }, "Network ", h("bdi", null, network.name)),
    h("a.close", { href: "#/networks" }, "Close"),
    tasks.length > 0
      ? table(`Tasks in ${network.name}`, columns, tasks.slice(0, ROWS_MAX), (task) => task.id)
      : h("p", null, "No task uses it."),
    rest > 0 && h("p.quiet", null, `And ${count(rest, "other task")}.`),
  );
}

export const NETWORKS: View = { title: "Networks", show };
