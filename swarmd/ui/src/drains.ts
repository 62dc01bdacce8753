// The progress of nodes that are being drained.

import type { App } from "./app.js";
import { type Child, h } from "./dom.js";
import { hasEnded } from "./facts.js";
import { type Drain, type DrainTask, drain, items } from "./objects.js";
import { type Column, type Tone, link, meter, state, table } from "./parts.js";
import { Poll } from "./poll.js";
import { count, span } from "./words.js";

const PAUSE_MILLISECONDS = 1500;
const STATES: Readonly<Record<string, readonly [Tone, string]>> = {
  waiting: ["idle", "waits its turn"],
  moving: ["busy", "moving"],
  blocked: ["warn", "blocked"],
  stopping: ["busy", "stopping"],
  last: ["idle", "goes last"],
};

const poll = new Poll(({ swarm }, response) => {
  const found = items(response ?? {}, "Drains").map((json) => drain(json, swarm.drains));
  swarm.drains = new Map(found.map((progress) => [progress.node, progress]));
  return PAUSE_MILLISECONDS;
});

/** Keep the drains up to date while a node has one. */
export function followDrains(app: App): void {
  const { swarm } = app;
  const nodes = [...swarm.nodes.values()].filter(
    (node) => node.draining || (node.availability === "drain" && !swarm.tasksOn(node.id).every(hasEnded)),
  );
  if (nodes.length > 0) {
    poll.follow(app, nodes.map(({ id }) => id).join(), () => app.api.get("/swarmd/drains"));
  } else if (swarm.drains.size > 0) {
    swarm.drains = new Map();
    app.refresh();
  }
}

/** Show how much of a drain is done. */
export function drainMeter({ most, left }: Drain): Child {
  return h("div.progress", null, meter("Drain", most - left, most, `${count(left, "task")} left`));
}

/** Show a drain with each task that is left, and what it waits for. */
export function drainSection(app: App, found: Drain, name: string): Child {
  const { deadline, timedOut, tasks } = found;
  const columns: Column<DrainTask>[] = [
    { title: "Task", cell: (task) => link(`#/services/${task.service}`, task.name) },
    { title: "Drain", cell: (task) => state(...(STATES[task.state] ?? (["idle", task.state] as const))) },
  ];
  if (tasks.some((task) => task.reason)) columns.push({ title: "Why", class: "text", cell: (task) => task.reason });
  return h(
    "div.drain",
    { key: "drain" },
    drainMeter(found),
    timedOut
      ? h("p.problem", null, "Its time limit has passed.")
      : deadline > 0 && h("p.quiet", null, `Its time limit is in ${span(deadline - app.now)}.`),
    table(`Drain of ${name}`, columns, tasks, (task) => task.id),
  );
}
