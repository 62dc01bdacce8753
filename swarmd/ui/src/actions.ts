// Changes of services and nodes. Each reads the object first, because it must name its version.

import { Refused } from "./api.js";
import type { App } from "./app.js";
import { type Child, type Described, h, patch } from "./dom.js";
import { lacksEngine, quorum, removal } from "./facts.js";
import { differences, isForced } from "./history.js";
import { type Json, type Node, type Service, strings, sub, text } from "./objects.js";
import { changeList } from "./parts.js";
import { sentence } from "./reasons.js";
import { mayAdminister, mayChange } from "./rights.js";
import { count, image } from "./words.js";

// A change by so many tasks or more is only made after a question, as is one to no task at all.
const MANY_TASKS = 100;
const LOOKUP_MAX = 5000; // milliseconds that a registry has to answer

/** Ask before a change. Resolves to "yes" or, if `more` is a field, to its text; to "" when the user cancels. */
export function ask(question: string, action: string, more?: Child): Promise<string> {
  const dialog = document.createElement("dialog");
  const answer = (event: Event): void => {
    event.preventDefault();
    dialog.close(dialog.querySelector("input")?.value.trim() ?? "yes");
  };
  patch(
    dialog,
    h(
      "form",
      { onsubmit: answer },
      h("p", { id: "question" }, question),
      more,
      h(
        "div.buttons",
        null,
        h("button", { type: "button", onclick: () => dialog.close("") }, "Cancel"),
        h("button.main", { type: "submit" }, action),
      ),
    ),
  );
  dialog.setAttribute("aria-labelledby", "question");
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((done) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      done(dialog.returnValue);
    });
  });
}

let last: Promise<unknown> = Promise.resolve();

/** Change the spec of an object after all earlier changes, and say how it went. Resolves to whether it did. */
function update(
  app: App,
  path: string,
  done: string,
  change: (spec: Json) => object,
  query: Readonly<Record<string, string>> = {},
): Promise<boolean> {
  const changed = last.then(() => updateNow(app, path, done, change, query));
  last = changed;
  return changed;
}

async function updateNow(...[app, path, done, change, query = {}]: Parameters<typeof update>): Promise<boolean> {
  app.tell("Sending the change …");
  try {
    const current = await app.api.get(path);
    const version = String(sub(current, "Version")["Index"]);
    const [before, after] = [sub(current, "Spec"), change(sub(current, "Spec"))];
    // Managers would take the same settings for a change, and could then only roll back to them.
    const isSame = !query["rollback"] && JSON.stringify(before) === JSON.stringify(after);
    if (!isSame) await app.api.post(`${path}/update`, after, { version, ...query });
    app.tell(isSame ? "Nothing was changed: this setting is already in effect." : done);
    return true;
  } catch (error) {
    app.tell(`Not changed: ${error instanceof Error ? error.message : String(error)}`);
    return false;
  }
}

const KEEP_LOGIN = { registryAuthFrom: "spec" };

/** Say what is wrong with a number of tasks that was typed, or return an empty text. */
export function fault(typed: string): string {
  // A browser gives an empty text for one that is no number.
  if (typed === "") return "Type how many tasks the service should have.";
  const number = Number(typed);
  if (number < 0) return "A service cannot have fewer than 0 tasks.";
  return Number.isSafeInteger(number) ? "" : `${typed} is not a whole number.`;
}

/** Return what to ask before a service is scaled, or an empty text if nothing speaks against it. */
export function doubt(service: Service, wanted: number): string {
  const { name, replicas } = service;
  const isLarge = Math.abs(wanted - replicas) >= MANY_TASKS || (wanted === 0 && replicas > 0);
  const further = resumed(service);
  if (!isLarge && !further) return "";
  return `Scale ${name} from ${replicas.toLocaleString("en")} to ${wanted.toLocaleString("en")} tasks?${further}`;
}

/** Return a warning if the update of a service was paused. Managers go on with it after any change. */
const resumed = ({ update, image: name }: Service): string =>
  update?.state.endsWith("paused") ? ` The paused update then resumes, with ${image(name)}.` : "";

