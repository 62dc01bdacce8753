// The view "Services": all of them, those of a stack, or one with its update, tasks, history and log.

import { serviceActions } from "./actions.js";
import type { App, View } from "./app.js";
import { authorsSection, followAuthors } from "./authors.js";
import { type Child, type Described, h } from "./dom.js";
import { hasEnded, isUpdating, isWanted, progress, progressText, updated } from "./facts.js";
import { type Moment, differences, isForced, moments } from "./history.js";
import { Log, type Line } from "./logs.js";
import { byName } from "./model.js";
import { type Json, type Service, type Task, items, sub, text } from "./objects.js";
import { type Column, type Tone, changeList, empty, facts, link, meter, state, table, taskPlace, taskTone } from "./parts.js";
import { pauseCause, sentence, troubles } from "./reasons.js";
import { scheduleList, scheduleSection, scheduleState } from "./schedules.js";
import { stackAddress, stackOf, stackSettings, taskSettings } from "./settings.js";
import { followStack, shownStack, stackPage } from "./stacks.js";
import { followUsage, usageColumns, usageText } from "./usage.js";
import { ago, clock, count, image } from "./words.js";

const UPDATES: Readonly<Record<string, readonly [Tone, string]>> = {
  updating: ["busy", "updating"],
  paused: ["bad", "update paused"],
  completed: ["good", "updated"],
  rollback_started: ["busy", "rolling back"],
  rollback_paused: ["bad", "rollback paused"],
  rollback_completed: ["warn", "rolled back"],
};
let log: Log | null = null;
/** What was typed to filter the log of each service. */
const filters = new Map<string, string>();
/** What was typed to search the list of services. */
let search = "";

function show(app: App): Child {
  const [id] = app.path;
  if (!id) return overview(app);
  const service = app.swarm.services.get(id);
  if (service) return one(app, service);
  const stack = shownStack(app);
  if (stack) return stackPage(app, stack, servicesOf(app, stack), serviceColumns(app));
  const title = id === "stack" ? "This stack was removed" : "This service was removed";
  return [h("h1", null, title), h("p", null, link("#/services", "All services"))];
}

const servicesOf = ({ swarm }: App, stack: string): Service[] => byName(swarm.services).filter(({ spec }) => stackOf(spec) === stack);

function serviceColumns(app: App): Column<Service>[] {
  return [
    { title: "Name", cell: (service) => link(`#/services/${service.id}`, service.name) },
    { title: "Tasks", cell: (service) => running(app, service) },
    { title: "Update", cell: (service) => updateState(app, service) },
    { title: "Image", class: "wide text", cell: (service) => h("code", null, image(service.image)) },
    { title: "Ports", class: "wide", cell: (service) => service.ports.join(", ") || "–" },
  ];
}

function overview(app: App): Child {
  const { swarm } = app;
  if (swarm.services.size === 0) {
    const example = h("code", null, "docker service create --name web --replicas 3 --publish 80:80 nginx");
    return [h("h1", null, "Services"), empty("There are no services yet", "Create one: ", example)];
  }
  const columns = serviceColumns(app);
  const typed = (event: Event): void => {
    search = (event.target as HTMLInputElement).value;
    app.refresh();
  };
  const input = { type: "search", name: "search", value: search, oninput: typed, autocomplete: "off" };
  const words = search.toLowerCase().split(/\s+/);
  const rows = byName(swarm.services).filter((service) => {
    const known = `${service.name} ${stackOf(service.spec)} ${image(service.image)}`.toLowerCase();
    return words.every((word) => known.includes(word));
  });
  // Services without a stack come last.
  const groups = Map.groupBy(rows, (service) => stackOf(service.spec));
  const stacks = [...groups].sort(([a], [b]) => Number(!a) - Number(!b) || a.localeCompare(b));
  return [
    h("h1", null, "Services"),
    h(
      "div.fields",
      { key: "search", role: "search" },
      h("label", null, h("span", null, "Search by name, stack or image"), h("input", input)),
      h("span.quiet", { role: "status" }, rows.length > 0 ? count(rows.length, "service") : "No service matches the filter."),
    ),
    stacks.map(([name, services]) => {
      const title = name ? `Stack ${name}` : "Without a stack";
      const isAlone = !name && stacks.length === 1;
      return h(
        "section.stack",
        { key: `stack ${name}` },
        !isAlone && h("h2", null, name ? link(stackAddress(name), title) : title),
        table(isAlone ? "Services" : title, columns, services, (service) => service.id),
      );
    }),
    scheduleList(app, rows),
  ];
}

function running(app: App, service: Service): Described {
  if (service.scheduled) {
    const schedule = app.swarm.scheduleOf(service);
    return schedule ? scheduleState(schedule) : state("idle", "scheduled");
  }
  const tasks = app.swarm.tasksOf(service.id);
  const { running: number, wanted } = progress(service, tasks);
  return state(toneOf(service, number, wanted), progressText(service, tasks));
}

