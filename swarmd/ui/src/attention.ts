// What an operator should look at, in one sentence each. No I/O, no clock.

import { validity } from "./certificate.js";
import { type Progress, hasEnded, isOpen, isWanted, progress, quorum, removal } from "./facts.js";
import type { Swarm } from "./model.js";
import { byName } from "./model.js";
import type { Node, Schedule } from "./objects.js";
import { mixedText, ofTask, pauseCause, sentence, troubles } from "./reasons.js";
import { stackAddress } from "./settings.js";
import { count, list, span } from "./words.js";

export interface Notice {
  /** "bad": something does not work. "warn": it may soon not. "note": worth knowing. */
  readonly level: "bad" | "warn" | "note";
  readonly text: string;
  readonly href?: string;
}

const ROOT_WARNING = 90 * 86400_000;

/** Return what needs attention, the worst first. Commands are those of swarmd if the daemon is `ours`. */
export function notices(swarm: Swarm, now: number, ours: boolean): Notice[] {
  const found: Notice[] = [
    ...(swarm.lost ? [{ level: "bad" as const, text: sentence(swarm.lost) }] : []),
    ...aboutManagers(swarm),
    ...aboutNodes(swarm, ours),
    ...aboutDrains(swarm),
    ...aboutStacks(swarm),
    ...aboutServices(swarm, now),
    ...aboutNodeCertificates(swarm, now),
    ...aboutCertificates(swarm, now),
    ...swarm.warnings
      .filter((text) => !text.includes("two-manager")) // `aboutManagers` says it in one sentence
      .map((text): Notice => ({ level: "warn", text: text.replace(/^WARNING: /, "") })),
  ];
  const levels = ["bad", "warn", "note"];
  return found.sort((a, b) => levels.indexOf(a.level) - levels.indexOf(b.level));
}

function aboutManagers(swarm: Swarm): Notice[] {
  const { managers, reachable, spare, leader } = quorum(swarm.nodes.values());
  const away = [...swarm.nodes.values()].filter((node) => node.reachability === "unreachable");
  if (managers > 0 && spare < 0) {
    const text = `Only ${reachable} of ${managers} managers answer: nothing can be changed until more are back.`;
    return [{ level: "bad", text }];
  }
  if (managers > 0 && !leader) return [{ level: "bad", text: "The managers have no leader." }];
  const found: Notice[] = [];
  if (away.length > 0) {
    const verb = away.length === 1 ? "does" : "do";
    const rest = spare === 0 ? "No other may be lost." : `${count(spare, "other")} may be lost.`;
    const text = `${count(away.length, "manager")} ${verb} not answer: ${names(away)}. ${rest}`;
    found.push({ level: spare === 0 ? "bad" : "warn", text, href: `#/topology/${away[0]?.id}` });
  } else if (managers === 1 && swarm.nodes.size > 1) {
    const text = "There is one manager. Without it nothing can be changed; three can lose one.";
    found.push({ level: "note", text, href: "#/join" });
  } else if (managers === 2) {
    const text = "Nothing can be changed without both of the two managers; three can lose one.";
    found.push({ level: "warn", text, href: "#/join" });
  } else if (managers > 1 && managers % 2 === 0) {
    const text = `${managers} managers can lose no more than ${managers - 1} can.`;
    found.push({ level: "note", text });
  }
  return found;
}

const names = (nodes: readonly Node[]): string => list(nodes.map((node) => node.name));

function aboutNodes(swarm: Swarm, ours: boolean): Notice[] {
  const nodes = byName(swarm.nodes);
  const found: Notice[] = [];
  const down = nodes.filter((node) => node.state === "down" && node.reachability !== "unreachable");
  const [first] = down;
  if (first) {
    const verb = down.length === 1 ? "is" : "are";
    const way = `If ${down.length === 1 ? "it" : first.name} will not return: ${removal(swarm, first, ours)}`;
    const text = `${count(down.length, "node")} ${verb} down: ${names(down)}. ${way}`;
    const place = down.length === 1 ? `/${first.id}` : "";
    found.push({ level: "warn", text, href: `#/topology${place}` });
  }
  if (nodes.length > 0 && swarm.services.size > 0 && !nodes.some(isOpen)) {
    const text = "No node takes new tasks: all are down, paused, drained or without a container engine.";
    found.push({ level: "bad", text, href: "#/join" });
  }
  return found;
}

function aboutDrains(swarm: Swarm): Notice[] {
  return [...swarm.drains.values()].map(({ node, left, moving, timedOut, tasks }) => {
    const blocked = tasks.filter((task) => task.state === "blocked");
    const [first] = blocked;
    const text = [
      `${swarm.nodes.get(node)?.name ?? node} is being drained: ${count(left, "task")} left, ${moving} moving.`,
      first && `${list(blocked.map(({ name }) => name))} cannot move. ${sentence(first.reason)}`,
      timedOut && "Its time limit has passed.",
    ];
    return { level: first || timedOut ? "warn" : "note", text: text.filter(Boolean).join(" "), href: `#/topology/${node}` };
  });
}

