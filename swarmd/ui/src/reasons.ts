// Why tasks do not run, in words. No I/O, no clock.

import { hasEnded, isBroken, isWanted, progress } from "./facts.js";
import type { Swarm } from "./model.js";
import { byName } from "./model.js";
import type { Service, Stack, Task } from "./objects.js";
import { count, image, list, span } from "./words.js";

/** One slot of a service whose task does not run, or did not for long. */
export interface Case {
  readonly task: Task;
  /** The latest task of the slot that failed, if any. */
  readonly failed: Task | null;
  readonly failures: number;
  readonly reason: string;
}

export interface Trouble {
  readonly service: Service;
  readonly cases: readonly Case[];
  /** The most frequent reason as one sentence. */
  readonly summary: string;
}

// A task on its way is no trouble before this time is over.
const PATIENCE = 10_000;
// Failures older than this are history if the task runs now.
const RECENT = 10 * 60_000;

const EXITS: Readonly<Record<number, string>> = {
  125: "the engine could not start the container",
  126: "its command cannot be executed",
  127: "its command was not found in the image",
  134: "it aborted itself (SIGABRT)",
  137: "it was killed (SIGKILL), often because it used too much memory",
  139: "it crashed (SIGSEGV)",
  143: "it was asked to end (SIGTERM)",
};

/** Return the services with tasks that wait or fail, by name. */
export function troubles(swarm: Swarm, now: number): Trouble[] {
  const found: Trouble[] = [];
  for (const service of byName(swarm.services)) {
    const own = swarm.tasksOf(service.id);
    // The failures of an earlier run are not those of the present one.
    const tasks = service.scheduled ? own.filter((task) => task.iteration === service.iteration) : own;
    if (tasks.length > 0 && tasks.every(isRunning)) continue;
    const all = slots(tasks);
    const cases = [...all.flatMap((slot) => examine(slot, service, now)), ...givenUp(all, service)];
    if (cases.length > 0) found.push({ service, cases, summary: summary(cases) });
    else if (isMissing(service, tasks, now)) {
      const text = "No tasks were made for it yet. Is there a leader?";
      found.push({ service, cases: [], summary: text });
    }
  }
  return found;
}

const isRunning = (task: Task): boolean => task.state === "running" && task.desired === "running";

function isMissing(service: Service, tasks: readonly Task[], now: number): boolean {
  const { wanted } = progress(service, tasks);
  return !service.scheduled && tasks.length === 0 && wanted > 0 && now - service.updated > PATIENCE;
}

/** Group the tasks of one service by slot, or by node for a global service. The newest come first. */
function slots(tasks: readonly Task[]): Task[][] {
  const newest = [...tasks].sort((a, b) => b.created - a.created);
  return [...Map.groupBy(newest, (task) => (task.slot > 0 ? String(task.slot) : task.node)).values()];
}

/** Return the slots whose last task failed and was not replaced, as many as the service lacks. */
function givenUp(all: readonly Task[][], service: Service): Case[] {
  const current = all.filter(([last]) => last?.iteration === service.iteration);
  const idle = current.filter((slot) => !slot.some(isWanted));
  // A global service may have left a node on purpose, so it counts only when no node has its task.
  const needed = service.mode.startsWith("global") ? 1 : service.replicas;
  const lacking = Math.max(0, needed - (current.length - idle.length));
  const cases = idle.flatMap((slot): Case[] => {
    const [task] = slot;
    if (!task || !isBroken(task)) return [];
    const text = `${failure(task)} It is not started again.`;
    return [{ task, failed: task, failures: slot.filter(isBroken).length, reason: text }];
  });
  return cases.slice(0, lacking);
}

function examine(newest: readonly Task[], service: Service, now: number): Case[] {
  const task = newest.find((candidate) => isWanted(candidate) && !hasEnded(candidate)) ?? newest.find(isWanted);
  if (!task || task.state === "complete") return [];
  const changed = service.updated;
  // Outside of jobs, a task that ends with exit code 0 and is replaced has failed, too.
  const hasFailed = (candidate: Task): boolean =>
    isBroken(candidate) || (candidate.state === "complete" && !service.mode.endsWith("job") && candidate.since > changed);
  const failures = newest.filter((candidate) => hasFailed(candidate) && now - candidate.since < RECENT);
  const failed = newest.find(hasFailed) ?? null;
  if (task.state === "running") {
    // Failures from before a change of the service may be mended by it.
    const isUnmended = failures.some((failure) => failure.image === task.image && failure.since > changed);
    if (!isUnmended || now - task.since > RECENT / 10) return [];
  }
  if (!isBroken(task) && failures.length === 0 && now - task.created < PATIENCE) return [];
  return [{ task, failed, failures: failures.length, reason: reason(task, failed, now) }];
}

