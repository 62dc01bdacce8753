// The rollback of a stack. The manager plans and checks it, and the page only sends the steps that it gets.

import { ask } from "./actions.js";
import type { Api } from "./api.js";
import type { App } from "./app.js";
import { type Child, h } from "./dom.js";
import { type Json, items, number, strings, sub, text } from "./objects.js";

const VERBS: Readonly<Record<string, string>> = { create: "Add", update: "Change", remove: "Remove" };
const UPDATE_ATTEMPTS = 5;
const NO_LOGIN =
  "A service that is added gets no registry login. For a private image, use swarmctl stack rollback --with-registry-auth.";

/** Show steps or differences. Each has the `Name` of a service, an `Action`, and `Details` without secrets. */
export function serviceChanges(services: readonly Json[]): Child {
  const item = (service: Json): Child =>
    h(
      "li",
      null,
      `${VERBS[text(service, "Action")] ?? ""} `,
      h("strong", null, h("bdi", null, text(service, "Name"))),
      strings(service, "Details").map((line) => h("code", null, line)),
    );
  return h("ul.service-changes", null, services.map(item));
}

/** Show what a rollback to `target` would do, and do it if the user agrees. `newest` is the last revision that the user saw. */
export async function rollBackStack(app: App, name: string, target: number, newest: number): Promise<void> {
  const path = `/swarmd/stacks/${encodeURIComponent(name)}`;
  const request = { Revision: target, After: newest };
  try {
    const trial = await app.api.post(`${path}/rollback`, { ...request, DryRun: true });
    const errors = strings(trial, "Errors");
    if (errors.length > 0) throw new Error(errors.join("; "));
    if (items(trial, "Steps").length === 0) return app.tell(`${name} already has the services of revision ${target}.`);
    if (!(await ask(`Roll back the stack ${name} to revision ${target}?`, "Roll back", preview(trial)))) return;
    app.tell(`Rolling back ${name}. Keep this page open until all services are written …`);
    const begun = await app.api.post(`${path}/rollback`, request);
    const failure = await carryOut(app, `${path}/lock`, number(begun, "Revision"), items(begun, "Steps"));
    app.tell(failure || `The services of ${name} return to revision ${target}.`);
  } catch (error) {
    app.tell(`Not rolled back: ${messageOf(error)}`);
  }
}

const messageOf = (error: unknown): string => (error instanceof Error ? error.message : String(error));

function preview(trial: Json): Child {
  const steps = items(trial, "Steps");
  const adds = steps.some((step) => step["Action"] === "create");
  const notes = ["Data in volumes is not touched.", ...(adds ? [NO_LOGIN] : []), ...strings(trial, "Warnings")];
  const list = h("div.preview", { tabindex: 0, role: "group", "aria-label": "Changes" }, serviceChanges(steps));
  return [list, notes.map((note) => h("p.quiet.text", null, note))];
}

/** Send the steps in their order while `revision` has the lock. Resolves to what went wrong, or to "". */
async function carryOut(app: App, lock: string, revision: number, steps: readonly Json[]): Promise<string> {
  if (revision === 0) return ""; // nothing is left to do
  try {
    for (const step of steps) {
      await app.api.post(lock, { Revision: revision });
      await send(app, step);
    }
    return "";
  } catch (error) {
    return `The rollback has stopped halfway. Start it again to complete it. The reason: ${messageOf(error)}`;
  } finally {
    await app.api.post(lock, { Revision: revision, Release: true }).catch(() => {}); // the leader ends it later
  }
}

function send({ api }: App, step: Json): Promise<unknown> {
  const [old, spec] = [sub(step, "Old"), sub(step, "Spec")];
  if (step["Action"] === "create") return api.post("/services/create", spec);
  if (step["Action"] === "remove") return api.delete(`/services/${text(old, "ID")}`);
  return updateService(api, old, spec, UPDATE_ATTEMPTS);
}

/** Replace the spec of the service `old`. Managers also write to a service, so only a changed spec is a conflict. */
async function updateService(api: Api, old: Json, spec: Json, attempts: number): Promise<Json> {
  const path = `/services/${text(old, "ID")}`;
  try {
    return await api.post(`${path}/update`, spec, { version: String(sub(old, "Version")["Index"]) });
  } catch (error) {
    if (attempts === 1 || !messageOf(error).includes("update out of sequence")) throw error;
    const current = await api.get(path);
    if (JSON.stringify(current["Spec"]) !== JSON.stringify(old["Spec"])) throw error;
    return updateService(api, current, spec, attempts - 1);
  }
}