function aboutStacks(swarm: Swarm): Notice[] {
  const mixed = [...swarm.stacks.values()].filter((stack) => stack.isMixed);
  return mixed.map((stack) => ({ level: "warn", text: mixedText(stack), href: stackAddress(stack.name) }));
}

/** Say what is wrong with a scheduled job, or return an empty text. */
function aboutSchedule(name: string, { error, runs }: Schedule): string {
  if (error) return `${name} does not run. ${sentence(error)}`;
  const last = runs.find((run) => run.result === "complete" || run.result === "failed");
  return last?.result === "failed" ? `The last run of ${name} failed. ${last.error && sentence(last.error)}`.trim() : "";
}

function aboutServices(swarm: Swarm, now: number): Notice[] {
  const found: Notice[] = [];
  const troubled = new Map(troubles(swarm, now).map((trouble) => [trouble.service.id, trouble]));
  for (const service of byName(swarm.services)) {
    const state = service.update?.state ?? "";
    const trouble = troubled.get(service.id);
    const tasks = swarm.tasksOf(service.id);
    const { running, wanted } = progress(service, tasks);
    const schedule = swarm.scheduleOf(service);
    const failure = schedule && aboutSchedule(service.name, schedule);
    if (failure) {
      found.push({ level: "warn", text: failure, href: `#/services/${service.id}` });
    } else if (state === "paused" || state === "rollback_paused") {
      const what = state === "paused" ? "update" : "rollback";
      const text = `The ${what} of ${service.name} is paused. ${pauseCause(service, tasks)}`;
      found.push({ level: "bad", text, href: `#/services/${service.id}` });
    } else if (trouble) {
      const verb = service.mode.endsWith("job") ? "has completed" : "runs";
      const text = `${service.name} ${verb} ${running} of ${wanted} tasks. ${ofTask(trouble.summary)}`;
      const level = running === 0 && wanted > 0 ? "bad" : "warn";
      found.push({ level, text, href: `#/why/${service.id}` });
    } else if (state === "rollback_completed") {
      const text = `${service.name} was rolled back to its previous version.`;
      found.push({ level: "note", text, href: `#/services/${service.id}` });
    }
  }
  return found;
}

/** Name the nodes whose certificates end soon. Nodes renew theirs before the last fifth of its life. */
function aboutNodeCertificates(swarm: Swarm, now: number): Notice[] {
  const late = byName(swarm.nodes).filter((node) => {
    const own = swarm.certificates.get(node.id);
    return node.state === "ready" && own !== undefined && own.end - now < (own.end - own.start) / 10;
  });
  const [first] = late;
  if (!first) return [];
  const rest = span(Math.min(...late.map((node) => swarm.certificates.get(node.id)?.end ?? now)) - now);
  const text =
    late.length === 1
      ? `The certificate of ${first.name} was not renewed. It expires in ${rest}.`
      : `The certificates of ${names(late)} were not renewed. The first expires in ${rest}.`;
  return [{ level: "warn", text, href: `#/topology/${first.id}` }];
}

function aboutCertificates(swarm: Swarm, now: number): Notice[] {
  const { cluster } = swarm;
  if (!cluster) return [];
  if (cluster.rotating) {
    const nodes = [...swarm.nodes.values()];
    const done = nodes.filter((node) => node.issuer === cluster.issuer).length;
    const text = `The root certificate is being replaced: ${done} of ${nodes.length} nodes have a new certificate.`;
    return [{ level: "note", text }];
  }
  const end = validity(cluster.root)?.end ?? 0;
  if (end === 0 || end - now > ROOT_WARNING) return [];
  const text =
    end < now
      ? "The root certificate has expired: no node can connect."
      : `The root certificate expires in ${span(end - now)}. Replace it with: swarmctl ca --rotate`;
  return [{ level: end < now ? "bad" : "warn", text }];
}

/** Return the number of tasks that run, of all that should. Those of jobs that are done should not. */
export function taskCounts(swarm: Swarm): Progress {
  const sum = { running: 0, wanted: 0 };
  for (const service of swarm.services.values()) {
    const tasks = swarm.tasksOf(service.id);
    const own = progress(service, tasks);
    const isJob = service.mode.endsWith("job");
    sum.running += isJob ? tasks.filter((task) => task.state === "running").length : own.running;
    if (service.scheduled) sum.wanted += tasks.filter((task) => isWanted(task) && !hasEnded(task)).length;
    else sum.wanted += isJob ? own.wanted - own.running : own.wanted;
  }
  return sum;
}
