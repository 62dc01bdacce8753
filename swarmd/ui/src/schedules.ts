// Scheduled jobs: when they run next, and how their last runs ended.

import type { App } from "./app.js";
import { type Child, type Described, h } from "./dom.js";
import { type Run, type Schedule, type Service, items, schedule, strings } from "./objects.js";
import { type Column, type Tone, facts, link, state, table } from "./parts.js";
import { Poll } from "./poll.js";
import { sentence } from "./reasons.js";
import { ago, clock, span } from "./words.js";

const PAUSE_MILLISECONDS = 15_000;
const TONES: Readonly<Record<string, Tone>> = { running: "busy", complete: "good", failed: "bad" };
const TRIGGERS: Readonly<Record<string, string>> = { schedule: "the schedule", manual: "a request", update: "an update" };
const OVERLAPS: Readonly<Record<string, string>> = {
  skip: "the next one is skipped",
  replace: "the next one replaces it",
  allow: "the next one starts too",
};

/** Why no job runs at its time, such as a Docker Engine leader. */
let warnings: readonly string[] = [];

const poll = new Poll(({ swarm }, response) => {
  const found = items(response ?? {}, "Schedules").map(schedule);
  swarm.schedules = new Map(found.map((job) => [job.service, job]));
  warnings = strings(response ?? {}, "Warnings");
  // The end of a run is no event, and is stored a moment after that of its tasks.
  return found.some(({ runs }) => runs[0]?.result === "running") ? 2000 : PAUSE_MILLISECONDS;
});

/** Keep the schedules up to date while a service has one. The start of a run changes its service. */
export function followSchedules(app: App): void {
  const jobs = [...app.swarm.services.values()].filter((service) => service.scheduled);
  if (jobs.length === 0) return;
  poll.follow(app, jobs.map(({ id, version }) => `${id} ${version}`).join(), () => app.api.get("/swarmd/schedules"));
}

const runState = ({ result }: Run): Described => state(TONES[result] ?? "idle", result);

/** Show the state of a scheduled job, which is that of its last run. */
export function scheduleState({ runs: [last], error }: Schedule): Described {
  if (error) return state("bad", "invalid schedule");
  if (!last) return state("idle", "no run yet");
  return state(TONES[last.result] ?? "idle", last.result === "running" ? "running" : `last run ${last.result}`);
}

function nextRun({ next }: Schedule, now: number): string {
  if (next === 0) return "never";
  return next - now < 1000 ? "now" : `in ${span(next - now)}`;
}

const when = ({ expression, zone }: Schedule): Child => [h("code.short", null, expression), " ", h("span.quiet", null, zone)];

/** Show the last runs as signs, the oldest first. */
function runSigns({ runs }: Schedule, now: number): Child {
  if (runs.length === 0) return "none yet";
  const oldestFirst = [...runs].reverse();
  const sign = (run: Run): Described =>
    h("span.state", { key: String(run.iteration), class: TONES[run.result] ?? "idle", title: `${clock(run.started, now)}: ${run.result}` });
  return h("span.short", { role: "img", "aria-label": oldestFirst.map(({ result }) => result).join(", ") }, oldestFirst.map(sign));
}

/** Show the schedules of these services in one table, or nothing if they have none. */
export function scheduleList(app: App, services: readonly Service[]): Child {
  const rows = services.flatMap((service) => {
    const own = app.swarm.scheduleOf(service);
    return own ? [{ ...own, name: service.name }] : [];
  });
  const columns: Column<(typeof rows)[number]>[] = [
    { title: "Job", cell: (row) => link(`#/services/${row.service}`, row.name) },
    { title: "Schedule", class: "wide", cell: when },
    { title: "Next run", cell: (row) => nextRun(row, app.now) },
    { title: "Last run", class: "wide", cell: (row) => ago(row.runs[0]?.started ?? 0, app.now) || "–" },
    { title: "Runs", cell: (row) => runSigns(row, app.now) },
  ];
  return (
    rows.length > 0 &&
    h("section", { key: "schedules" }, h("h2", null, "Schedules"), table("Schedules", columns, rows, (row) => row.service))
  );
}

/** Show the schedule of one job with its last runs. */
export function scheduleSection(app: App, own: Schedule): Child {
  const { now } = app;
  const columns: Column<Run>[] = [
    { title: "Started", class: "short", cell: (run) => clock(run.started, now) },
    { title: "Result", cell: (run) => [runState(run), run.error && h("p.quiet.text", null, run.error)] },
    { title: "Took", class: "short", cell: (run) => span((run.ended || now) - run.started) },
    { title: "Started by", class: "wide", cell: (run) => TRIGGERS[run.trigger] ?? run.trigger },
  ];
  return h(
    "section",
    { key: "schedule", "aria-labelledby": "schedule" },
    h("h2", { id: "schedule" }, "Schedule"),
    warnings.map((warning) => h("p.problem", null, sentence(warning))),
    own.error && h("p.problem", null, own.error),
    facts(
      ["Runs at", when(own)],
      ["Next run", own.next ? `${clock(own.next, now)}, ${nextRun(own, now)}` : ""],
      ["While a run is in progress", OVERLAPS[own.overlap] ?? own.overlap],
      ["Last skipped", own.skipped ? `${clock(own.skipped, now)}: ${own.skipReason}` : ""],
    ),
    own.runs.length > 0 && table("Last runs", columns, own.runs, (run) => String(run.iteration)),
  );
}
