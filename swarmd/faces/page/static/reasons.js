import { hasEnded, isBroken, isWanted, progress } from "./facts.js";
import { byName } from "./model.js";
import { count, image, span } from "./words.js";
const PATIENCE = 10_000;
const RECENT = 10 * 60_000;
const EXITS = {
    125: "the engine could not start the container",
    126: "its command cannot be executed",
    127: "its command was not found in the image",
    134: "it aborted itself (SIGABRT)",
    137: "it was killed (SIGKILL), often because it used too much memory",
    139: "it crashed (SIGSEGV)",
    143: "it was asked to end (SIGTERM)",
};
export function troubles(swarm, now) {
    const found = [];
    for (const service of byName(swarm.services)) {
        const tasks = swarm.tasksOf(service.id);
        if (tasks.length > 0 && tasks.every(isRunning))
            continue;
        const cases = [...slots(tasks)].flatMap((slot) => examine(slot, service.updated, now));
        if (cases.length > 0)
            found.push({ service, cases, summary: summary(cases) });
        else if (isMissing(service, tasks, now)) {
            const text = "No tasks were made for it yet. Is there a leader?";
            found.push({ service, cases: [], summary: text });
        }
    }
    return found;
}
const isRunning = (task) => task.state === "running" && task.desired === "running";
function isMissing(service, tasks, now) {
    const { wanted } = progress(service, tasks);
    return tasks.length === 0 && wanted > 0 && now - service.updated > PATIENCE;
}
function slots(tasks) {
    return Map.groupBy(tasks, (task) => (task.slot > 0 ? String(task.slot) : task.node)).values();
}
function examine(slot, changed, now) {
    const newest = [...slot].sort((a, b) => b.created - a.created);
    const task = newest.find((one) => isWanted(one) && !hasEnded(one)) ?? newest.find(isWanted);
    if (!task || task.state === "complete")
        return [];
    const failures = newest.filter((one) => isBroken(one) && now - one.since < RECENT);
    const failed = newest.find(isBroken) ?? null;
    if (task.state === "running") {
        const isUnmended = failures.some((one) => one.image === task.image && one.since > changed);
        if (!isUnmended || now - task.since > RECENT / 10)
            return [];
    }
    if (!isBroken(task) && failures.length === 0 && now - task.created < PATIENCE)
        return [];
    return [{ task, failed, failures: failures.length, reason: reason(task, failed, now) }];
}
export function reason(task, failed, now) {
    if (isBroken(task))
        return failure(task);
    if (failed && task.state !== "pending") {
        const again = task.desired === "ready" ? " It is started again after a pause." : "";
        return failure(failed) + again;
    }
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
export function failure(task) {
    if (task.state === "orphaned")
        return "Its node was away too long.";
    const known = EXITS[task.exit];
    if (task.exit !== 0)
        return `It ended with exit code ${task.exit}${known ? `: ${known}` : ""}.`;
    return task.error ? sentence(task.error) : "It ended, although it should run.";
}
export function pauseCause(service, tasks) {
    const message = service.update?.message ?? "";
    const broken = tasks.filter(isBroken);
    const cause = broken.find(({ id }) => message.includes(id)) ?? broken.find((task) => task.image === service.image);
    return cause ? failure(cause) : sentence(message);
}
export function sentence(text) {
    const trimmed = text.trim();
    const end = /[.!?)]$/.test(trimmed) ? "" : ".";
    return trimmed.charAt(0).toUpperCase() + trimmed.slice(1) + end;
}
export function grouped(cases) {
    const groups = [...Map.groupBy(cases, (one) => one.reason)].map(([text, own]) => ({ reason: text, cases: own }));
    return groups.sort((a, b) => b.cases.length - a.cases.length);
}
function summary(cases) {
    const [first, ...rest] = grouped(cases);
    if (!first)
        return "";
    return rest.length > 0 ? `${first.reason} (${count(rest.length, "other reason")})` : first.reason;
}
const ADVICE = [
    [
        /no such image|manifest|pull access/i,
        "Check the image's name. If its registry asks for a login, update the service with --with-registry-auth.",
    ],
    [/constraint/i, "Give a node the label that the service asks for, or change the service's constraint."],
    [/resources|reserved/i, "Reserve less for the service, or add a node."],
    [/port .*already|address already/i, "The port is taken on every node. Publish another one, or run fewer tasks than there are nodes."],
    [/bind source|failed to mount/i, "Create the folder on the nodes, or use a volume."],
    [/code 137/, "Look at the log. If memory ran out, raise the service's limit."],
    [/exit code|non-zero/i, "Its log tells more."],
    [/addresses/, "Its network may have no address left."],
];
export function advice(why) {
    return ADVICE.find(([pattern]) => pattern.test(why))?.[1] ?? "";
}