function toneOf(service: Service, number: number, wanted: number): Tone {
  if (wanted === 0) return "idle";
  if (number >= wanted) return "good";
  if (isUpdating(service)) return "busy";
  return number > 0 ? "warn" : "bad";
}

function updateState(app: App, { update, scheduled, previous }: Service): Child {
  const [tone, words] = UPDATES[update?.state ?? ""] ?? [];
  if (!update || !tone || (scheduled && !previous)) return "–";
  if (update.state !== "completed") return state(tone, words ?? "");
  return h("span.quiet", null, ago(update.completed, app.now));
}

function one(app: App, service: Service): Child {
  const logged = app.path[1] === "log";
  const tab = (href: string, text: string, current: boolean): Described =>
    h("li", { key: text }, h("a", { href, "aria-current": current && "page" }, text));
  return [
    h(
      "div.title",
      null,
      h("p", null, link("#/services", "Services")),
      h("h1", null, h("bdi", null, service.name)),
      running(app, service),
      serviceActions(app, service),
    ),
    h(
      "ul.tabs",
      { "aria-label": "Parts of the service" },
      tab(`#/services/${service.id}`, "Overview", !logged),
      tab(`#/services/${service.id}/log`, "Log", logged),
    ),
    logged ? logView(app, service) : details(app, service),
  ];
}

function details(app: App, service: Service): Child {
  const schedule = app.swarm.scheduleOf(service);
  return [
    schedule && scheduleSection(app, schedule),
    updateSection(app, service),
    tasks(app, service),
    authorsSection(app, service),
    h(
      "section",
      { key: "settings", "aria-labelledby": "settings" },
      h("h2", { id: "settings" }, "Settings"),
      facts(
        ["Image", h("code", null, image(service.image))],
        ["Mode", service.mode.replace("-", " ")],
        ["Ports", service.ports.join(", ")],
        ...stackSettings(service.spec, app.swarm.networkName),
        ...taskSettings(service.spec, app.swarm.networkName),
        ["Created", ago(service.created, app.now)],
        ["Changed", ago(changedAt(service), app.now)],
      ),
    ),
    history(app, service),
  ];
}

/** Return when the settings of a service changed last. Each run updates a scheduled job, too. */
const changedAt = (service: Service): number => (service.scheduled && service.update?.completed) || service.updated;

function updateSection(app: App, service: Service): Child {
  const { previous } = service;
  if ((!service.update || service.scheduled) && !previous) return null;
  // Scaling is no update for the manager, whose status is then that of an older one.
  const completed = service.update?.completed ?? 0;
  const update = service.scheduled || (completed > 0 && service.updated - completed > 2000) ? null : service.update;
  const changes = previous ? differences(previous, service.spec, app.swarm.networkName) : [];
  const [tone, words] = UPDATES[update?.state ?? ""] ?? ["idle", "changed"];
  const { running: done, wanted } = updated(service, app.swarm.tasksOf(service.id));
  const time = update?.completed || update?.started || changedAt(service);
  return h(
    "section.update",
    { key: "update", "aria-labelledby": "update" },
    h("h2", { id: "update" }, "Last update"),
    h("p", null, state(tone, words), " ", h("span.quiet", null, ago(time, app.now))),
    update && meter("Tasks that run with these settings", done, wanted, `${done} of ${wanted}`),
    update?.state.includes("paused") && h("p.problem", null, pauseCause(service, app.swarm.tasksOf(service.id))),
    previous && changeList(changes, isForced(previous, service.spec)),
  );
}

function tasks(app: App, service: Service): Child {
  const { swarm } = app;
  const isCurrent = (task: Task): boolean => isWanted(task) && (!service.scheduled || task.iteration === service.iteration);
  const shown = swarm.tasksOf(service.id).filter((task) => isCurrent(task) || !hasEnded(task));
  const columns: Column<Task>[] = [
    { title: "Task", cell: (task) => taskPlace(task, service, swarm.nodes.get(task.node)) },
    { title: "State", cell: (task) => state(taskTone(task), task.state) },
    { title: "Node", class: "short", cell: (task) => nodeOf(app, task) },
    { title: "Since", class: "short", cell: (task) => ago(task.since, app.now) },
    ...usageColumns(swarm, shown, (task) => task),
    { title: "Image", class: "wide text", cell: (task) => h("code", null, image(task.image)) },
  ];
  const used = usageText(swarm, shown);
  const isTroubled = troubles(swarm, app.now).some((trouble) => trouble.service === service);
  return h(
    "section",
    { key: "tasks", "aria-labelledby": "tasks" },
    h("h2", { id: "tasks" }, "Tasks"),
    used && h("p.quiet", { key: "used" }, used),
    shown.length > 0
      ? table(`Tasks of ${service.name}`, columns, shown, (task) => task.id)
      : h("p", null, service.replicas === 0 && !service.scheduled ? "The service is scaled to 0." : "It has no tasks."),
    isTroubled && h("p", null, link(`#/why/${service.id}`, "Why do some not run?")),
  );
}