/** Say in one sentence why a task does not run. It names no node, so that equal reasons are equal. */
export function reason(task: Task, failed: Task | null, now: number): string {
  if (isBroken(task)) return failure(task);
  if (failed && task.state !== "pending") {
    const again = task.desired === "ready" ? " It is started again after a pause." : "";
    return failure(failed) + again;
  }
  // Minutes, because seconds would differ between tasks and change all the time.
  const waited = now - task.since >= 60_000 ? ` for ${span(now - task.since)}` : "";
  switch (task.state) {
    case "new":
      return task.error ? sentence(task.error) : "It waits for its addresses.";
    case "pending":
    case "allocated":
      return task.error ? sentence(task.error) : "It waits for a node.";
    case "assigned":
    case "accepted":
      return `Its node has not started it${waited}.`;
    case "preparing":
      return task.error ? sentence(task.error) : `Its node pulls the image ${image(task.image)}${waited}.`;
    case "running":
      return "It runs.";
    case "unknown":
      return "Its node is down.";
    default:
      return `Its node starts it${waited}.`;
  }
}

/** Say how a task ended. */
export function failure(task: Task): string {
  if (task.state === "orphaned") return "Its node was away too long.";
  if (task.error.includes(": out of memory")) return "It was killed because it ran out of memory.";
  const [, output] = task.error.split("unhealthy container");
  if (output !== undefined) return sentence(`Its health check failed${output}`);
  const known = EXITS[task.exit];
  if (task.exit !== 0) return `It ended with exit code ${task.exit}${known ? `: ${known}` : ""}.`;
  return task.error ? sentence(task.error) : "It ended, although it should run.";
}

/** Name the subject of a reason, for places where "it" would be the service or its update. */
export const ofTask = (why: string): string => why.replace(/^Its /, "A task's ").replace(/^It /, "A task ");

/** Say why an update was paused. Managers only name the task that ended, which may be removed by now. */
export function pauseCause(service: Service, tasks: readonly Task[]): string {
  const message = service.update?.message ?? "";
  const broken = tasks.filter(isBroken);
  const cause = broken.find(({ id }) => message.includes(id)) ?? broken.find((task) => task.image === service.image);
  return cause ? ofTask(failure(cause)) : sentence(message);
}

/** Return an error of a daemon with a capital letter and a full stop. */
export function sentence(text: string): string {
  const trimmed = text.trim();
  const end = /[.!?)]$/.test(trimmed) ? "" : ".";
  return trimmed.charAt(0).toUpperCase() + trimmed.slice(1) + end;
}

/** Tasks that do not run for the same reason. */
export interface Group {
  readonly reason: string;
  readonly cases: readonly Case[];
}

/** Group cases by their reason, the most frequent first. */
export function grouped(cases: readonly Case[]): Group[] {
  const groups = [...Map.groupBy(cases, (slot) => slot.reason)].map(([text, own]) => ({ reason: text, cases: own }));
  return groups.sort((a, b) => b.cases.length - a.cases.length);
}

function summary(cases: readonly Case[]): string {
  const [first, ...rest] = grouped(cases);
  if (!first) return "";
  return rest.length > 0 ? `${first.reason} (${count(rest.length, "other reason")})` : first.reason;
}

const ADVICE: readonly (readonly [RegExp, string])[] = [
  [/swarmctl volume release/, "The task stays with its data. swarmctl volume ls shows the copies on all nodes."],
  [
    /no such image|manifest|pull access/i,
    "Check the image's name. If its registry asks for a login, update the service with --with-registry-auth.",
  ],
  [/no container engine/i, "Start a container engine on a node, and let swarmd use its socket."],
  [/--allow-privileges/, "Only nodes whose swarmd was started with that flag run such tasks."],
  [/^Waiting for .* to (start|be healthy|complete)/, "It depends on that service, and starts by itself when that is ready."],
  [/constraint/i, "Give a node the label that the service asks for, or change the service's constraint."],
  [/resources|reserved/i, "Reserve less for the service, or add a node."],
  [/port .*already|address already/i, "The port is taken on every node. Publish another one, or run fewer tasks than there are nodes."],
  [/no overlay networks/i, "A swarmd node lacks something for overlay networks and published ports. Run swarmctl info there."],
  [/missing plugin/i, "A node lacks a driver for a network, a volume or the log. If it runs swarmd and the network is an overlay, run swarmctl info there."],
  [/bind source|failed to mount/i, "Create the folder on the nodes, or use a volume."],
  [/out of memory/, "Raise the service's memory limit, or look in its log for why it needs more."],
  [/code 137/, "Look at the log. If memory ran out, raise the service's limit."],
  [/exit code|non-zero|health check/i, "See its log for details."],
  [/addresses/, "Its network may have no address left."],
];

/** Return what may help against a reason, or an empty text. */
export function advice(why: string): string {
  return ADVICE.find(([pattern]) => pattern.test(why))?.[1] ?? "";
}

/** Say which services of a stack are on which revision, and what to do about it. */
export function mixedText({ name, services, rollbackTo }: Stack): string {
  const groups = [...Map.groupBy(services.keys(), (service) => services.get(service) ?? 0)].filter(([revision]) => revision > 0);
  const sides = groups.sort(([a], [b]) => b - a).map(([revision, names]) => `${list(names)} on ${revision}`);
  const way = rollbackTo ? `Deploy it again, or roll it back to revision ${rollbackTo}.` : "Deploy it again.";
  return `The services of the stack ${name} are on different revisions: ${sides.join("; ")}. ${way}`;
}
