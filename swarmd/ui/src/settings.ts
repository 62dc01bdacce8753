// The settings of a service in words. No I/O, no clock.

import { type Json, items, number, port, sub, text } from "./objects.js";
import { bytes } from "./words.js";

/** Returns the name of a network with this id. */
export type NetworkName = (id: string) => string;

// Fields of a spec that are nanoseconds.
const DURATIONS = /^(Delay|Interval|Monitor|StartInterval|StartPeriod|StopGracePeriod|Timeout|Window)$/;
const isObject = (value: unknown): value is Json => typeof value === "object" && value !== null;

/** Return the value of the field `name` of a spec as people write it. */
export function setting(name: string, value: unknown, network: NetworkName): string {
  if (Array.isArray(value)) {
    if (value.some(isObject)) return value.map((item) => entry(name, item, network)).join(", ");
    // The first word of a health check says how the rest is run.
    if (name === "Test") return value[0] === "NONE" ? "turned off" : value.slice(1).join(" ");
    return value.join(name === "Args" || name === "Command" ? " " : ", ");
  }
  if (isObject(value)) {
    return Object.entries(value).map(([key, part]) => `${key} ${setting(key, part, network)}`).join(" ");
  }
  if (typeof value !== "number") return String(value);
  if (DURATIONS.test(name)) return duration(value);
  if (name.endsWith("Bytes") && value > 0) return bytes(value);
  return name === "NanoCPUs" ? String(value / 1e9) : String(value);
}

function duration(nanos: number): string {
  const seconds = nanos / 1e9;
  return seconds >= 120 && seconds % 60 === 0 ? `${seconds / 60} min` : `${seconds} s`;
}

/** Return one item of the list `name`. */
function entry(name: string, item: Json, network: NetworkName): string {
  switch (name) {
    case "Secrets":
    case "Configs":
      return file(text(item, "SecretName") || text(item, "ConfigName"), sub(item, "File"));
    case "Networks": {
      const aliases = items(item, "Aliases").join(", ");
      return network(text(item, "Target")) + (aliases && ` (as ${aliases})`);
    }
    case "Mounts": {
      const { Source, Target, Type, ReadOnly, ...options } = item;
      const words = [Type, ReadOnly && "read-only", ...Object.values(options).map((option) => setting("", option, network))];
      return `${Source ? `${Source} at ` : ""}${Target} (${words.filter(Boolean).join(", ")})`;
    }
    case "Ports":
      return port(item);
    default:
      return setting("", item, network);
  }
}

/** Return a secret or config with what is unusual about its file. */
function file(name: string, target: Json): string {
  const [path, mode] = [text(target, "Name"), number(target, "Mode")];
  const owner = `${text(target, "UID") || 0}:${text(target, "GID") || 0}`;
  const notes = [owner !== "0:0" && `owner ${owner}`, mode !== 0 && mode !== 0o444 && `mode 0${mode.toString(8)}`].filter(Boolean);
  return `${name}${path && path !== name ? ` as ${path}` : ""}${notes.length > 0 ? ` (${notes.join(", ")})` : ""}`;
}

const GOALS: Readonly<Record<string, string>> = { healthy: "is healthy", completed: "has completed" };
const PRIVILEGES = ["devices", "gpus", "ipc", "pid", "privileged", "security-opt"];

/** Return the name of a service's stack, or an empty text. */
export function stackOf(spec: Json): string {
  return text(sub(spec, "Labels"), "com.docker.stack.namespace");
}

/** Return the address of a stack's page. */
export const stackAddress = (name: string): string => `#/services/stack/${encodeURIComponent(name)}`;

/** Return title and text of how a service stands to other services and to nodes. The text is empty if it is not set. */
export function stackSettings(spec: Json, network: NetworkName): [string, string][] {
  const template = sub(spec, "TaskTemplate");
  const labels = sub(sub(template, "ContainerSpec"), "Labels");
  const awaited = text(sub(spec, "Labels"), "swarmd.depends-on").split(",").filter(Boolean);
  const conditions = awaited.map((dependency) => dependency.split(":")).map(([name, goal]) => `${name} ${GOALS[goal ?? ""] ?? "has started"}`);
  // Old clients name networks outside of the template.
  const networks = items(items(template, "Networks").length > 0 ? template : spec, "Networks");
  return [
    ["Stack", stackOf(spec)],
    ["Networks", setting("Networks", networks, network)],
    ["Starts when", conditions.join(" and ")],
    ["Privileges", PRIVILEGES.filter((name) => text(labels, `swarmd.${name}`)).join(", ")],
  ];
}

/** Return title and text of what a service's tasks get. The text is empty if it is not set. */
export function taskSettings(spec: Json, network: NetworkName): [string, string][] {
  const template = sub(spec, "TaskTemplate");
  const container = sub(template, "ContainerSpec");
  const list = (from: Json, name: string): string => setting(name, items(from, name), network);
  const check = sub(container, "Healthcheck");
  const every = number(check, "Interval") ? `every ${duration(number(check, "Interval"))}` : "";
  // Variables often hold passwords, so their values are not shown.
  const variables = items(container, "Env").map((variable) => String(variable).split("=")[0]);
  return [
    ["Secrets", list(container, "Secrets")],
    ["Configs", list(container, "Configs")],
    ["Mounts", list(container, "Mounts")],
    ["Variables", variables.join(", ")],
    ["Health check", [list(check, "Test"), every].filter(Boolean).join(", ")],
    ["Limits", resources(sub(sub(template, "Resources"), "Limits"))],
    ["Reserved", resources(sub(sub(template, "Resources"), "Reservations"))],
    ["Constraints", list(sub(template, "Placement"), "Constraints")],
  ];
}

function resources(json: Json): string {
  const [nanos, memory] = [number(json, "NanoCPUs"), number(json, "MemoryBytes")];
  return [nanos && `${nanos / 1e9} CPU`, memory && `${bytes(memory)} of memory`].filter(Boolean).join(", ");
}