/** Scale to the number in a field. If that fails or is not wanted, the field gets the present one. */
async function scaleTo(app: App, service: Service, input: HTMLInputElement): Promise<void> {
  const { id, name } = service;
  const [problem, wanted] = [fault(input.value), Number(input.value)];
  const question = doubt(service, wanted);
  if (problem) app.tell(`Not scaled: ${problem}`);
  else if (!question || (await ask(question, "Scale"))) {
    const change = (spec: Json): object => ({ ...spec, Mode: { Replicated: { Replicas: wanted } } });
    if (await update(app, `/services/${id}`, `${name} is scaled to ${wanted}.`, change, KEEP_LOGIN)) return;
  }
  input.value = String(app.swarm.services.get(id)?.replicas ?? 0);
}

async function changeImage(app: App, service: Service): Promise<void> {
  const field = { "aria-labelledby": "question", value: image(service.image), required: true, autocomplete: "off" };
  const wanted = await ask(`Image of ${service.name}`, "Update", h("input", field));
  if (!wanted) return;
  app.tell(`Asking the registry for ${wanted}.`);
  const pinned = await pin(app, wanted);
  const question = `${wanted} could not be resolved in a registry. Nodes may get different images, or none.`;
  if (!pinned && image(service.image) !== wanted && !(await ask(question, "Use it anyway"))) return;
  const change = (spec: Json): object => {
    const template = sub(spec, "TaskTemplate");
    const container = sub(template, "ContainerSpec");
    const present = text(container, "Image");
    const Image = pinned || (image(present) === wanted ? present : wanted);
    return { ...spec, TaskTemplate: { ...template, ContainerSpec: { ...container, Image } } };
  };
  await update(app, `/services/${service.id}`, `${service.name} is updated to ${wanted}.`, change, KEEP_LOGIN);
}

/** Add the digest to the name of an image, so that all nodes run the same one. Resolves to "" if none is found. */
async function pin(app: App, name: string): Promise<string> {
  if (name.includes("@")) return name;
  const tagged = /:[^/]+$/.test(name) ? name : `${name}:latest`;
  try {
    const found = await app.api.get(`/distribution/${tagged}/json`, {}, AbortSignal.timeout(LOOKUP_MAX));
    const digest = text(sub(found, "Descriptor"), "digest");
    return digest && `${tagged}@${digest}`;
  } catch {
    return "";
  }
}

async function restart(app: App, service: Service): Promise<void> {
  if (!(await ask(`Replace all tasks of ${service.name} with new ones?${resumed(service)}`, "Restart"))) return;
  const change = (spec: Json): object => {
    const template = sub(spec, "TaskTemplate");
    return { ...spec, TaskTemplate: { ...template, ForceUpdate: Number(template["ForceUpdate"] ?? 0) + 1 } };
  };
  await update(app, `/services/${service.id}`, `The tasks of ${service.name} are replaced.`, change, KEEP_LOGIN);
}

async function rollBack(app: App, service: Service): Promise<void> {
  const changes = differences(service.spec, service.previous ?? {}, app.swarm.networkName);
  if (!(await ask(`Undo the last change of ${service.name}?`, "Roll back", changeList(changes, isForced(service.spec, service.previous ?? {}))))) return;
  const query = { rollback: "previous", registryAuthFrom: "previous-spec" };
  await update(app, `/services/${service.id}`, `${service.name} returns to its previous settings.`, (spec) => spec, query);
}

async function runNow(app: App, { id, name }: Service): Promise<void> {
  if (!(await ask(`Start a run of ${name} now?`, "Run"))) return;
  try {
    await app.api.post(`/swarmd/services/${id}/run`, {});
    app.tell(`A run of ${name} has started.`);
  } catch (error) {
    app.tell(`Not started: ${error instanceof Error ? error.message : String(error)}`);
  }
}

const button = (text: string, onclick: () => unknown): Described => {
  return h("button", { key: text, type: "button", onclick }, text);
};

/** Show what can be done with a service, or nothing if the page or its user may not change it. */
export function serviceActions(app: App, service: Service): Child {
  if (!mayChange(app, service)) return null;
  return h(
    "div.buttons",
    null,
    service.mode === "replicated" && scaling(app, service),
    service.scheduled && button("Run now", () => runNow(app, service)),
    service.image && button("Change image", () => changeImage(app, service)),
    !service.mode.endsWith("job") && button("Restart tasks", () => restart(app, service)),
    service.previous && button("Roll back", () => rollBack(app, service)),
  );
}

