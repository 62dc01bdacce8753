// What changed in a service, and what happened to it. No I/O, no clock.

import { isBroken } from "./facts.js";
import type { Happening, Swarm } from "./model.js";
import { type Json, type Service, sub } from "./objects.js";
import { failure } from "./reasons.js";
import { type NetworkName, setting } from "./settings.js";
import { image } from "./words.js";

/** One setting of a service that its last update changed. */
export interface Difference {
  readonly setting: string;
  /** Empty if it was not set. */
  readonly before: string;
  readonly after: string;
}

/** One thing that happened to a service or to one of its tasks. */
export interface Moment {
  readonly key: string;
  readonly time: number;
  readonly bad: boolean;
  readonly text: string;
}

const MOMENTS_MAX = 20;
const UPDATES: Readonly<Record<string, string>> = {
  updating: "an update started",
  paused: "the update was paused",
  completed: "the update was completed",
  rollback_started: "a rollback started",
  rollback_paused: "the rollback was paused",
  rollback_completed: "the rollback was completed",
};
// Levels of a spec that tell users nothing.
const UNNAMED = ["TaskTemplate", "ContainerSpec", "Mode", "Replicated"];
const isObject = (value: unknown): value is Json => typeof value === "object" && value !== null;

/** Return the settings in which two specs of a service differ. */
export function differences(before: Json, after: Json, network: NetworkName = (id) => id): Difference[] {
  const found: Difference[] = [];
  const [old, current] = [leaves(before, network), leaves(after, network)];
  for (const name of new Set([...old.keys(), ...current.keys()])) {
    const [was, is] = [old.get(name) ?? "", current.get(name) ?? ""];
    if (was === is || name === "ForceUpdate") continue; // a counter that only asks for new tasks
    // Variables often hold passwords, so their values are not shown.
    const isSecret = name.startsWith("Env ");
    // Digests are only shown if nothing else differs.
    const shown = image(was) === image(is) ? digest : image;
    const [before, after] = isSecret ? [was && "a value", is && (was ? "another value" : "a value")] : [shown(was), shown(is)];
    found.push({ setting: name, before, after });
  }
  return found;
}

/** Whether one of two specs of a service asks for new tasks, as `service update --force` does. */
export function isForced(before: Json, after: Json): boolean {
  const count = (spec: Json): unknown => sub(spec, "TaskTemplate")["ForceUpdate"] ?? 0;
  return count(before) !== count(after);
}

/** Shorten the digest of an image. */
const digest = (name: string): string => name.replace(/(@sha256:[0-9a-f]{8})[0-9a-f]+$/, "$1");

/** Return the settings below an object by their names: "Image", "Resources Limits Memory". */
function leaves(value: Json, network: NetworkName, path: readonly string[] = [], found = new Map<string, string>()): Map<string, string> {
  for (const [name, part] of Object.entries(value)) {
    const own = UNNAMED.includes(name) ? path : [...path, name];
    if (name === "Env" && Array.isArray(part)) environment(part, found);
    else if (isObject(part) && !Array.isArray(part)) leaves(part, network, own, found);
    else if (name === "Replicas" || (part !== null && part !== "" && part !== 0)) {
      found.set(own.join(" ").replace("NanoCPUs", "CPUs").replace("MemoryBytes", "Memory"), setting(name, part, network));
    }
  }
  return found;
}

function environment(variables: readonly unknown[], into: Map<string, string>): void {
  for (const variable of variables) {
    const [name = "", ...value] = String(variable).split("=");
    into.set(`Env ${name}`, value.join("="));
  }
}

/** Join attributes of an event. Pairs like `image.old` and `image.new` become "image a → b". */
export function eventText(attributes: readonly (readonly [string, unknown])[]): string {
  const all = new Map(attributes.map(([key, value]) => [key, String(value)]));
  const words = [...all].map(([key, value]) => {
    const name = key.replace(/\.new$/, "");
    if (key.endsWith(".old") && all.has(key.replace(/old$/, "new"))) return "";
    if (name === "updatestate") return UPDATES[value] ?? "";
    const old = name === key ? "" : (all.get(`${name}.old`) ?? "");
    const shown = image(old) === image(value) ? digest : image;
    return `${name === "desiredrole" ? "role" : name} ${old && `${shown(old)} → `}${shown(value)}`;
  });
  return words.filter(Boolean).join(", ");
}

/** Return what happened to a service, the newest first. */
export function moments(service: Service, swarm: Swarm): Moment[] {
  // Managers also update a service when they only write down its addresses. Such events say nothing.
  const saysSomething = (event: Happening): boolean => event.action !== "update" || event.detail !== "";
  const events = swarm.happenings.filter((event) => event.id === service.id && saysSomething(event));
  const found = events.map((event, at): Moment => {
    const text = event.action === "update" ? event.detail : `${event.action}d`;
    return { key: `${event.time} ${at}`, time: event.time, bad: text.includes("was paused"), text };
  });
  for (const task of swarm.tasksOf(service.id).filter(isBroken)) {
    const node = swarm.nodes.get(task.node)?.name ?? "a removed node";
    const text = `${task.slot ? `task ${task.slot}` : "the task"} on ${node}: ${failure(task)}`;
    found.push({ key: task.id, time: task.since, bad: true, text });
  }
  return found.sort((a, b) => b.time - a.time).slice(0, MOMENTS_MAX);
}