function nodeOf(app: App, task: Task): Child {
  const node = app.swarm.nodes.get(task.node);
  return node ? link(`#/topology/${node.id}`, node.name) : "none yet";
}

function history(app: App, service: Service): Child {
  const found = moments(service, app.swarm);
  return h(
    "section",
    { key: "history", "aria-labelledby": "history" },
    h("h2", { id: "history" }, "History"),
    found.length === 0 && h("p.quiet", null, "Nothing happened since yesterday."),
    h("ol.moments", null, found.map((moment) => happened(moment, app.now))),
  );
}

function happened({ key, time, bad, text }: Moment, now: number): Described {
  const when = h("time", { datetime: new Date(time).toISOString() }, clock(time, now));
  return h("li", { key, class: bad ? "bad" : "" }, when, h("span", null, sentence(text)));
}

function logView(app: App, service: Service): Child {
  const typed = (event: Event): void => {
    filters.set(service.id, (event.target as HTMLInputElement).value);
    app.refresh();
  };
  const again = (): void => {
    log = null;
    app.refresh();
  };
  const filter = filters.get(service.id) ?? "";
  const words = filter.toLowerCase();
  const lines = (log?.lines ?? []).filter((line) => line.text.toLowerCase().includes(words));
  const input = { type: "search", name: "filter", value: filter, oninput: typed, autocomplete: "off" };
  const follows = log?.ended ? h("button", { type: "button", onclick: again }, "Follow again") : state("busy", "following");
  return [
    h(
      "div.fields",
      { key: "filter", role: "search" },
      h("label", null, h("span", null, "Filter"), h("input", input)),
      follows,
      h("span.quiet", null, log?.ended || count(lines.length, "line")),
    ),
    h(
      "div.log",
      { key: "log", role: "log", "aria-live": "off", "aria-label": `Log of ${service.name}`, tabindex: 0 },
      lines.length > 0
        ? h("ol", null, lines.map((line) => lineOf(app, line)))
        : h("p.quiet", null, filter ? "No line matches the filter." : "No lines yet."),
    ),
  ];
}

function lineOf(app: App, line: Line): Described {
  if (line.shown) return line.shown;
  const task = app.swarm.tasks.get(line.task);
  const service = app.swarm.services.get(task?.service ?? "");
  const place = task ? taskPlace(task, service, app.swarm.nodes.get(task.node)) : "removed";
  const shown = h(
    "li",
    { key: String(line.number), class: line.error ? "error" : "" },
    h("time", null, clock(line.time, app.now)),
    h("span.task", null, place),
    h("span.words", null, line.text),
  );
  // A new task may not be known yet.
  if (task) line.shown = shown;
  return shown;
}

/** Ask once for the name of each network of a service, also of its previous settings, that no list has. */
function nameNetworks(app: App, service: Service): void {
  const { networks, otherNetworks } = app.swarm;
  const former = items(sub(service.previous, "TaskTemplate"), "Networks").map((item) => text(item, "Target"));
  for (const id of [...service.networks, ...former]) {
    if (networks.has(id) || otherNetworks.has(id)) continue;
    otherNetworks.set(id, "");
    const named = (found: Json): void => {
      otherNetworks.set(id, text(found, "Name"));
      app.refresh();
    };
    app.api.get(`/networks/${id}`, { scope: "swarm" }).then(named, () => {}); // a removed one keeps its id
  }
}

/** Follow the log that the address names, and no other. */
function follow(app: App): void {
  const shown = app.swarm.services.get(app.path[0] ?? "");
  const stack = shownStack(app);
  if (stack) followStack(app, stack, servicesOf(app, stack));
  if (shown) nameNetworks(app, shown);
  if (shown && app.path[1] !== "log") {
    followUsage(app, shown.id);
    followAuthors(app, shown);
  }
  // A page that is not visible lets go of its connections.
  const isOpen = app.path[1] === "log" && !(document.hidden && app.feed.line !== "live");
  const service = isOpen ? app.swarm.services.get(app.path[0] ?? "") : undefined;
  if (log && log.service === service?.id) return;
  leave();
  if (!service) return;
  const terminal = sub(sub(service.spec, "TaskTemplate"), "ContainerSpec")["TTY"] === true;
  log = new Log(service.id, terminal, () => app.refresh());
  void log.follow(app.api);
}

function leave(): void {
  log?.stop();
  log = null;
}

export const SERVICES: View = { title: "Services", show, follow, leave };