// Nothing is sent before Enter or the button: the keys that change a number are easily hit.
function scaling(app: App, service: Service): Described {
  const set = (event: Event): unknown => {
    event.preventDefault();
    return scaleTo(app, service, (event.target as HTMLFormElement).elements[0] as HTMLInputElement);
  };
  return h(
    "form.scale",
    { key: "scale", novalidate: true, onsubmit: set },
    h("input", { type: "number", "aria-label": "Number of tasks", min: 0, step: 1, value: service.replicas }),
    h("button", { type: "submit" }, "Scale"),
  );
}

async function removeNode(app: App, node: Node): Promise<void> {
  if (!(await ask(`Remove ${node.name} from the swarm? To come back, it must join again.`, "Remove"))) return;
  try {
    await app.api.delete(`/nodes/${node.id}`);
    app.tell(`${node.name} is removed.`);
  } catch (error) {
    app.tell(`Not removed: ${error instanceof Error ? error.message : String(error)}`);
  }
}

/** Start swarmd's drain. Resolves to whether the user wants docker's instead, because the leader has no other. */
async function drainGradually(app: App, node: Node, request: object = {}): Promise<boolean> {
  try {
    const warnings = strings(await app.api.post(`/swarmd/nodes/${node.id}/drain`, request), "Warnings");
    app.tell([`${node.name} is being drained, a few tasks at a time.`, ...warnings.slice(0, 3).map(sentence)].join(" "));
  } catch (error) {
    if (error instanceof Refused && error.status === 412) {
      const question = `${sentence(error.message.split(". Nothing was changed")[0] ?? "")} Stop these tasks until it is active again?`;
      return Boolean(await ask(question, "Drain")) && drainGradually(app, node, { LeaveWaiting: true });
    }
    if (error instanceof Refused && [404, 409].includes(error.status)) {
      const question = `The leader cannot move tasks one by one. Stop all tasks of ${node.name} at once, and start them elsewhere?`;
      return Boolean(await ask(question, "Drain"));
    }
    app.tell(`Not drained: ${error instanceof Error ? error.message : String(error)}`);
  }
  return false;
}

/** Show what can be done with a node. Without the right to change it, that is the command that removes one that is down. */
export function nodeActions(app: App, node: Node): Child {
  const isDown = node.state === "down";
  if (!mayAdminister(app)) {
    return isDown && h("p", null, "If it will not return: ", h("code", null, removal(app.swarm, node, app.feed.ours)));
  }
  const set = (done: string, change: object) => (): unknown =>
    update(app, `/nodes/${node.id}`, done, (spec) => ({ ...spec, ...change }));
  const drain = async (): Promise<void> => {
    if (!(await ask(`Move all tasks of services away from ${node.name}?`, "Drain"))) return;
    if (app.feed.ours && !(await drainGradually(app, node))) return;
    await set(`${node.name} is drained.`, { Availability: "drain" })();
  };
  const turn = (role: "worker" | "manager", done: string) => async (): Promise<void> => {
    const reachability = role === "manager" ? "reachable" : "";
    const question = `Make ${node.name} a ${role}? ${prospect(app.swarm.nodes.values(), { ...node, reachability })}`;
    if (await ask(question, role === "manager" ? "Promote" : "Demote")) await set(done, { Role: role })();
  };
  const isActive = node.availability === "active";
  const isLast = quorum(app.swarm.nodes.values()).managers === 1;
  return h(
    "div.buttons",
    null,
    // Without a container engine it has no tasks, and gets none.
    isActive && !lacksEngine(node) && button("Drain", drain),
    !isActive && node.engine && button(node.draining ? "Cancel the drain" : "Activate", set(`${node.name} takes tasks again.`, { Availability: "active" })),
    node.manager && !isLast && button("Demote to worker", turn("worker", `${node.name} becomes a worker.`)),
    !node.manager && node.state === "ready" && button("Promote to manager", turn("manager", `${node.name} becomes a manager.`)),
    isDown && !node.manager && button("Remove", () => removeNode(app, node)),
    isDown && node.manager && h("span.quiet", { key: "first" }, "Demote it before you remove it."),
  );
}

/** Say how many managers there are, and how many of them may fail, once one node is as `changed`. */
export function prospect(nodes: Iterable<Node>, changed: Node): string {
  const after = quorum([...nodes].map((node) => (node.id === changed.id ? changed : node)));
  return `The swarm then has ${count(after.managers, "manager")}, of which ${Math.max(0, after.spare) || "none"} may fail.`;
}
