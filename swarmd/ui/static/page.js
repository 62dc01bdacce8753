var __defProp = Object.defineProperty;
var __export = (target, all) => {
  for (var name in all)
    __defProp(target, name, { get: all[name], enumerable: true });
};

// src/api.ts
var SessionOver = class extends Error {
};
var Refused = class extends Error {
  constructor(status, message2) {
    super(message2);
    this.status = status;
  }
  status;
};
var KEPT = "session";
var BORROW_MAX = 1e3;
var NEWEST = 50;
var OLDEST = 41;
var READ_MAX = 1e4;
var CHANGE_MAX = 3e4;
async function openSession() {
  const key = /^#key=(.+)$/.exec(location.hash)?.[1];
  if (key !== void 0) {
    history.replaceState(null, "", location.pathname + location.search);
    const session2 = await ask("POST", key);
    if (session2) return session2;
  }
  const token = sessionStorage.getItem(KEPT);
  const session = token && await ask("GET", token) || await ask("POST", "") || await ask("GET", await borrow());
  if (!session) throw new SessionOver();
  return session;
}
async function borrow() {
  const tabs = new BroadcastChannel(KEPT);
  const found = new Promise((done) => {
    tabs.onmessage = ({ data }) => data && done(String(data));
    window.setTimeout(() => done(""), BORROW_MAX);
  });
  tabs.postMessage("");
  return found.finally(() => tabs.close());
}
function lend({ identity, token }) {
  const tabs = new BroadcastChannel(KEPT);
  tabs.onmessage = async ({ data }) => {
    if (!data && identity && await isServer(identity).catch(() => false)) tabs.postMessage(token);
  };
}
async function ask(method, secret) {
  const headers = { Authorization: `Bearer ${secret}` };
  const answer = await fetch("/session", { method, headers });
  if (!answer.ok) return null;
  const session = { token: secret, ...await answer.json() };
  sessionStorage.setItem(KEPT, session.token);
  return session;
}
var Api = class {
  // the server has just answered for the session
  constructor(session) {
    this.session = session;
  }
  session;
  #version = `1.${OLDEST}`;
  #connected = true;
  /** Check who answers, and choose the newest API version that the daemon and this page know. */
  async connect() {
    if (!this.#connected && this.session.identity && !await isServer(this.session.identity)) throw new SessionOver();
    this.#connected = true;
    const answer = await this.#fetch("/api/_ping", {}, READ_MAX);
    const minor = Number(/^1\.(\d+)$/.exec(answer.headers.get("Api-Version") ?? "")?.[1]);
    if (minor) this.#version = `1.${Math.max(OLDEST, Math.min(NEWEST, minor))}`;
  }
  disconnect() {
    this.#connected = false;
  }
  async get(path, query = {}, signal) {
    const answer = await this.#fetch(this.#address(path, query), signal ? { signal } : {}, READ_MAX);
    return await answer.json();
  }
  async list(path, query = {}, signal) {
    const found = await this.get(path, query, signal);
    return Array.isArray(found) ? found : [];
  }
  /** Send a change. The server refuses it unless the session allows changes. */
  async post(path, body, query = {}) {
    const headers = { "Content-Type": "application/json" };
    const init = { method: "POST", body: JSON.stringify(body), headers };
    const answer = await (await this.#fetch(this.#address(path, query), init, CHANGE_MAX)).text();
    return answer.trim() ? JSON.parse(answer) : {};
  }
  async delete(path) {
    await this.#fetch(this.#address(path, {}), { method: "DELETE" }, CHANGE_MAX);
  }
  /** Start to read an answer that may not end. Returns once its headers have arrived. */
  open(path, query = {}, signal) {
    return this.#fetch(this.#address(path, query), signal ? { signal } : {});
  }
  #address(path, query) {
    const words2 = Object.entries(query).map(
      ([name, value]) => [name, typeof value === "string" ? value : JSON.stringify(value)]
    );
    const search3 = new URLSearchParams(words2.map(([name, value]) => [name, value])).toString();
    return `/api/v${this.#version}${path}${search3 ? `?${search3}` : ""}`;
  }
  /** Make a call. If `limit` is given, the answer must begin within so many milliseconds. */
  async #fetch(address, init, limit) {
    if (!this.#connected) throw new Refused(503, "The connection was lost.");
    const headers = { ...init.headers, Authorization: `Bearer ${this.session.token}` };
    const late = new AbortController();
    const signal = init.signal ? AbortSignal.any([init.signal, late.signal]) : late.signal;
    const timer = limit && window.setTimeout(() => late.abort(silence(limit)), limit);
    const answer = await fetch(address, { ...init, headers, signal, cache: "no-store" }).finally(() => clearTimeout(timer));
    if (answer.status === 401) throw new SessionOver();
    if (!answer.ok) throw new Refused(answer.status, message(await answer.text(), answer.status));
    return answer;
  }
};
function silence(limit) {
  const rest = limit === CHANGE_MAX ? " The change may still be made." : " Are more than half of the managers running?";
  return new Refused(503, `The daemon has not answered for ${limit / 1e3} seconds.${rest}`);
}
async function isServer(identity) {
  const hex = (bytes3) => Array.from(bytes3, (byte) => byte.toString(16).padStart(2, "0")).join("");
  const bytes2 = new TextEncoder();
  const number3 = hex(crypto.getRandomValues(new Uint8Array(16)));
  const answer = await fetch(`/session/proof?of=${number3}`, { cache: "no-store" });
  if (!answer.ok) return false;
  const hash = { name: "HMAC", hash: "SHA-256" };
  const key = await crypto.subtle.importKey("raw", bytes2.encode(identity), hash, false, ["sign"]);
  const proof = await crypto.subtle.sign("HMAC", key, bytes2.encode(number3));
  return (await answer.json().catch(() => ({})))["proof"] === hex(new Uint8Array(proof));
}
function message(body, status) {
  try {
    return String(JSON.parse(body)["message"]).replace(/^rpc error: code = \w+ desc = /, "");
  } catch {
    return body.trim().slice(0, 500) || `The daemon answered with status ${status}.`;
  }
}
async function* lines(answer) {
  const reader = answer.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  while (reader) {
    const { done, value } = await reader.read();
    if (done) return;
    const parts = (rest + value).split("\n");
    rest = parts.pop() ?? "";
    for (const part of parts) if (part.trim()) yield JSON.parse(part);
  }
}

// src/attention.ts
var attention_exports = {};
__export(attention_exports, {
  notices: () => notices,
  taskCounts: () => taskCounts
});

// src/certificate.ts
var certificate_exports = {};
__export(certificate_exports, {
  validity: () => validity
});
function validity(pem) {
  const body = /-----BEGIN CERTIFICATE-----([^-]+)-----END/.exec(pem)?.[1];
  if (body === void 0) return null;
  try {
    return read(atob(body));
  } catch {
    return null;
  }
}
function element(data, at) {
  const tag = data.charCodeAt(at);
  let length = data.charCodeAt(at + 1);
  let start2 = at + 2;
  if (length > 128) {
    const size = length & 127;
    length = 0;
    for (const byte of data.slice(start2, start2 + size)) length = length * 256 + byte.charCodeAt(0);
    start2 += size;
  }
  return { tag, start: start2, end: start2 + length };
}
function read(data) {
  const signed = element(data, element(data, 0).start);
  let field2 = element(data, signed.start);
  if (field2.tag === 160) field2 = element(data, field2.end);
  const algorithm = element(data, field2.end);
  const issuer = element(data, algorithm.end);
  const first = element(data, element(data, issuer.end).start);
  const [start2, end] = [time(data, first), time(data, element(data, first.end))];
  return start2 && end ? { start: start2, end } : null;
}
function time(data, { tag, start: start2, end }) {
  const digits = data.slice(start2, end);
  const century = Number(digits.slice(0, 2)) < 50 ? "20" : "19";
  const full = tag === 23 ? century + digits : digits;
  const [, year, month, day2, hour, minute, second] = /^(\d{4})(\d\d)(\d\d)(\d\d)(\d\d)(\d\d)Z$/.exec(full) ?? [];
  return Date.parse(`${year}-${month}-${day2}T${hour}:${minute}:${second}Z`) || 0;
}

// src/facts.ts
var facts_exports = {};
__export(facts_exports, {
  capacity: () => capacity,
  codes: () => codes,
  hasEnded: () => hasEnded,
  isBroken: () => isBroken,
  isHeld: () => isHeld,
  isLeft: () => isLeft,
  isOpen: () => isOpen,
  isSettled: () => isSettled,
  isUpdating: () => isUpdating,
  isWanted: () => isWanted,
  lacksEngine: () => lacksEngine,
  progress: () => progress,
  progressText: () => progressText,
  quorum: () => quorum,
  remembered: () => remembered,
  removal: () => removal,
  totalCapacity: () => totalCapacity,
  updated: () => updated,
  visibleTasks: () => visibleTasks
});
var ENDED = /* @__PURE__ */ new Set(["complete", "shutdown", "failed", "rejected", "remove", "orphaned", "unknown"]);
var BROKEN = /* @__PURE__ */ new Set(["failed", "rejected", "orphaned"]);
var hasEnded = (task2) => ENDED.has(task2.state);
var isLeft = (task2) => task2.state === "unknown";
var isBroken = (task2) => BROKEN.has(task2.state);
var isWanted = (task2) => task2.desired === "running" || task2.desired === "ready" || task2.desired === "complete";
var isHeld = (task2) => !hasEnded(task2) && task2.node !== "";
function remembered(derive) {
  const known3 = /* @__PURE__ */ new WeakMap();
  return (from) => known3.get(from) ?? known3.set(from, derive(from)).get(from);
}
var liveTasks = remembered((tasks2) => {
  const live = tasks2.filter((task2) => task2.desired === "running" || task2.desired === "ready");
  return { live, running: live.filter((task2) => task2.state === "running").length };
});
function progress(service2, tasks2) {
  if (service2.mode.endsWith("job")) return jobProgress(service2, tasks2);
  const { live, running: running2 } = liveTasks(tasks2);
  if (service2.mode === "replicated") return { running: running2, wanted: service2.replicas };
  return { running: running2, wanted: new Set(live.map((task2) => task2.node)).size };
}
function progressText(service2, tasks2) {
  const { running: running2, wanted } = progress(service2, tasks2);
  return `${running2} of ${wanted} ${service2.mode.endsWith("job") ? "done" : "run"}`;
}
function jobProgress(service2, tasks2) {
  const wanted = tasks2.filter((task2) => isWanted(task2) && task2.iteration === service2.iteration);
  const done = wanted.filter((task2) => task2.state === "complete").length;
  const all = service2.mode === "global-job" ? new Set(wanted.map((t) => t.node)).size : null;
  return { running: done, wanted: all ?? service2.replicas };
}
function isUpdating(service2) {
  return service2.update?.state === "updating" || service2.update?.state === "rollback_started";
}
function isSettled(service2, tasks2) {
  const { running: running2, wanted } = progress(service2, tasks2);
  if (running2 !== wanted || isUpdating(service2)) return false;
  return !tasks2.some((task2) => !isWanted(task2) && !hasEnded(task2));
}
function updated(service2, tasks2) {
  const { live } = liveTasks(tasks2);
  const isOver = service2.update?.state.endsWith("completed");
  const byImage = live.some((task2) => task2.image !== service2.image);
  const isCurrent = (task2) => isOver || task2.created >= (service2.update?.started ?? 0) || byImage && task2.image === service2.image;
  const renewed = live.filter((task2) => task2.state === "running" && isCurrent(task2));
  return { running: renewed.length, wanted: progress(service2, tasks2).wanted };
}
function quorum(nodes2) {
  const members2 = [...nodes2].filter((node2) => node2.reachability !== "");
  const reachable = members2.filter((node2) => node2.reachability === "reachable").length;
  const needed = Math.floor(members2.length / 2) + 1;
  const leader = members2.find((node2) => node2.leader) ?? null;
  return { managers: members2.length, reachable, spare: reachable - needed, leader };
}
function removal(swarm, node2, ours) {
  const program = ours ? "swarmctl node" : "docker node";
  const isClear = /^\w[\w.-]*$/.test(node2.name) && [...swarm.nodes.values()].filter(({ name: name2 }) => name2 === node2.name).length === 1;
  const name = isClear ? node2.name : node2.id;
  return `${node2.manager ? `${program} demote ${name} && ` : ""}${program} rm ${name}`;
}
function capacity(node2, tasks2) {
  const held = tasks2.filter(isHeld);
  return {
    cpus: node2.cpus,
    cpusReserved: held.reduce((sum, task2) => sum + task2.cpus, 0),
    memory: node2.memory,
    memoryReserved: held.reduce((sum, task2) => sum + task2.memory, 0)
  };
}
var lacksEngine = (node2) => Boolean(node2.swarmd) && !node2.engine;
var isOpen = (node2) => node2.state === "ready" && node2.availability === "active" && !lacksEngine(node2);
function totalCapacity(swarm, nodes2 = swarm.nodes.values()) {
  const sum = { cpus: 0, cpusReserved: 0, memory: 0, memoryReserved: 0 };
  for (const node2 of nodes2) {
    if (!isOpen(node2)) continue;
    const own = capacity(node2, swarm.tasksOn(node2.id));
    for (const name of Object.keys(sum)) sum[name] += own[name];
  }
  return sum;
}
function visibleTasks(tasks2) {
  return tasks2.filter((task2) => !hasEnded(task2) || isLeft(task2) || isBroken(task2) && isWanted(task2));
}
function codes(services2) {
  const taken = /* @__PURE__ */ new Set();
  const found = /* @__PURE__ */ new Map();
  for (const { id, name } of services2) {
    const code = proposals(name).find((text2) => !taken.has(text2)) ?? name.slice(0, 2);
    taken.add(code);
    found.set(id, code);
  }
  return found;
}
function proposals(name) {
  const words2 = name.toLowerCase().split(/[^\p{L}\p{N}]+/u).filter(Boolean);
  const last3 = words2.at(-1) ?? "?";
  const initials = words2.map((word) => word[0]).join("").slice(0, 2);
  const others = [...last3.slice(1)].map((letter) => last3.slice(0, 1) + letter);
  const numbered = [..."123456789abcdefghijklmnopqrstuvwxyz"].map((letter) => last3.slice(0, 1) + letter);
  const ending = /\d$/.test(last3) ? [last3.slice(-2)] : [];
  return [...ending, ...others, ...initials.length === 2 ? [initials] : [], ...numbered];
}

// src/model.ts
var model_exports = {};
__export(model_exports, {
  Swarm: () => Swarm,
  byName: () => byName
});
var HAPPENINGS_MAX = 2e3;
var Swarm = class {
  nodes = /* @__PURE__ */ new Map();
  services = /* @__PURE__ */ new Map();
  tasks = /* @__PURE__ */ new Map();
  networks = /* @__PURE__ */ new Map();
  /** Names of the networks that services use but no list has: bridge and host. */
  otherNetworks = /* @__PURE__ */ new Map();
  /** Return the name of a network, or the start of its id while that is not known. */
  networkName = (id) => this.networks.get(id)?.name || this.otherNetworks.get(id) || id.slice(0, 12);
  happenings = [];
  cluster = null;
  /** The nodes' certificates by node id, as far as the daemon tells them. */
  certificates = /* @__PURE__ */ new Map();
  /** Who is signed in; null if the daemon knows no users. */
  user = null;
  /** What nodes and tasks use now, by id, and why a node does not tell. */
  usage = /* @__PURE__ */ new Map();
  usageErrors = /* @__PURE__ */ new Map();
  /** By the id of the node, and of the service. */
  drains = /* @__PURE__ */ new Map();
  schedules = /* @__PURE__ */ new Map();
  /** The stacks that have revisions, by name. */
  stacks = /* @__PURE__ */ new Map();
  /** The id of the node whose daemon answers, and what it warns of. */
  self = "";
  warnings = [];
  /** Why the daemon tells nothing new; empty while it does. */
  lost = "";
  /** When it last told something. */
  heard = 0;
  #revision = 0;
  #revisions = /* @__PURE__ */ new Map();
  #byNode = new Groups();
  #byService = new Groups();
  /** Return a number that changes when the node or one of its tasks changes. */
  revisionOf(node2) {
    return this.#revisions.get(node2) ?? 0;
  }
  /** Return the tasks of a node, or of no node for "", by service and slot. The same list until one changes. */
  tasksOn(node2) {
    return this.#byNode.get(node2);
  }
  /** Return the tasks of a service, the newest of each slot first. The same list until one changes. */
  tasksOf(service2) {
    return this.#byService.get(service2);
  }
  /** Return the schedule of a service, if it still has one and that was read. */
  scheduleOf(service2) {
    return service2.scheduled ? this.schedules.get(service2.id) : void 0;
  }
  putTask(task2) {
    const before2 = this.tasks.get(task2.id);
    if (before2 && before2.version > task2.version) return;
    if (before2 && before2.version === task2.version && before2.since === task2.since) return;
    this.#store(this.#judge(task2));
  }
  /** Return a task with the state that is shown. What runs on a node that is down is not known. */
  #judge(task2) {
    const told = task2.told ?? task2.state;
    const isLeft2 = this.nodes.get(task2.node)?.state === "down" && !hasEnded({ ...task2, state: told });
    const state2 = isLeft2 ? "unknown" : told;
    return state2 === task2.state ? task2 : { ...task2, state: state2, told };
  }
  #store(task2) {
    this.removeTask(task2.id);
    this.tasks.set(task2.id, task2);
    this.#byNode.add(task2.node, task2);
    this.#byService.add(task2.service, task2);
    this.#touch(task2.node);
  }
  removeTask(id) {
    const before2 = this.tasks.get(id);
    if (!before2) return;
    this.tasks.delete(id);
    this.#byNode.remove(before2.node, id);
    this.#byService.remove(before2.service, id);
    this.#touch(before2.node);
  }
  /** Take a list of tasks. Those in its scope that are not listed are gone. */
  listTasks(tasks2, inScope = () => true) {
    const listed2 = new Set(tasks2.map((task2) => task2.id));
    for (const task2 of [...this.tasks.values()]) {
      if (inScope(task2) && !listed2.has(task2.id)) this.removeTask(task2.id);
    }
    for (const task2 of tasks2) this.putTask(task2);
  }
  listNodes(nodes2, asked2) {
    for (const id of replace(this.nodes, nodes2, asked2)) {
      this.#touch(id);
      for (const task2 of this.tasksOn(id)) {
        const judged = this.#judge(task2);
        if (judged !== task2) this.#store(judged);
      }
    }
  }
  listServices(services2, asked2) {
    replace(this.services, services2, asked2);
  }
  listNetworks(networks, asked2) {
    replace(this.networks, networks, asked2);
  }
  happened(happening) {
    this.happenings.push(happening);
    if (this.happenings.length > HAPPENINGS_MAX) this.happenings.shift();
  }
  #touch(node2) {
    this.#revision += 1;
    this.#revisions.set(node2, this.#revision);
  }
};
var order = (a, b) => a < b ? -1 : a > b ? 1 : 0;
var Groups = class {
  #groups = /* @__PURE__ */ new Map();
  #sorted = /* @__PURE__ */ new Map();
  add(key, task2) {
    const group = this.#groups.get(key) ?? /* @__PURE__ */ new Map();
    this.#groups.set(key, group.set(task2.id, task2));
    this.#sorted.delete(key);
  }
  remove(key, id) {
    this.#groups.get(key)?.delete(id);
    this.#sorted.delete(key);
  }
  get(key) {
    const found = this.#sorted.get(key);
    if (found) return found;
    const sorted = [...this.#groups.get(key)?.values() ?? []].sort(
      (a, b) => order(a.service, b.service) || a.slot - b.slot || b.created - a.created
    );
    this.#sorted.set(key, sorted);
    return sorted;
  }
};
function replace(kept2, listed2, asked2) {
  const changed2 = [];
  const found = new Set(listed2.map((item) => item.id));
  for (const id of asked2 ?? [...kept2.keys()]) {
    if (!found.has(id) && kept2.delete(id)) changed2.push(id);
  }
  for (const item of listed2) {
    const before2 = kept2.get(item.id);
    if (before2?.version !== void 0 && before2.version > (item.version ?? 0)) continue;
    if (before2 && same(before2, item)) continue;
    kept2.set(item.id, item);
    changed2.push(item.id);
  }
  return changed2;
}
function same(before2, after) {
  if (before2.version === void 0 || before2.version !== after.version) return false;
  const [one2, other] = [before2, after];
  return one2.leader === other.leader && one2.reachability === other.reachability;
}
var sortKey = remembered(
  ({ name }) => name.toLowerCase().replace(/\d+/g, (digits) => digits.padStart(20, "0"))
);
function byName(found) {
  return [...found.values()].sort((a, b) => order(sortKey(a), sortKey(b)) || order(a.id, b.id));
}

// src/reasons.ts
var reasons_exports = {};
__export(reasons_exports, {
  advice: () => advice,
  failure: () => failure,
  grouped: () => grouped,
  mixedText: () => mixedText,
  ofTask: () => ofTask,
  pauseCause: () => pauseCause,
  reason: () => reason,
  sentence: () => sentence,
  troubles: () => troubles
});

// src/words.ts
var words_exports = {};
__export(words_exports, {
  ago: () => ago,
  bytes: () => bytes,
  clock: () => clock,
  count: () => count,
  cpus: () => cpus,
  day: () => day,
  harmless: () => harmless,
  image: () => image,
  list: () => list,
  plainLine: () => plainLine,
  span: () => span
});
var HIDDEN = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff]/g;
var COLOURS = /\u001b\[[0-9;:]*[A-Za-z]/g;
function harmless(text2) {
  return text2.replace(HIDDEN, (character) => {
    const code = character.charCodeAt(0);
    if (code < 32) return String.fromCharCode(9216 + code);
    return `<U+${code.toString(16).toUpperCase().padStart(4, "0")}>`;
  });
}
function plainLine(text2) {
  return text2.replace(COLOURS, "").replace(/\r$/, "");
}
function count(number3, one2, many = `${one2}s`) {
  return `${number3} ${number3 === 1 ? one2 : many}`;
}
function list(names2, most = 3) {
  const first = names2.slice(0, most);
  const rest = names2.length - first.length;
  if (rest > 0) return `${first.join(", ")} and ${rest} more`;
  const last3 = first.pop() ?? "";
  return first.length > 0 ? `${first.join(", ")} and ${last3}` : last3;
}
var STEPS = [
  [365 * 86400, "year"],
  [30 * 86400, "month"],
  [86400, "day"],
  [3600, "hour"],
  [60, "minute"]
];
function span(milliseconds) {
  const seconds = Math.max(0, Math.round(milliseconds / 1e3));
  for (const [size, unit] of STEPS) {
    if (seconds >= 2 * size || size >= 86400 && seconds >= size) {
      return count(Math.floor(seconds / size), unit);
    }
  }
  return count(seconds, "second");
}
function ago(then, now) {
  if (then <= 0) return "";
  return now - then < 2e3 ? "just now" : `${span(now - then)} ago`;
}
var two = (number3) => String(number3).padStart(2, "0");
function clock(then, now) {
  const date = new Date(then);
  const time3 = `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}`;
  return new Date(now).toDateString() === date.toDateString() ? time3 : `${day(then)} ${time3}`;
}
function day(then) {
  const date = new Date(then);
  return `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())}`;
}
var short = (number3) => number3 >= 100 ? String(Math.round(number3)) : String(Math.round(number3 * 10) / 10);
function bytes(number3) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let at = 0;
  let size = number3;
  while (size >= 1024 && at < units.length - 1) {
    size /= 1024;
    at += 1;
  }
  return `${short(size)} ${units[at]}`;
}
function cpus(nanos) {
  return short(nanos / 1e9);
}
function image(name) {
  return name.replace(/@sha256:[0-9a-f]+$/, "");
}

// src/reasons.ts
var PATIENCE = 1e4;
var RECENT = 10 * 6e4;
var EXITS = {
  125: "the engine could not start the container",
  126: "its command cannot be executed",
  127: "its command was not found in the image",
  134: "it aborted itself (SIGABRT)",
  137: "it was killed (SIGKILL), often because it used too much memory",
  139: "it crashed (SIGSEGV)",
  143: "it was asked to end (SIGTERM)"
};
function troubles(swarm, now) {
  const found = [];
  for (const service2 of byName(swarm.services)) {
    const own = swarm.tasksOf(service2.id);
    const tasks2 = service2.scheduled ? own.filter((task2) => task2.iteration === service2.iteration) : own;
    if (tasks2.length > 0 && tasks2.every(isRunning)) continue;
    const all = slots(tasks2);
    const cases = [...all.flatMap((slot) => examine(slot, service2, now)), ...givenUp(all, service2)];
    if (cases.length > 0) found.push({ service: service2, cases, summary: summary(cases) });
    else if (isMissing(service2, tasks2, now)) {
      const text2 = "No tasks were made for it yet. Is there a leader?";
      found.push({ service: service2, cases: [], summary: text2 });
    }
  }
  return found;
}
var isRunning = (task2) => task2.state === "running" && task2.desired === "running";
function isMissing(service2, tasks2, now) {
  const { wanted } = progress(service2, tasks2);
  return !service2.scheduled && tasks2.length === 0 && wanted > 0 && now - service2.updated > PATIENCE;
}
function slots(tasks2) {
  const newest = [...tasks2].sort((a, b) => b.created - a.created);
  return [...Map.groupBy(newest, (task2) => task2.slot > 0 ? String(task2.slot) : task2.node).values()];
}
function givenUp(all, service2) {
  const current = all.filter(([last3]) => last3?.iteration === service2.iteration);
  const idle = current.filter((slot) => !slot.some(isWanted));
  const needed = service2.mode.startsWith("global") ? 1 : service2.replicas;
  const lacking = Math.max(0, needed - (current.length - idle.length));
  const cases = idle.flatMap((slot) => {
    const [task2] = slot;
    if (!task2 || !isBroken(task2)) return [];
    const text2 = `${failure(task2)} It is not started again.`;
    return [{ task: task2, failed: task2, failures: slot.filter(isBroken).length, reason: text2 }];
  });
  return cases.slice(0, lacking);
}
function examine(newest, service2, now) {
  const task2 = newest.find((candidate) => isWanted(candidate) && !hasEnded(candidate)) ?? newest.find(isWanted);
  if (!task2 || task2.state === "complete") return [];
  const changed2 = service2.updated;
  const hasFailed = (candidate) => isBroken(candidate) || candidate.state === "complete" && !service2.mode.endsWith("job") && candidate.since > changed2;
  const failures = newest.filter((candidate) => hasFailed(candidate) && now - candidate.since < RECENT);
  const failed = newest.find(hasFailed) ?? null;
  if (task2.state === "running") {
    const isUnmended = failures.some((failure2) => failure2.image === task2.image && failure2.since > changed2);
    if (!isUnmended || now - task2.since > RECENT / 10) return [];
  }
  if (!isBroken(task2) && failures.length === 0 && now - task2.created < PATIENCE) return [];
  return [{ task: task2, failed, failures: failures.length, reason: reason(task2, failed, now) }];
}
function reason(task2, failed, now) {
  if (isBroken(task2)) return failure(task2);
  if (failed && task2.state !== "pending") {
    const again = task2.desired === "ready" ? " It is started again after a pause." : "";
    return failure(failed) + again;
  }
  const waited = now - task2.since >= 6e4 ? ` for ${span(now - task2.since)}` : "";
  switch (task2.state) {
    case "new":
      return task2.error ? sentence(task2.error) : "It waits for its addresses.";
    case "pending":
    case "allocated":
      return task2.error ? sentence(task2.error) : "It waits for a node.";
    case "assigned":
    case "accepted":
      return `Its node has not started it${waited}.`;
    case "preparing":
      return task2.error ? sentence(task2.error) : `Its node pulls the image ${image(task2.image)}${waited}.`;
    case "running":
      return "It runs.";
    case "unknown":
      return "Its node is down.";
    default:
      return `Its node starts it${waited}.`;
  }
}
function failure(task2) {
  if (task2.state === "orphaned") return "Its node was away too long.";
  if (task2.error.includes(": out of memory")) return "It was killed because it ran out of memory.";
  const [, output] = task2.error.split("unhealthy container");
  if (output !== void 0) return sentence(`Its health check failed${output}`);
  const known3 = EXITS[task2.exit];
  if (task2.exit !== 0) return `It ended with exit code ${task2.exit}${known3 ? `: ${known3}` : ""}.`;
  return task2.error ? sentence(task2.error) : "It ended, although it should run.";
}
var ofTask = (why) => why.replace(/^Its /, "A task's ").replace(/^It /, "A task ");
function pauseCause(service2, tasks2) {
  const message2 = service2.update?.message ?? "";
  const broken = tasks2.filter(isBroken);
  const cause = broken.find(({ id }) => message2.includes(id)) ?? broken.find((task2) => task2.image === service2.image);
  return cause ? ofTask(failure(cause)) : sentence(message2);
}
function sentence(text2) {
  const trimmed = text2.trim();
  const end = /[.!?)]$/.test(trimmed) ? "" : ".";
  return trimmed.charAt(0).toUpperCase() + trimmed.slice(1) + end;
}
function grouped(cases) {
  const groups = [...Map.groupBy(cases, (slot) => slot.reason)].map(([text2, own]) => ({ reason: text2, cases: own }));
  return groups.sort((a, b) => b.cases.length - a.cases.length);
}
function summary(cases) {
  const [first, ...rest] = grouped(cases);
  if (!first) return "";
  return rest.length > 0 ? `${first.reason} (${count(rest.length, "other reason")})` : first.reason;
}
var ADVICE = [
  [/swarmctl volume release/, "The task stays with its data. swarmctl volume ls shows the copies on all nodes."],
  [
    /no such image|manifest|pull access/i,
    "Check the image's name. If its registry asks for a login, update the service with --with-registry-auth."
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
  [/addresses/, "Its network may have no address left."]
];
function advice(why) {
  return ADVICE.find(([pattern]) => pattern.test(why))?.[1] ?? "";
}
function mixedText({ name, services: services2, rollbackTo }) {
  const groups = [...Map.groupBy(services2.keys(), (service2) => services2.get(service2) ?? 0)].filter(([revision]) => revision > 0);
  const sides = groups.sort(([a], [b]) => b - a).map(([revision, names2]) => `${list(names2)} on ${revision}`);
  const way = rollbackTo ? `Deploy it again, or roll it back to revision ${rollbackTo}.` : "Deploy it again.";
  return `The services of the stack ${name} are on different revisions: ${sides.join("; ")}. ${way}`;
}

// src/settings.ts
var settings_exports = {};
__export(settings_exports, {
  setting: () => setting,
  stackAddress: () => stackAddress,
  stackOf: () => stackOf,
  stackSettings: () => stackSettings,
  taskSettings: () => taskSettings
});

// src/objects.ts
var objects_exports = {};
__export(objects_exports, {
  cluster: () => cluster,
  drain: () => drain,
  items: () => items,
  network: () => network,
  node: () => node,
  number: () => number,
  port: () => port,
  row: () => row,
  schedule: () => schedule,
  service: () => service,
  stack: () => stack,
  strings: () => strings,
  sub: () => sub,
  task: () => task,
  text: () => text,
  time: () => time2,
  usage: () => usage,
  user: () => user
});
var sub = (value, name) => {
  const found = value?.[name];
  return typeof found === "object" && found !== null ? found : {};
};
var text = (value, name) => {
  const found = value[name];
  return typeof found === "string" ? found : "";
};
var number = (value, name) => {
  const found = value[name];
  return typeof found === "number" ? found : 0;
};
var items = (value, name) => {
  const found = value[name];
  return Array.isArray(found) ? found : [];
};
var strings = (value, name) => items(value, name).map(String);
function time2(value, name) {
  const found = text(value, name);
  return found === "" || found.startsWith("0001-") ? 0 : Date.parse(found) || 0;
}
var version = (value) => number(sub(value, "Version"), "Index");
function node(json) {
  const spec = sub(json, "Spec");
  const description = sub(json, "Description");
  const status = sub(json, "Status");
  const manager2 = sub(json, "ManagerStatus");
  const platform = sub(description, "Platform");
  const resources3 = sub(description, "Resources");
  const tls = sub(description, "TLSInfo");
  const engine = sub(description, "Engine");
  const id = text(json, "ID");
  return {
    id,
    version: version(json),
    name: text(description, "Hostname") || id.slice(0, 12),
    manager: text(spec, "Role") === "manager",
    leader: manager2["Leader"] === true,
    reachability: text(manager2, "Reachability"),
    availability: text(spec, "Availability") || "active",
    draining: text(spec, "Availability") === "pause" && "swarmd.drain" in sub(spec, "Labels"),
    state: text(status, "State") || "unknown",
    message: text(status, "Message"),
    address: text(status, "Addr"),
    managerAddress: text(manager2, "Addr"),
    cpus: number(resources3, "NanoCPUs"),
    memory: number(resources3, "MemoryBytes"),
    platform: [text(platform, "OS"), text(platform, "Architecture")].filter(Boolean).join(" "),
    engine: text(engine, "EngineVersion"),
    swarmd: text(sub(engine, "Labels"), "swarmd.version"),
    overlay: items(engine, "Plugins").some((plugin) => text(plugin, "Name") === "overlay"),
    labels: sub(spec, "Labels"),
    root: text(tls, "TrustRoot"),
    issuer: text(tls, "CertIssuerPublicKey") + text(tls, "CertIssuerSubject"),
    created: time2(json, "CreatedAt"),
    spec
  };
}
function service(json) {
  const spec = sub(json, "Spec");
  const template = sub(spec, "TaskTemplate");
  const endpoint = sub(json, "Endpoint");
  const networks = [...items(template, "Networks"), ...items(spec, "Networks")];
  return {
    id: text(json, "ID"),
    version: version(json),
    name: text(spec, "Name"),
    ...mode(sub(spec, "Mode")),
    scheduled: "Schedule" in json,
    iteration: number(sub(sub(json, "JobStatus"), "JobIteration"), "Index"),
    image: text(sub(template, "ContainerSpec"), "Image"),
    ports: items(endpoint, "Ports").map(port),
    networks: networks.map((item) => text(item, "Target")),
    addresses: items(endpoint, "VirtualIPs").map((ip) => [text(ip, "NetworkID"), text(ip, "Addr")]),
    created: time2(json, "CreatedAt"),
    updated: time2(json, "UpdatedAt"),
    update: update(sub(json, "UpdateStatus")),
    spec,
    previous: json["PreviousSpec"] ? sub(json, "PreviousSpec") : null
  };
}
function mode(json) {
  if (json["Global"]) return { mode: "global", replicas: 0 };
  if (json["GlobalJob"]) return { mode: "global-job", replicas: 0 };
  const job = sub(json, "ReplicatedJob");
  if (json["ReplicatedJob"]) {
    return { mode: "replicated-job", replicas: number(job, "TotalCompletions") };
  }
  return { mode: "replicated", replicas: number(sub(json, "Replicated"), "Replicas") };
}
function port(json) {
  const published = number(json, "PublishedPort");
  const target = `${number(json, "TargetPort")}/${text(json, "Protocol") || "tcp"}`;
  const where = text(json, "PublishMode") === "host" ? " (only on the task's node)" : "";
  return (published ? `${published} \u2192 ${target}` : target) + where;
}
function update(json) {
  const state2 = text(json, "State");
  if (state2 === "") return null;
  const started = time2(json, "StartedAt");
  return { state: state2, started, completed: time2(json, "CompletedAt"), message: text(json, "Message") };
}
function task(json) {
  const spec = sub(json, "Spec");
  const status = sub(json, "Status");
  const reserved = sub(sub(spec, "Resources"), "Reservations");
  return {
    id: text(json, "ID"),
    version: version(json),
    service: text(json, "ServiceID"),
    node: text(json, "NodeID"),
    slot: number(json, "Slot"),
    iteration: number(sub(json, "JobIteration"), "Index"),
    state: text(status, "State"),
    desired: text(json, "DesiredState"),
    since: time2(status, "Timestamp"),
    created: time2(json, "CreatedAt"),
    error: text(status, "Err"),
    exit: number(sub(status, "ContainerStatus"), "ExitCode"),
    image: text(sub(spec, "ContainerSpec"), "Image"),
    cpus: number(reserved, "NanoCPUs"),
    memory: number(reserved, "MemoryBytes"),
    addresses: items(json, "NetworksAttachments").flatMap(attached)
  };
}
function row(values) {
  return {
    id: values[0],
    version: values[1],
    service: values[2],
    node: values[3],
    slot: values[4],
    iteration: values[5],
    state: values[6],
    desired: values[7],
    since: values[8],
    created: values[9],
    error: values[10],
    exit: values[11],
    image: values[12],
    cpus: values[13],
    memory: values[14],
    addresses: values[15]
  };
}
function attached(json) {
  const network2 = text(sub(json, "Network"), "ID");
  const found = json["Addresses"];
  return Array.isArray(found) ? found.map((address) => [network2, String(address)]) : [];
}
function network(json) {
  return {
    id: text(json, "Id"),
    name: text(json, "Name"),
    driver: text(json, "Driver"),
    ingress: json["Ingress"] === true,
    internal: json["Internal"] === true,
    attachable: json["Attachable"] === true,
    encrypted: "encrypted" in sub(json, "Options"),
    subnets: items(sub(json, "IPAM"), "Config").map((part) => {
      return { subnet: text(part, "Subnet"), gateway: text(part, "Gateway") };
    }),
    created: time2(json, "Created")
  };
}
function cluster(json) {
  const spec = sub(json, "Spec");
  const tls = sub(json, "TLSInfo");
  return {
    id: text(json, "ID"),
    version: version(json),
    created: time2(json, "CreatedAt"),
    root: text(tls, "TrustRoot"),
    issuer: text(tls, "CertIssuerPublicKey") + text(tls, "CertIssuerSubject"),
    rotating: json["RootRotationInProgress"] === true,
    certificateLife: number(sub(spec, "CAConfig"), "NodeCertExpiry") / 1e6,
    locked: sub(spec, "EncryptionConfig")["AutoLockManagers"] === true
  };
}
function user(json) {
  return { name: text(json, "Name"), role: text(json, "Role"), stacks: strings(json, "Stacks") };
}
function usage(json) {
  return { cpus: number(json, "NanoCPUs"), memory: number(json, "MemoryBytes") };
}
function drain(json, before2) {
  const [node2, left] = [text(json, "NodeID"), number(json, "Left")];
  return {
    node: node2,
    deadline: time2(json, "Deadline"),
    timedOut: json["TimedOut"] === true,
    left,
    most: Math.max(left, before2.get(node2)?.most ?? 0),
    moving: number(json, "Moving"),
    tasks: items(json, "Tasks").map((task2) => ({
      id: text(task2, "ID"),
      name: text(task2, "Name"),
      service: text(task2, "ServiceID"),
      state: text(task2, "State"),
      reason: text(task2, "Reason")
    }))
  };
}
function stack(json) {
  const services2 = sub(json, "Services");
  return {
    name: text(json, "Name"),
    revision: number(json, "Revision"),
    outcome: text(json, "Outcome"),
    services: new Map(Object.keys(services2).map((name) => [name, number(services2, name)])),
    isMixed: json["Mixed"] === true && json["Locked"] !== true,
    rollbackTo: number(json, "RollbackTo")
  };
}
function schedule(json) {
  return {
    service: text(json, "ServiceID"),
    expression: text(json, "Expression"),
    zone: text(json, "TimeZone"),
    overlap: text(json, "Overlap"),
    next: time2(json, "NextRun"),
    error: text(json, "Error"),
    skipped: time2(sub(json, "LastSkipped"), "At"),
    skipReason: text(sub(json, "LastSkipped"), "Reason"),
    runs: items(json, "Runs").map((run) => ({
      iteration: number(run, "Iteration"),
      trigger: text(run, "Trigger"),
      started: time2(run, "StartedAt"),
      ended: time2(run, "EndedAt"),
      result: text(run, "Result"),
      error: text(run, "Error")
    }))
  };
}

// src/settings.ts
var DURATIONS = /^(Delay|Interval|Monitor|StartInterval|StartPeriod|StopGracePeriod|Timeout|Window)$/;
var isObject = (value) => typeof value === "object" && value !== null;
function setting(name, value, network2) {
  if (Array.isArray(value)) {
    if (value.some(isObject)) return value.map((item) => entry(name, item, network2)).join(", ");
    if (name === "Test") return value[0] === "NONE" ? "turned off" : value.slice(1).join(" ");
    return value.join(name === "Args" || name === "Command" ? " " : ", ");
  }
  if (isObject(value)) {
    return Object.entries(value).map(([key, part]) => `${key} ${setting(key, part, network2)}`).join(" ");
  }
  if (typeof value !== "number") return String(value);
  if (DURATIONS.test(name)) return duration(value);
  if (name.endsWith("Bytes") && value > 0) return bytes(value);
  return name === "NanoCPUs" ? String(value / 1e9) : String(value);
}
function duration(nanos) {
  const seconds = nanos / 1e9;
  return seconds >= 120 && seconds % 60 === 0 ? `${seconds / 60} min` : `${seconds} s`;
}
function entry(name, item, network2) {
  switch (name) {
    case "Secrets":
    case "Configs":
      return file(text(item, "SecretName") || text(item, "ConfigName"), sub(item, "File"));
    case "Networks": {
      const aliases = items(item, "Aliases").join(", ");
      return network2(text(item, "Target")) + (aliases && ` (as ${aliases})`);
    }
    case "Mounts": {
      const { Source, Target, Type, ReadOnly, ...options2 } = item;
      const words2 = [Type, ReadOnly && "read-only", ...Object.values(options2).map((option) => setting("", option, network2))];
      return `${Source ? `${Source} at ` : ""}${Target} (${words2.filter(Boolean).join(", ")})`;
    }
    case "Ports":
      return port(item);
    default:
      return setting("", item, network2);
  }
}
function file(name, target) {
  const [path, mode2] = [text(target, "Name"), number(target, "Mode")];
  const owner = `${text(target, "UID") || 0}:${text(target, "GID") || 0}`;
  const notes = [owner !== "0:0" && `owner ${owner}`, mode2 !== 0 && mode2 !== 292 && `mode 0${mode2.toString(8)}`].filter(Boolean);
  return `${name}${path && path !== name ? ` as ${path}` : ""}${notes.length > 0 ? ` (${notes.join(", ")})` : ""}`;
}
var GOALS = { healthy: "is healthy", completed: "has completed" };
var PRIVILEGES = ["devices", "gpus", "ipc", "pid", "privileged", "security-opt"];
function stackOf(spec) {
  return text(sub(spec, "Labels"), "com.docker.stack.namespace");
}
var stackAddress = (name) => `#/services/stack/${encodeURIComponent(name)}`;
function stackSettings(spec, network2) {
  const template = sub(spec, "TaskTemplate");
  const labels = sub(sub(template, "ContainerSpec"), "Labels");
  const awaited = text(sub(spec, "Labels"), "swarmd.depends-on").split(",").filter(Boolean);
  const conditions = awaited.map((dependency) => dependency.split(":")).map(([name, goal]) => `${name} ${GOALS[goal ?? ""] ?? "has started"}`);
  const networks = items(items(template, "Networks").length > 0 ? template : spec, "Networks");
  return [
    ["Stack", stackOf(spec)],
    ["Networks", setting("Networks", networks, network2)],
    ["Starts when", conditions.join(" and ")],
    ["Privileges", PRIVILEGES.filter((name) => text(labels, `swarmd.${name}`)).join(", ")]
  ];
}
function taskSettings(spec, network2) {
  const template = sub(spec, "TaskTemplate");
  const container = sub(template, "ContainerSpec");
  const list2 = (from, name) => setting(name, items(from, name), network2);
  const check = sub(container, "Healthcheck");
  const every = number(check, "Interval") ? `every ${duration(number(check, "Interval"))}` : "";
  const variables = items(container, "Env").map((variable) => String(variable).split("=")[0]);
  return [
    ["Secrets", list2(container, "Secrets")],
    ["Configs", list2(container, "Configs")],
    ["Mounts", list2(container, "Mounts")],
    ["Variables", variables.join(", ")],
    ["Health check", [list2(check, "Test"), every].filter(Boolean).join(", ")],
    ["Limits", resources(sub(sub(template, "Resources"), "Limits"))],
    ["Reserved", resources(sub(sub(template, "Resources"), "Reservations"))],
    ["Constraints", list2(sub(template, "Placement"), "Constraints")]
  ];
}
function resources(json) {
  const [nanos, memory] = [number(json, "NanoCPUs"), number(json, "MemoryBytes")];
  return [nanos && `${nanos / 1e9} CPU`, memory && `${bytes(memory)} of memory`].filter(Boolean).join(", ");
}

// src/attention.ts
var ROOT_WARNING = 90 * 864e5;
function notices(swarm, now, ours) {
  const found = [
    ...swarm.lost ? [{ level: "bad", text: sentence(swarm.lost) }] : [],
    ...aboutManagers(swarm),
    ...aboutNodes(swarm, ours),
    ...aboutDrains(swarm),
    ...aboutStacks(swarm),
    ...aboutServices(swarm, now),
    ...aboutNodeCertificates(swarm, now),
    ...aboutCertificates(swarm, now),
    ...swarm.warnings.filter((text2) => !text2.includes("two-manager")).map((text2) => ({ level: "warn", text: text2.replace(/^WARNING: /, "") }))
  ];
  const levels = ["bad", "warn", "note"];
  return found.sort((a, b) => levels.indexOf(a.level) - levels.indexOf(b.level));
}
function aboutManagers(swarm) {
  const { managers, reachable, spare, leader } = quorum(swarm.nodes.values());
  const away = [...swarm.nodes.values()].filter((node2) => node2.reachability === "unreachable");
  if (managers > 0 && spare < 0) {
    const text2 = `Only ${reachable} of ${managers} managers answer: nothing can be changed until more are back.`;
    return [{ level: "bad", text: text2 }];
  }
  if (managers > 0 && !leader) return [{ level: "bad", text: "The managers have no leader." }];
  const found = [];
  if (away.length > 0) {
    const verb = away.length === 1 ? "does" : "do";
    const rest = spare === 0 ? "No other may be lost." : `${count(spare, "other")} may be lost.`;
    const text2 = `${count(away.length, "manager")} ${verb} not answer: ${names(away)}. ${rest}`;
    found.push({ level: spare === 0 ? "bad" : "warn", text: text2, href: `#/topology/${away[0]?.id}` });
  } else if (managers === 1 && swarm.nodes.size > 1) {
    const text2 = "There is one manager. Without it nothing can be changed; three can lose one.";
    found.push({ level: "note", text: text2, href: "#/join" });
  } else if (managers === 2) {
    const text2 = "Nothing can be changed without both of the two managers; three can lose one.";
    found.push({ level: "warn", text: text2, href: "#/join" });
  } else if (managers > 1 && managers % 2 === 0) {
    const text2 = `${managers} managers can lose no more than ${managers - 1} can.`;
    found.push({ level: "note", text: text2 });
  }
  return found;
}
var names = (nodes2) => list(nodes2.map((node2) => node2.name));
function aboutNodes(swarm, ours) {
  const nodes2 = byName(swarm.nodes);
  const found = [];
  const down = nodes2.filter((node2) => node2.state === "down" && node2.reachability !== "unreachable");
  const [first] = down;
  if (first) {
    const verb = down.length === 1 ? "is" : "are";
    const way = `If ${down.length === 1 ? "it" : first.name} will not return: ${removal(swarm, first, ours)}`;
    const text2 = `${count(down.length, "node")} ${verb} down: ${names(down)}. ${way}`;
    const place = down.length === 1 ? `/${first.id}` : "";
    found.push({ level: "warn", text: text2, href: `#/topology${place}` });
  }
  if (nodes2.length > 0 && swarm.services.size > 0 && !nodes2.some(isOpen)) {
    const text2 = "No node takes new tasks: all are down, paused, drained or without a container engine.";
    found.push({ level: "bad", text: text2, href: "#/join" });
  }
  return found;
}
function aboutDrains(swarm) {
  return [...swarm.drains.values()].map(({ node: node2, left, moving, timedOut, tasks: tasks2 }) => {
    const blocked = tasks2.filter((task2) => task2.state === "blocked");
    const [first] = blocked;
    const text2 = [
      `${swarm.nodes.get(node2)?.name ?? node2} is being drained: ${count(left, "task")} left, ${moving} moving.`,
      first && `${list(blocked.map(({ name }) => name))} cannot move. ${sentence(first.reason)}`,
      timedOut && "Its time limit has passed."
    ];
    return { level: first || timedOut ? "warn" : "note", text: text2.filter(Boolean).join(" "), href: `#/topology/${node2}` };
  });
}
function aboutStacks(swarm) {
  const mixed = [...swarm.stacks.values()].filter((stack2) => stack2.isMixed);
  return mixed.map((stack2) => ({ level: "warn", text: mixedText(stack2), href: stackAddress(stack2.name) }));
}
function aboutSchedule(name, { error, runs }) {
  if (error) return `${name} does not run. ${sentence(error)}`;
  const last3 = runs.find((run) => run.result === "complete" || run.result === "failed");
  return last3?.result === "failed" ? `The last run of ${name} failed. ${last3.error && sentence(last3.error)}`.trim() : "";
}
function aboutServices(swarm, now) {
  const found = [];
  const troubled = new Map(troubles(swarm, now).map((trouble) => [trouble.service.id, trouble]));
  for (const service2 of byName(swarm.services)) {
    const state2 = service2.update?.state ?? "";
    const trouble = troubled.get(service2.id);
    const tasks2 = swarm.tasksOf(service2.id);
    const { running: running2, wanted } = progress(service2, tasks2);
    const schedule2 = swarm.scheduleOf(service2);
    const failure2 = schedule2 && aboutSchedule(service2.name, schedule2);
    if (failure2) {
      found.push({ level: "warn", text: failure2, href: `#/services/${service2.id}` });
    } else if (state2 === "paused" || state2 === "rollback_paused") {
      const what = state2 === "paused" ? "update" : "rollback";
      const text2 = `The ${what} of ${service2.name} is paused. ${pauseCause(service2, tasks2)}`;
      found.push({ level: "bad", text: text2, href: `#/services/${service2.id}` });
    } else if (trouble) {
      const verb = service2.mode.endsWith("job") ? "has completed" : "runs";
      const text2 = `${service2.name} ${verb} ${running2} of ${wanted} tasks. ${ofTask(trouble.summary)}`;
      const level = running2 === 0 && wanted > 0 ? "bad" : "warn";
      found.push({ level, text: text2, href: `#/why/${service2.id}` });
    } else if (state2 === "rollback_completed") {
      const text2 = `${service2.name} was rolled back to its previous version.`;
      found.push({ level: "note", text: text2, href: `#/services/${service2.id}` });
    }
  }
  return found;
}
function aboutNodeCertificates(swarm, now) {
  const late = byName(swarm.nodes).filter((node2) => {
    const own = swarm.certificates.get(node2.id);
    return node2.state === "ready" && own !== void 0 && own.end - now < (own.end - own.start) / 10;
  });
  const [first] = late;
  if (!first) return [];
  const rest = span(Math.min(...late.map((node2) => swarm.certificates.get(node2.id)?.end ?? now)) - now);
  const text2 = late.length === 1 ? `The certificate of ${first.name} was not renewed. It expires in ${rest}.` : `The certificates of ${names(late)} were not renewed. The first expires in ${rest}.`;
  return [{ level: "warn", text: text2, href: `#/topology/${first.id}` }];
}
function aboutCertificates(swarm, now) {
  const { cluster: cluster2 } = swarm;
  if (!cluster2) return [];
  if (cluster2.rotating) {
    const nodes2 = [...swarm.nodes.values()];
    const done = nodes2.filter((node2) => node2.issuer === cluster2.issuer).length;
    const text3 = `The root certificate is being replaced: ${done} of ${nodes2.length} nodes have a new certificate.`;
    return [{ level: "note", text: text3 }];
  }
  const end = validity(cluster2.root)?.end ?? 0;
  if (end === 0 || end - now > ROOT_WARNING) return [];
  const text2 = end < now ? "The root certificate has expired: no node can connect." : `The root certificate expires in ${span(end - now)}. Replace it with: swarmctl ca --rotate`;
  return [{ level: end < now ? "bad" : "warn", text: text2 }];
}
function taskCounts(swarm) {
  const sum = { running: 0, wanted: 0 };
  for (const service2 of swarm.services.values()) {
    const tasks2 = swarm.tasksOf(service2.id);
    const own = progress(service2, tasks2);
    const isJob = service2.mode.endsWith("job");
    sum.running += isJob ? tasks2.filter((task2) => task2.state === "running").length : own.running;
    if (service2.scheduled) sum.wanted += tasks2.filter((task2) => isWanted(task2) && !hasEnded(task2)).length;
    else sum.wanted += isJob ? own.wanted - own.running : own.wanted;
  }
  return sum;
}

// src/dom.ts
var dom_exports = {};
__export(dom_exports, {
  h: () => h,
  patch: () => patch
});
var shown = /* @__PURE__ */ new WeakMap();
function h(tag, props, ...children) {
  const own = props ?? {};
  if (!tag.includes(".")) return { tag, props: own, children: flat(children) };
  const [name = "div", ...classes] = tag.split(".");
  const all = own["class"] ? [...classes, own["class"]] : classes;
  return { tag: name, props: { ...own, class: all.join(" ") }, children: flat(children) };
}
function flat(children, into = []) {
  for (const child of children) {
    if (child === null || child === void 0 || child === false || child === "") continue;
    if (Array.isArray(child)) flat(child, into);
    else if (typeof child === "number") into.push(String(child));
    else into.push(child);
  }
  return into;
}
function patch(parent, ...children) {
  const focused = document.activeElement;
  const after = flat(children);
  patchChildren(parent, shown.get(parent) ?? [], after);
  shown.set(parent, after);
  if (focused instanceof HTMLElement && focused !== document.activeElement && focused.isConnected) {
    focused.focus({ preventScroll: true });
  }
}
function keyOf(item) {
  return typeof item === "string" ? void 0 : item.props.key;
}
function sameKind(before2, after) {
  if (typeof before2 === "string" || typeof after === "string") return typeof before2 === typeof after;
  return before2.tag === after.tag && before2.props.key === after.props.key;
}
function patchChildren(parent, before2, after) {
  const isAlike = before2.length === after.length && before2.every((was, at) => sameKind(was, after[at]));
  if (!isAlike || after.length === 0) return rearrange(parent, before2, after);
  for (let at = 0, node2 = parent.firstChild; node2 && at < after.length; at += 1, node2 = node2.nextSibling) {
    if (before2[at] !== after[at]) change(node2, before2[at], after[at]);
  }
}
function rearrange(parent, before2, after) {
  const nodes2 = Array.from(parent.childNodes);
  const from = matches(before2, after);
  const kept2 = new Set(from);
  nodes2.forEach((node2, at) => {
    if (!kept2.has(at)) node2.remove();
  });
  let place = parent.firstChild;
  after.forEach((item, at) => {
    const old = from[at] ?? -1;
    const node2 = nodes2[old];
    const was = before2[old];
    if (node2 === void 0 || was === void 0) {
      parent.insertBefore(create(item), place);
      return;
    }
    if (was !== item) change(node2, was, item);
    if (node2 === place) place = node2.nextSibling;
    else parent.insertBefore(node2, place);
  });
}
function matches(before2, after) {
  const keyed = /* @__PURE__ */ new Map();
  const free = [];
  before2.forEach((item, at) => {
    const key = keyOf(item);
    if (key === void 0) free.push(at);
    else keyed.set(key, at);
  });
  let next = 0;
  return after.map((item) => {
    const key = keyOf(item);
    const at = key === void 0 ? free[next] : keyed.get(key);
    const old = at === void 0 ? void 0 : before2[at];
    if (at === void 0 || old === void 0 || !sameKind(old, item)) return -1;
    if (key === void 0) next += 1;
    else keyed.delete(key);
    return at;
  });
}
function create(item) {
  if (typeof item === "string") return document.createTextNode(harmless(item));
  const element2 = document.createElement(item.tag);
  for (const name in item.props) set(element2, name, void 0, item.props[name]);
  for (const child of item.children) element2.append(typeof child === "string" ? harmless(child) : create(child));
  return element2;
}
function change(node2, before2, after) {
  if (typeof after === "string" || typeof before2 === "string") {
    if (before2 !== after) node2.data = harmless(String(after));
    return;
  }
  const element2 = node2;
  for (const name of Object.keys(before2.props)) {
    if (!(name in after.props)) set(element2, name, before2.props[name], void 0);
  }
  for (const [name, value] of Object.entries(after.props)) {
    set(element2, name, before2.props[name], value);
  }
  patchChildren(element2, before2.children, after.children);
}
function set(element2, name, before2, after) {
  if (name === "key") return;
  if (name === "value" || name === "checked") {
    const input = element2;
    if (before2 !== after) Object.assign(input, { [name]: after });
  } else if (before2 === after) {
    return;
  } else if (name === "style") {
    const rules = after ?? {};
    for (const rule of Object.keys(before2 ?? {})) {
      if (!(rule in rules)) element2.style.removeProperty(rule);
    }
    for (const [rule, value] of Object.entries(rules)) element2.style.setProperty(rule, value);
  } else if (name.startsWith("on")) {
    Object.assign(element2, { [name]: after ?? null });
  } else if (after === null || after === void 0 || after === false) {
    element2.removeAttribute(name);
  } else {
    element2.setAttribute(name, after === true ? "" : harmless(String(after)));
  }
}

// src/parts.ts
var parts_exports = {};
__export(parts_exports, {
  changeList: () => changeList,
  empty: () => empty,
  facts: () => facts,
  link: () => link,
  meter: () => meter,
  nodeState: () => nodeState,
  state: () => state,
  table: () => table,
  taskName: () => taskName,
  taskPlace: () => taskPlace,
  taskTone: () => taskTone
});
function state(tone, text2) {
  return h("span.state", { class: tone }, text2);
}
function meter(label, part, whole, text2) {
  const share = whole > 0 ? Math.min(1, part / whole) : 0;
  const full = whole > 0 && part / whole > 0.9 ? "full" : "";
  return h(
    "div.meter",
    { class: full },
    h("span.label", null, label),
    h("span.number", null, text2),
    h("span.bar", { "aria-hidden": "true" }, h("span", { style: { width: `${share * 100}%` } }))
  );
}
function changeList(changes2, isForced2) {
  if (changes2.length === 0) return h("p.quiet", null, isForced2 ? "No setting differs, but tasks are replaced." : "No setting differs.");
  return h("ul.changes", null, changes2.map(changed));
}
function changed({ setting: setting2, before: before2, after }) {
  const none = h("span.quiet", null, "not set");
  return h(
    "li",
    { key: setting2 },
    h("span.quiet", null, setting2),
    before2 ? h("del", null, before2) : none,
    after ? h("ins", null, after) : none
  );
}
var ROWS_MAX = 1e3;
function table(caption, columns2, rows, keyOf2) {
  const head = columns2.map(({ title, class: kind }) => {
    return h("th", { scope: "col", class: kind }, title || h("span.unseen", null, "Actions"));
  });
  const body = rows.slice(0, ROWS_MAX).map((row2) => {
    const cells = columns2.map(({ cell, class: kind }, at) => {
      return h(at === 0 ? "th" : "td", { scope: at === 0 ? "row" : null, class: kind }, cell(row2));
    });
    return h("tr", { key: keyOf2(row2) }, cells);
  });
  return h(
    "div.scroll",
    { tabindex: 0, role: "group", "aria-label": caption },
    h("table", null, h("caption.unseen", null, caption), h("thead", null, h("tr", null, head)), h("tbody", null, body)),
    rows.length > ROWS_MAX && h("p.quiet", null, `The first ${ROWS_MAX} of ${rows.length} are shown.`)
  );
}
function facts(...pairs) {
  const shown2 = pairs.filter(([, value]) => value !== "" && value !== null && value !== void 0);
  return h("dl.facts", null, shown2.map(([name, value]) => h("div", { key: name }, h("dt", null, name), h("dd", null, value))));
}
function link(href, ...text2) {
  return h("a", { href }, h("bdi", null, text2));
}
function empty(title, ...text2) {
  return h("div.empty", null, h("p", null, h("strong", null, title)), text2.length > 0 && h("p", null, text2));
}
function nodeState(node2) {
  if (node2.state !== "ready") {
    return state(node2.state === "down" ? "bad" : "warn", node2.state);
  }
  if (node2.draining) return state("busy", "draining");
  if (node2.availability === "drain") return state("idle", "drained");
  if (node2.availability === "pause") return state("idle", "paused");
  return lacksEngine(node2) ? state("idle", "no engine") : state("good", "ready");
}
function taskTone(task2) {
  if (task2.state === "running" || task2.state === "complete") return "good";
  if (["failed", "rejected", "orphaned"].includes(task2.state)) return "bad";
  if (task2.state === "pending" || task2.state === "new") return "warn";
  return ["shutdown", "remove", "unknown"].includes(task2.state) ? "idle" : "busy";
}
var hasSlot = (task2, service2) => task2.slot > 0 || service2?.mode === "replicated-job";
function taskPlace(task2, service2, node2) {
  return hasSlot(task2, service2) ? String(task2.slot) : node2?.name ?? "no node";
}
function taskName(task2, service2, node2) {
  const own = service2?.name ?? "(removed service)";
  return `${own}${hasSlot(task2, service2) ? "." : " on "}${taskPlace(task2, service2, node2)}`;
}

// src/rights.ts
var isAdmin = ({ swarm }) => !swarm.user || swarm.user.role === "admin";
var mayAdminister = (app) => app.api.session.changes && isAdmin(app);
var mayChange = (app, service2) => mayChangeStack(app, stackOf(service2.spec));
function mayChangeStack(app, stack2) {
  const { user: user2 } = app.swarm;
  const isOwn = user2?.role === "deployer" && user2.stacks.includes(stack2);
  return app.api.session.changes && (isAdmin(app) || isOwn);
}
function roleText({ role: role2, stacks }) {
  return role2 === "deployer" && stacks.length > 0 ? `deployer of ${list(stacks)}` : role2;
}

// src/audit.ts
var SHOWN_MAX = 200;
var KEPT_MAX = 5e3;
var PAUSE = 3e3;
var filter = "";
var source = "";
var log = [];
var cursor = "";
var problem = "";
var refusal = "";
var reading = false;
var nextReading = 0;
function show(app) {
  const all = entries(app.swarm);
  const found = matching(all, filter, source);
  const columns2 = [
    { title: "Time", cell: (entry2) => h("time", { datetime: new Date(entry2.time).toISOString() }, clock(entry2.time, app.now)) },
    { title: "What", cell: (entry2) => entry2.result ? state("bad", `${entry2.action} ${entry2.result}`) : entry2.action },
    { title: "Details", class: "text", cell: (entry2) => entry2.detail },
    { title: "From", class: "wide", cell: (entry2) => entry2.source === "audit" ? "audit log" : "events" }
  ];
  const shown2 = found.slice(0, SHOWN_MAX);
  const number3 = found.length > shown2.length ? `The newest ${shown2.length} of ${found.length}` : `${found.length} of ${all.length}`;
  return [
    h("h1", null, "Audit and events"),
    search(app),
    (problem || refusal) && h("p.problem", null, problem || refusal),
    !app.feed.ours && h("p.quiet", null, "Docker Engine keeps no audit log, so these are its events."),
    !isAdmin(app) && h("p.quiet", null, "Only admins read the audit log, so these are the events. Each service shows who changed it."),
    h("p.quiet", { role: "status" }, `${number3} shown.`),
    shown2.length > 0 ? table("Audit and events", columns2, shown2, (entry2) => entry2.key) : empty(all.length > 0 ? "Nothing matches" : "Nothing happened since yesterday", all.length > 0 && "Remove a word from the filter.")
  ];
}
function search(app) {
  const typed = (event) => {
    filter = event.target.value;
    app.refresh();
  };
  const chosen = (event) => {
    source = event.target.value;
    app.refresh();
  };
  const sources = [["", "Everything"], ["audit", "Audit log"], ["event", "Events"]];
  return h(
    "div.fields",
    { role: "search" },
    h(
      "label",
      null,
      h("span", null, "Filter"),
      h("input", { type: "search", name: "filter", value: filter, oninput: typed, placeholder: "node join refused", autocomplete: "off" })
    ),
    h(
      "label",
      null,
      h("span", null, "Show"),
      h("select", { name: "source", onchange: chosen }, sources.map(([value, words2]) => h("option", { value, selected: value === source }, words2)))
    )
  );
}
function matching(all, asked2, from) {
  const words2 = asked2.toLowerCase().split(/\s+/).filter(Boolean);
  return all.filter((entry2) => {
    const line = `${entry2.action} ${entry2.result} ${entry2.detail}`.toLowerCase();
    return (from === "" || from === entry2.source) && words2.every((word) => line.includes(word));
  });
}
function entries(swarm) {
  const events = swarm.happenings.map((event) => ({
    key: `event ${event.time} ${event.id} ${event.action}`,
    time: event.time,
    source: "event",
    action: `${event.kind} ${event.action}`,
    result: "",
    detail: [event.name || event.id.slice(0, 12), event.detail].filter(Boolean).join(", ")
  }));
  return [...log.map((entry2) => audited(entry2, swarm)), ...events].sort((a, b) => b.time - a.time);
}
function audited(entry2, swarm) {
  const named = (id) => swarm.nodes.get(id)?.name ?? id;
  const by = text(entry2, "User") || named(text(entry2, "By"));
  const address = text(entry2, "Address");
  const node2 = text(entry2, "Node");
  const result = text(entry2, "Result");
  const object = text(entry2, "ObjectName") || node2 && named(node2);
  return {
    key: `audit ${text(entry2, "ID")}`,
    time: time2(entry2, "Time"),
    source: "audit",
    action: text(entry2, "Action"),
    result: result === "ok" ? "" : result,
    detail: [object, text(entry2, "Detail"), by && `by ${by}`, address && `from ${address}`].filter(Boolean).join(", ")
  };
}
async function read2(app) {
  reading = true;
  try {
    const answer = await app.api.get("/swarmd/audit", cursor ? { after: cursor } : { verify: "true" });
    cursor = text(answer, "Cursor");
    const known3 = new Map(log.map((entry2) => [text(entry2, "ID"), entry2]));
    for (const entry2 of items(answer, "Entries")) {
      if (!known3.has(text(entry2, "ID")) || text(entry2, "User")) known3.set(text(entry2, "ID"), entry2);
    }
    log = [...known3.values()].slice(-KEPT_MAX);
    const problems = answer["Problems"];
    const changed2 = Array.isArray(problems) && problems.length > 0;
    if (changed2) problem = `The audit log was changed: ${problems.join(", ")}`;
    const warnings2 = answer["Warnings"];
    refusal = Array.isArray(warnings2) ? warnings2.join("; ") : "";
  } catch (error) {
    refusal = error instanceof Error ? error.message : String(error);
  }
  reading = false;
  nextReading = Date.now() + PAUSE;
  app.refresh();
  window.setTimeout(() => app.refresh(), PAUSE);
}
function follow(app) {
  if (app.feed.ours && isAdmin(app) && !reading && app.now >= nextReading) void read2(app);
}
var AUDIT = { title: "Audit and events", show, follow };

// src/poll.ts
var RETRY_MILLISECONDS = 15e3;
var Poll = class {
  /** `take` gets each response, or null after an error, and returns the milliseconds until the next read. */
  constructor(take) {
    this.take = take;
  }
  take;
  #subject = "";
  #due = 0;
  #isReading = false;
  #timer = 0;
  /** Read if it is time, and at once if `subject` is a new one. Call it after each `show`. */
  follow(app, subject, read6) {
    if (!app.feed.ours || app.feed.line !== "live" || document.hidden || this.#isReading) return;
    if (subject === this.#subject && performance.now() < this.#due) return;
    this.#subject = subject;
    this.#isReading = true;
    void read6().catch(() => null).then((response) => {
      const wanted = this.take(app, response);
      const pause = response ? wanted : RETRY_MILLISECONDS;
      this.#isReading = false;
      this.#due = performance.now() + pause - 1;
      window.clearTimeout(this.#timer);
      this.#timer = window.setTimeout(() => app.refresh(), pause);
      app.refresh();
    });
  }
};

// src/usage.ts
var PAUSE_MILLISECONDS = 5e3;
var TASK_MILLISECONDS = 5;
var STALE_MILLISECONDS = 6e4;
var RESOURCES = [
  { name: "cpus", title: "CPUs", words: (nanos) => nanos < 1e9 ? String(Math.round(nanos / 1e7) / 100) : cpus(nanos) },
  { name: "memory", title: "Memory", words: bytes }
];
var readAt = 0;
var poll = new Poll(({ swarm }, response) => {
  const [nodes2, tasks2] = [items(response ?? {}, "Nodes"), items(response ?? {}, "Tasks")];
  const entry2 = (json) => [text(json, "ID"), usage(json)];
  const silent = nodes2.filter((node2) => text(node2, "Error"));
  swarm.usage = new Map([...nodes2.filter((node2) => !text(node2, "Error")), ...tasks2].map(entry2));
  swarm.usageErrors = new Map(silent.map((node2) => [text(node2, "ID"), text(node2, "Error")]));
  readAt = Date.now();
  return PAUSE_MILLISECONDS + TASK_MILLISECONDS * tasks2.length;
});
function followUsage(app, service2 = "") {
  if (app.swarm.usage.size > 0 && app.now - readAt > STALE_MILLISECONDS + TASK_MILLISECONDS * app.swarm.usage.size) {
    app.swarm.usage = /* @__PURE__ */ new Map();
    app.refresh();
  }
  poll.follow(app, service2 || "all", () => app.api.get("/swarmd/stats", service2 ? { service: service2 } : {}));
}
function totalUsage(swarm, objects) {
  const found = objects.flatMap(({ id }) => swarm.usage.get(id) ?? []);
  if (found.length === 0) return void 0;
  return found.reduce((sum, usage2) => ({ cpus: sum.cpus + usage2.cpus, memory: sum.memory + usage2.memory }));
}
function usageMeters(capacity2, used) {
  return RESOURCES.map(({ name, title, words: words2 }) => {
    const [whole, reserved] = [capacity2[name], capacity2[`${name}Reserved`]];
    const size = name === "cpus" ? count(Number(words2(whole)), "CPU") : words2(whole);
    return h(
      "div.usage",
      { key: name },
      name === "memory" && h("span.unseen", null, title),
      meter(size, used?.[name] ?? 0, whole, used ? `${words2(used[name])} used` : "use unknown"),
      meter("", reserved, whole, `${words2(reserved)} reserved`)
    );
  });
}
function usageColumns(swarm, rows, reservedBy) {
  if (!rows.some(({ id }) => swarm.usage.has(id))) return [];
  return RESOURCES.map(({ name, title, words: words2 }) => ({
    title: `${title} used`,
    class: "number short wide",
    cell: (row2) => {
      const [used, reserved] = [swarm.usage.get(row2.id), reservedBy(row2)[name]];
      return [
        used ? words2(used[name]) : h("span", { title: swarm.usageErrors.get(row2.id) }, "\u2013"),
        reserved > 0 && h("span.quiet", null, ` (${words2(reserved)} reserved)`)
      ];
    }
  }));
}
function usageText(swarm, tasks2) {
  const running2 = tasks2.filter((task2) => task2.state === "running");
  const known3 = running2.filter(({ id }) => swarm.usage.has(id));
  const used = totalUsage(swarm, known3);
  if (!used) return "";
  const [processors, memory] = RESOURCES.map(({ name, words: words2 }) => {
    const reserved = known3.reduce((sum, task2) => sum + task2[name], 0);
    return `${words2(used[name])} ${name === "cpus" ? "CPUs" : "of memory"} (${reserved ? words2(reserved) : "none"} reserved)`;
  });
  const part = known3.length < running2.length ? `The ${known3.length} of ${running2.length} tasks that report it` : "Its tasks";
  return `${part} use ${processors} and ${memory}.`;
}

// src/cluster.ts
var MINUTE = 6e4;
var readAt2 = 0;
function show2(app) {
  const found = notices(app.swarm, app.now, app.feed.ours);
  return [
    h("h1", null, "Cluster"),
    figures(app),
    h("section", { "aria-labelledby": "attention" }, attention(found)),
    h("section", { "aria-labelledby": "nodes" }, h("h2", { id: "nodes" }, "Nodes"), nodes(app)),
    h("section", { "aria-labelledby": "security" }, certificates(app))
  ];
}
function figures(app) {
  const { swarm } = app;
  const { managers, spare } = quorum(swarm.nodes.values());
  const all = [...swarm.nodes.values()];
  const tasks2 = taskCounts(swarm);
  const open = all.filter(isOpen).length;
  const lose = spare < 0 ? "no majority" : spare === 0 ? "none may be lost" : `${spare} may be lost`;
  return h(
    "div.figures",
    null,
    figure("Managers", String(managers), lose),
    figure("Nodes", String(all.length), count(open, "takes tasks", "take tasks")),
    figure("Services", String(swarm.services.size), count(swarm.networks.size, "network")),
    figure("Tasks running", `${tasks2.running}`, `of ${tasks2.wanted} wanted`),
    h("div.figure.room", null, resources2(app, all.filter(isOpen)))
  );
}
function resources2({ swarm }, open) {
  const reporting = open.filter(({ id }) => swarm.usage.has(id));
  const used = totalUsage(swarm, reporting);
  if (used && 2 * reporting.length >= open.length) {
    const part = reporting.length < open.length ? ` on the ${reporting.length} of ${open.length} nodes that report use` : "";
    return [h("h2", null, `Used and reserved${part}`), h("div.pair", null, usageMeters(totalCapacity(swarm, reporting), used))];
  }
  const { cpus: have, cpusReserved, memory, memoryReserved } = totalCapacity(swarm);
  return [
    h("h2", null, "Reserved"),
    meter("CPUs", cpusReserved, have, `${cpus(cpusReserved)} of ${cpus(have)}`),
    meter("Memory", memoryReserved, memory, `${bytes(memoryReserved)} of ${bytes(memory)}`)
  ];
}
function figure(title, number3, text2) {
  return h("div.figure", null, h("h2", null, title), h("p.big", null, number3), h("p", null, text2));
}
function attention(found) {
  const serious = found.filter((notice) => notice.level !== "note").length;
  const title = serious === 0 ? "Nothing needs attention" : `${count(serious, "thing needs", "things need")} attention`;
  const words2 = { bad: "Problem", warn: "Warning", note: "Note" };
  return [
    h("h2", { id: "attention" }, title),
    h(
      "ul.notices",
      null,
      found.map(
        ({ level, text: text2, href }) => h(
          "li",
          { class: level, key: text2 },
          h("span.state", { class: level === "note" ? "idle" : level }, words2[level]),
          h("span.text", null, text2),
          href && h("a", { href, "aria-label": `Details: ${text2}` }, "Details")
        )
      )
    )
  ];
}
var rank = (node2) => node2.leader ? 0 : node2.manager ? 1 : 2;
function nodes(app) {
  const { swarm } = app;
  const rows = byName(swarm.nodes).sort((a, b) => rank(a) - rank(b));
  const columns2 = [
    { title: "Name", cell: (node2) => link(`#/topology/${node2.id}`, node2.name) },
    { title: "State", cell: nodeState },
    { title: "Role", cell: role },
    {
      title: "Tasks",
      class: "number",
      cell: (node2) => swarm.tasksOn(node2.id).filter((task2) => !hasEnded(task2)).length
    },
    ...usageColumns(swarm, rows, (node2) => {
      const { cpusReserved, memoryReserved } = capacity(node2, swarm.tasksOn(node2.id));
      return { cpus: cpusReserved, memory: memoryReserved };
    }),
    { title: "CPUs", class: "number wide", cell: (node2) => node2.cpus ? cpus(node2.cpus) : "\u2013" },
    { title: "Memory", class: "number short wide", cell: (node2) => node2.memory ? bytes(node2.memory) : "\u2013" },
    { title: "Address", class: "wide", cell: (node2) => h("code", null, node2.address) },
    { title: "Engine", class: "wide", cell: (node2) => node2.engine || "\u2013" },
    { title: "swarmd", class: "wide", cell: (node2) => node2.swarmd || "\u2013" }
  ];
  return table("Nodes", columns2, rows, (node2) => node2.id);
}
function role(node2) {
  if (node2.leader) return h("strong", null, "leader");
  if (!node2.manager) return "worker";
  return node2.reachability === "unreachable" ? state("bad", "manager, unreachable") : "manager";
}
function certificates(app) {
  const { cluster: cluster2, nodes: all, certificates: known3 } = app.swarm;
  if (!cluster2) return null;
  const end = validity(cluster2.root)?.end ?? 0;
  const [first] = [...known3].filter(([id]) => all.has(id)).sort(([, a], [, b]) => a.end - b.end);
  const life = `valid for ${span(cluster2.certificateLife)}, renewed by the nodes in time`;
  const old = [...all.values()].filter((node2) => node2.issuer && node2.issuer !== cluster2.issuer);
  const issued = old.length > 0 ? `${count(old.length, "node")} with a certificate of an older root` : "";
  return [
    h("h2", { id: "security" }, "Certificates and keys"),
    facts(
      ["Root certificate", end && `valid until ${day(end)}, ${span(end - app.now)} from now`],
      ["Replacement of the root", cluster2.rotating ? state("busy", "in progress") : ""],
      ["Nodes' certificates", app.feed.ours ? life : `${life}; Docker Engine does not report when each expires`],
      ["First certificate to expire", first && `${day(first[1].end)}, of ${all.get(first[0])?.name}`],
      ["Older certificates", issued],
      ["Managers after a restart", cluster2.locked ? "need the unlock key" : "start without a key"],
      ["Swarm", h("code", null, cluster2.id)]
    )
  ];
}
async function read3(app) {
  readAt2 = app.now;
  const found = await app.api.get("/swarmd/certificates").catch(() => ({}));
  const known3 = /* @__PURE__ */ new Map();
  for (const [id, pem] of Object.entries(found)) {
    const own = validity(String(pem));
    if (own) known3.set(id, own);
  }
  app.swarm.certificates = known3;
  app.refresh();
}
function follow2(app) {
  followUsage(app);
  const pause = Math.max(MINUTE, Math.min(60 * MINUTE, (app.swarm.cluster?.certificateLife ?? 0) / 20));
  if (app.feed.ours && app.now - readAt2 > pause) void read3(app);
}
var CLUSTER = { title: "Cluster", show: show2, follow: follow2 };

// src/drains.ts
var PAUSE_MILLISECONDS2 = 1500;
var STATES = {
  waiting: ["idle", "waits its turn"],
  moving: ["busy", "moving"],
  blocked: ["warn", "blocked"],
  stopping: ["busy", "stopping"],
  last: ["idle", "goes last"]
};
var poll2 = new Poll(({ swarm }, response) => {
  const found = items(response ?? {}, "Drains").map((json) => drain(json, swarm.drains));
  swarm.drains = new Map(found.map((progress2) => [progress2.node, progress2]));
  return PAUSE_MILLISECONDS2;
});
function followDrains(app) {
  const { swarm } = app;
  const nodes2 = [...swarm.nodes.values()].filter(
    (node2) => node2.draining || node2.availability === "drain" && !swarm.tasksOn(node2.id).every(hasEnded)
  );
  if (nodes2.length > 0) {
    poll2.follow(app, nodes2.map(({ id }) => id).join(), () => app.api.get("/swarmd/drains"));
  } else if (swarm.drains.size > 0) {
    swarm.drains = /* @__PURE__ */ new Map();
    app.refresh();
  }
}
function drainMeter({ most, left }) {
  return h("div.progress", null, meter("Drain", most - left, most, `${count(left, "task")} left`));
}
function drainSection(app, found, name) {
  const { deadline, timedOut, tasks: tasks2 } = found;
  const columns2 = [
    { title: "Task", cell: (task2) => link(`#/services/${task2.service}`, task2.name) },
    { title: "Drain", cell: (task2) => state(...STATES[task2.state] ?? ["idle", task2.state]) }
  ];
  if (tasks2.some((task2) => task2.reason)) columns2.push({ title: "Why", class: "text", cell: (task2) => task2.reason });
  return h(
    "div.drain",
    { key: "drain" },
    drainMeter(found),
    timedOut ? h("p.problem", null, "Its time limit has passed.") : deadline > 0 && h("p.quiet", null, `Its time limit is in ${span(deadline - app.now)}.`),
    table(`Drain of ${name}`, columns2, tasks2, (task2) => task2.id)
  );
}

// src/history.ts
var history_exports = {};
__export(history_exports, {
  differences: () => differences,
  eventText: () => eventText,
  isForced: () => isForced,
  moments: () => moments
});
var MOMENTS_MAX = 20;
var UPDATES = {
  updating: "an update started",
  paused: "the update was paused",
  completed: "the update was completed",
  rollback_started: "a rollback started",
  rollback_paused: "the rollback was paused",
  rollback_completed: "the rollback was completed"
};
var UNNAMED = ["TaskTemplate", "ContainerSpec", "Mode", "Replicated"];
var isObject2 = (value) => typeof value === "object" && value !== null;
function differences(before2, after, network2 = (id) => id) {
  const found = [];
  const [old, current] = [leaves(before2, network2), leaves(after, network2)];
  for (const name of /* @__PURE__ */ new Set([...old.keys(), ...current.keys()])) {
    const [was, is] = [old.get(name) ?? "", current.get(name) ?? ""];
    if (was === is || name === "ForceUpdate") continue;
    const isSecret = name.startsWith("Env ");
    const shown2 = image(was) === image(is) ? digest : image;
    const [before3, after2] = isSecret ? [was && "a value", is && (was ? "another value" : "a value")] : [shown2(was), shown2(is)];
    found.push({ setting: name, before: before3, after: after2 });
  }
  return found;
}
function isForced(before2, after) {
  const count2 = (spec) => sub(spec, "TaskTemplate")["ForceUpdate"] ?? 0;
  return count2(before2) !== count2(after);
}
var digest = (name) => name.replace(/(@sha256:[0-9a-f]{8})[0-9a-f]+$/, "$1");
function leaves(value, network2, path = [], found = /* @__PURE__ */ new Map()) {
  for (const [name, part] of Object.entries(value)) {
    const own = UNNAMED.includes(name) ? path : [...path, name];
    if (name === "Env" && Array.isArray(part)) environment(part, found);
    else if (isObject2(part) && !Array.isArray(part)) leaves(part, network2, own, found);
    else if (name === "Replicas" || part !== null && part !== "" && part !== 0) {
      found.set(own.join(" ").replace("NanoCPUs", "CPUs").replace("MemoryBytes", "Memory"), setting(name, part, network2));
    }
  }
  return found;
}
function environment(variables, into) {
  for (const variable of variables) {
    const [name = "", ...value] = String(variable).split("=");
    into.set(`Env ${name}`, value.join("="));
  }
}
function eventText(attributes) {
  const all = new Map(attributes.map(([key, value]) => [key, String(value)]));
  const words2 = [...all].map(([key, value]) => {
    const name = key.replace(/\.new$/, "");
    if (key.endsWith(".old") && all.has(key.replace(/old$/, "new"))) return "";
    if (name === "updatestate") return UPDATES[value] ?? "";
    const old = name === key ? "" : all.get(`${name}.old`) ?? "";
    const shown2 = image(old) === image(value) ? digest : image;
    return `${name === "desiredrole" ? "role" : name} ${old && `${shown2(old)} \u2192 `}${shown2(value)}`;
  });
  return words2.filter(Boolean).join(", ");
}
function moments(service2, swarm) {
  const saysSomething = (event) => event.action !== "update" || event.detail !== "";
  const events = swarm.happenings.filter((event) => event.id === service2.id && saysSomething(event));
  const found = events.map((event, at) => {
    const text2 = event.action === "update" ? event.detail : `${event.action}d`;
    return { key: `${event.time} ${at}`, time: event.time, bad: text2.includes("was paused"), text: text2 };
  });
  for (const task2 of swarm.tasksOf(service2.id).filter(isBroken)) {
    const node2 = swarm.nodes.get(task2.node)?.name ?? "a removed node";
    const text2 = `${task2.slot ? `task ${task2.slot}` : "the task"} on ${node2}: ${failure(task2)}`;
    found.push({ key: task2.id, time: task2.since, bad: true, text: text2 });
  }
  return found.sort((a, b) => b.time - a.time).slice(0, MOMENTS_MAX);
}

// src/feed.ts
var SECOND = 1e3;
var GATHER = 50;
var ASKED_MAX = 40;
var SHARE = 100;
var TASK_COST = 0.05;
var OWED_MAX = 30 * SECOND;
var PAST_SECONDS = 24 * 3600;
var LOOKS = 6;
var GONE = "The page's server does not answer. Is it still running?";
var isUnknownPath = (error) => error instanceof Refused && [400, 404, 405, 501].includes(error.status);
var sleep = (duration2) => new Promise((done) => setTimeout(done, duration2));
var visible = () => new Promise((done) => {
  if (!document.hidden) done();
  else document.addEventListener("visibilitychange", () => done(), { once: true });
});
async function repeat(least, signal, read6) {
  for (let pause = least; ; ) {
    await sleep(pause);
    if (signal.aborted) return;
    const begun = performance.now();
    await read6();
    pause = Math.max(least, SHARE * (performance.now() - begun));
  }
}
var arrivals = new BroadcastChannel("arrivals");
async function hidden(signal) {
  const asked2 = new Promise((done) => {
    arrivals.addEventListener("message", () => document.hidden && done(), { signal });
  });
  const long = async () => {
    for (let looks = 0; looks < LOOKS && !signal.aborted; looks = document.hidden ? looks + 1 : 0) {
      await sleep(10 * SECOND);
    }
  };
  await Promise.race([asked2, long()]);
}
var Feed = class {
  constructor(api, swarm, changed2) {
    this.api = api;
    this.swarm = swarm;
    this.changed = changed2;
  }
  api;
  swarm;
  changed;
  line = "connecting";
  /** Whether the daemon is swarmd, which answers more than a Docker Engine. */
  ours = false;
  #dirty = { node: /* @__PURE__ */ new Set(), service: /* @__PURE__ */ new Set(), network: /* @__PURE__ */ new Set() };
  /** Nodes and services that were read after an event, and whose tasks were not read since. */
  #unread = /* @__PURE__ */ new Set();
  #reading = false;
  /** Ends the pause before the tasks of a Docker Engine are read. */
  #wake = () => {
  };
  /** Milliseconds by which the daemon's clock is at least ahead of the browser's. */
  #skew = 0;
  /** Follow the daemon until the session is over. Connects again after a loss or when shown again. */
  async run() {
    for (let pause = SECOND / 2; ; pause = Math.min(pause * 2, 15 * SECOND)) {
      const stop = new AbortController();
      let lost = true;
      try {
        await this.#follow(stop, () => pause = SECOND / 2);
        lost = false;
      } catch (error) {
        if (error instanceof SessionOver) throw error;
        this.swarm.lost = error instanceof Refused ? error.message : this.line === "live" ? "The connection was lost." : GONE;
      } finally {
        this.api.disconnect();
        stop.abort();
      }
      this.line = lost ? "lost" : "connecting";
      this.changed();
      await (lost ? sleep(pause) : visible());
    }
  }
  /** Follow the daemon until the page is hidden. Throws when a stream ends. */
  async #follow(stop, connected) {
    const { signal } = stop;
    arrivals.postMessage("");
    await this.api.connect();
    const begun = Date.now();
    const since = this.#unseenSince(begun);
    const changes2 = await this.#openChanges(since, signal);
    const query = { filters: { scope: ["swarm"] }, since };
    const stream = lines(changes2 ?? await this.api.open("/events", query, signal));
    this.ours = changes2 !== null;
    await this.#readAll(stream, signal);
    this.line = "live";
    this.swarm.lost = "";
    connected();
    this.changed();
    const readers = [this.#followStream(stream, begun + this.#skew), this.#readRarely(signal), this.#watch(signal)];
    if (!changes2) readers.push(this.#readTasks(signal), this.#readAllTasks(signal));
    const ended = Promise.race(readers).then(() => Promise.reject(new Error("a stream ended")));
    await Promise.race([ended, hidden(signal)]);
  }
  /** Return the time of the first event that the page has not seen, in seconds. */
  #unseenSince(now) {
    const last3 = this.swarm.happenings.at(-1)?.time;
    return (last3 === void 0 ? now / SECOND - PAST_SECONDS : (last3 + 1) / SECOND).toFixed(3);
  }
  /** Open the stream with the tasks, their changes and the events, or return null if there is none. */
  async #openChanges(events, signal) {
    try {
      return await this.api.open("/swarmd/tasks/changes", { events, list: "1" }, signal);
    } catch (error) {
      if (isUnknownPath(error)) return null;
      throw error;
    }
  }
  async #readAll(stream, signal) {
    const [tasks2, nodes2, services2, networks] = await Promise.all([
      this.ours ? listed(stream) : this.api.list("/tasks", {}, signal).then((all) => all.map(task)),
      this.api.list("/nodes", {}, signal),
      this.api.list("/services", {}, signal),
      this.api.list("/networks", { filters: { scope: ["swarm"] } }, signal),
      this.#readCluster(signal),
      this.#readUser(signal)
    ]);
    this.swarm.listNodes(nodes2.map(node));
    this.swarm.listServices(services2.map(service));
    this.swarm.listNetworks(networks.map(network));
    this.swarm.listTasks(tasks2);
  }
  async #readCluster(signal) {
    const info = await this.api.get("/info", {}, signal);
    this.#skew = time2(info, "SystemTime") - Date.now();
    const own = sub(info, "Swarm");
    const error = text(own, "Error");
    const warnings2 = strings(own, "Warnings");
    this.swarm.self = text(own, "NodeID");
    this.swarm.warnings = error ? [error, ...warnings2] : warnings2;
    const cluster2 = cluster(sub(own, "Cluster"));
    if (cluster2.id) this.swarm.cluster = cluster2;
  }
  async #readUser(signal) {
    try {
      this.swarm.user = this.ours ? user(await this.api.get("/swarmd/whoami", {}, signal)) : null;
    } catch (error) {
      if (!isUnknownPath(error)) throw error;
      this.swarm.user = null;
    }
  }
  async #followStream(stream, begun) {
    for await (const line of stream) {
      if ("Task" in line) this.#takeTask(line);
      else this.#takeEvent(line, begun);
      this.changed();
    }
  }
  /** Throw when the daemon hangs or its swarm has no leader. Streams are only silent then. */
  async #watch(signal) {
    while (!signal.aborted) {
      this.swarm.heard = Date.now();
      await sleep(5 * SECOND);
      await this.api.get(`/nodes/${this.swarm.self}`, {}, signal);
    }
  }
  #takeTask(change3) {
    const task2 = task(sub(change3, "Task"));
    if (change3["Action"] === "remove") this.swarm.removeTask(task2.id);
    else this.swarm.putTask(task2);
  }
  #takeEvent(event, begun) {
    const happening = read4(event);
    this.swarm.happened(happening);
    const dirty = this.#dirty[happening.kind];
    if (dirty === void 0 || happening.time < begun - SECOND) return;
    dirty.add(happening.id);
    void this.#readChanged();
  }
  /** Read the objects that events named. Events during a reading wait for the next one. */
  async #readChanged() {
    if (this.#reading) return;
    this.#reading = true;
    while (this.line === "live" && Object.values(this.#dirty).some((ids) => ids.size > 0)) {
      await sleep(GATHER);
      const { node: node2, service: service2, network: network2 } = this.#dirty;
      this.#dirty = { node: /* @__PURE__ */ new Set(), service: /* @__PURE__ */ new Set(), network: /* @__PURE__ */ new Set() };
      try {
        await Promise.all([
          this.#readObjects(
            "/nodes",
            node2,
            (found, ids) => this.swarm.listNodes(found.map(node), ids)
          ),
          this.#readObjects(
            "/services",
            service2,
            (found, ids) => this.swarm.listServices(found.map(service), ids)
          ),
          this.#readObjects(
            "/networks",
            network2,
            (found, ids) => this.swarm.listNetworks(found.map(network), ids)
          )
        ]);
        for (const id of [...node2, ...service2]) this.#unread.add(id);
        this.#wake();
        this.changed();
      } catch {
        for (const [kind, ids] of Object.entries({ node: node2, service: service2, network: network2 })) {
          for (const id of ids) this.#dirty[kind].add(id);
        }
        await sleep(SECOND);
      }
    }
    this.#reading = false;
  }
  async #readObjects(path, ids, take) {
    if (ids.size === 0) return;
    const scope = path === "/networks" ? { scope: ["swarm"] } : {};
    if (ids.size > ASKED_MAX) take(await this.api.list(path, { filters: scope }));
    else take(await this.api.list(path, { filters: { ...scope, id: [...ids] } }), ids);
  }
  /** Read again what has no event, as who leads. */
  async #readRarely(signal) {
    await repeat(15 * SECOND, signal, async () => {
      await this.#readCluster(signal);
      this.swarm.listNodes((await this.api.list("/nodes", {}, signal)).map(node));
      this.changed();
    });
  }
  /** Read all tasks of a Docker Engine, which does not tell that one ended. */
  async #readAllTasks(signal) {
    await sleep(SHARE * TASK_COST * this.swarm.tasks.size);
    await repeat(2 * SECOND, signal, async () => {
      this.swarm.listTasks((await this.api.list("/tasks", {}, signal)).map(task));
      this.changed();
    });
  }
  /** Read the tasks of services that are not at their desired state or had an event. */
  async #readTasks(signal) {
    let rested = -Infinity;
    for (let pause = SECOND; !signal.aborted; pause = Math.min(SECOND, pause * 2)) {
      if (this.#unread.size === 0) {
        await Promise.race([sleep(pause), new Promise((done) => this.#wake = done)]);
      }
      await sleep(Math.max(0, rested - OWED_MAX - performance.now()));
      if (signal.aborted) return;
      if (this.#unread.size > 0) pause = GATHER;
      const ids = this.#toRead();
      this.#unread.clear();
      if (ids.length === 0) continue;
      const begun = performance.now();
      const found = await this.api.list("/tasks", { filters: { service: ids } }, signal);
      rested = Math.max(rested, begun) + SHARE * (performance.now() - begun);
      const asked2 = new Set(ids);
      this.swarm.listTasks(found.map(task), (task2) => asked2.has(task2.service));
      this.changed();
    }
  }
  #toRead() {
    const { services: services2 } = this.swarm;
    const ids = new Set([...this.#unread].filter((id) => services2.has(id)));
    for (const node2 of this.#unread) {
      for (const task2 of this.swarm.tasksOn(node2)) ids.add(task2.service);
    }
    for (const service2 of services2.values()) {
      if (!isSettled(service2, this.swarm.tasksOf(service2.id))) ids.add(service2.id);
    }
    return [...ids].filter((id) => services2.has(id));
  }
};
async function listed(stream) {
  const tasks2 = [];
  for (; ; ) {
    const { done, value } = await stream.next();
    if (done) throw new Refused(503, "The connection was lost.");
    const rows = items(value, "Rows");
    if (rows.length === 0) return tasks2;
    tasks2.push(...rows.map(row));
  }
}
function read4(event) {
  const actor = sub(event, "Actor");
  const attributes = Object.entries(sub(actor, "Attributes"));
  const nanos = Number(event["timeNano"]);
  const name = attributes.find(([key]) => key === "name")?.[1];
  return {
    time: nanos / 1e6,
    kind: text(event, "Type"),
    action: text(event, "Action"),
    id: text(actor, "ID"),
    name: String(name ?? ""),
    detail: eventText(attributes.filter(([key]) => key !== "name"))
  };
}

// src/join.ts
var join_exports = {};
__export(join_exports, {
  JOIN: () => JOIN,
  joinLine: () => joinLine
});
var SECOND2 = 1e9;
var TIMES = [
  [600, "10 minutes"],
  [3600, "1 hour"],
  [86400, "1 day"],
  [7 * 86400, "7 days"]
];
var form = { role: "worker", seconds: "3600", uses: "1", networks: "", labels: "", description: "" };
var made = null;
var problem2 = "";
var copied = "";
var before = null;
var tokens = [];
var readAt3 = -1;
var permanentTokens = {};
var permanentVersion = -1;
function show3(app) {
  const { changes: changes2 } = app.api.session;
  if (!isAdmin(app)) return [h("h1", null, "Join a node"), empty("Only admins can add nodes", "Ask an admin for the join command.")];
  return [
    h("h1", null, "Join a node"),
    h("p", null, "A machine with Docker or swarmd becomes a node when you run one command on it."),
    !changes2 ? readOnly(app) : app.feed.ours ? limited(app) : permanent(app),
    arrivals2(app),
    app.feed.ours && openTokens(app),
    app.feed.ours && hasPermanent() && h("details", { key: "permanent" }, h("summary", null, "Permanent tokens"), permanent(app))
  ];
}
function readOnly(app) {
  const start2 = location.protocol === "https:" ? "swarmd --ui-allow-changes" : "swarmctl ui --allow-changes";
  const own = app.feed.ours ? "swarmctl token create" : "docker swarm join-token worker";
  return empty(
    "This page may only read",
    "Run this on a manager to get the command: ",
    h("code", null, own),
    ". Or start the page with ",
    h("code", null, start2),
    "."
  );
}
function manager(app) {
  const nodes2 = [...app.swarm.nodes.values()];
  const own = app.swarm.nodes.get(app.swarm.self);
  return own?.managerAddress || nodes2.find((node2) => node2.leader)?.managerAddress || "MANAGER:2377";
}
function joinLine(program, token, address) {
  const safe = /^SWMTKN-[0-9a-z-]+$/.test(token) && /^[\w.:[\]-]+$/.test(address);
  return safe ? `${program} --token ${token} ${address}` : "";
}
function command(app, program, token) {
  const line = joinLine(program, token, manager(app));
  if (!line) return h("p.problem", { key: program }, "The daemon gave an address or a token that cannot be used.");
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(line);
      copied = line;
      app.tell("The command was copied.");
    } catch {
      app.tell("The browser refuses to copy it. Select the command instead.");
    }
    app.refresh();
  };
  return h(
    "div.command",
    { key: program },
    h("code", { "data-command": program }, line),
    h("button", { type: "button", onclick: copy }, copied === line ? "Copied" : "Copy")
  );
}
var hasPermanent = () => text(permanentTokens, "Worker").startsWith("SWMTKN-");
function permanent(app) {
  const tokens2 = { worker: text(permanentTokens, "Worker"), manager: text(permanentTokens, "Manager") };
  const sections = Object.entries(tokens2).map(([role2, token]) => [
    h(
      "section",
      { key: role2, "aria-labelledby": role2 },
      h("h2", { id: role2 }, role2 === "worker" ? "As a worker, which runs tasks" : "As a manager, which also keeps the swarm's state"),
      token ? command(app, "docker swarm join", token) : h("p", null, "The daemon does not show its tokens."),
      h(
        "p.quiet",
        null,
        "This token never expires. Replace it if it may have leaked: ",
        h("code", null, `docker swarm join-token --rotate ${role2}`)
      )
    )
  ]);
  return [sections, !app.feed.ours && h("p.quiet", null, "Only swarmd managers can create tokens with limits.")];
}
function limited(app) {
  if (made) {
    const again = () => {
      made = null;
      app.refresh();
    };
    return h(
      "section",
      { key: "made", "aria-label": "Command" },
      h("p", null, `Run one of these ${made.where}. The token is not shown again.`),
      command(app, "docker swarm join", made.token),
      command(app, "swarmctl join", made.token),
      made.warnings.map((warning) => h("p.problem", null, warning)),
      h("button", { type: "button", onclick: again }, "Make another command")
    );
  }
  const submit = (event) => {
    event.preventDefault();
    void create2(app);
  };
  return h(
    "form.fields",
    { key: "form", onsubmit: submit },
    choice("role", "Role", [["worker", "Worker: runs tasks"], ["manager", "Manager: also keeps the swarm's state"]]),
    choice("seconds", "Valid for", TIMES.map(([seconds, words2]) => [String(seconds), words2])),
    field("uses", "Number of nodes", { type: "number", min: 1, max: 1e4, required: true }),
    h(
      "details",
      null,
      h("summary", null, "More limits"),
      field("networks", "Only from these networks", { placeholder: "10.0.0.0/8" }),
      field("labels", "Labels for the nodes", { placeholder: "zone=a disk=ssd" }),
      field("description", "What it is for", { placeholder: "rack 7" })
    ),
    problem2 && h("p.problem", { role: "alert" }, problem2),
    h("button.main", { type: "submit" }, "Make the command")
  );
}
function change2(name) {
  return (event) => {
    form[name] = event.target.value;
  };
}
function field(name, label, more) {
  const input = h("input", { name, value: form[name], oninput: change2(name), autocomplete: "off", ...more });
  return h("label", { key: name }, h("span", null, label), input);
}
function choice(name, label, values) {
  const options2 = values.map(([value, words2]) => {
    return h("option", { value, selected: value === form[name] }, words2);
  });
  return h("label", { key: name }, h("span", null, label), h("select", { name, onchange: change2(name) }, options2));
}
var words = (value) => value.split(/[\s,]+/).filter(Boolean);
async function create2(app) {
  const labels = words(form.labels).map((pair) => {
    const [name = "", ...value] = pair.split("=");
    return [name, value.join("=")];
  });
  const asked2 = {
    Role: form.role,
    TTL: Number(form.seconds) * SECOND2,
    Uses: Number(form.uses),
    Networks: words(form.networks),
    Labels: Object.fromEntries(labels),
    Description: form.description
  };
  problem2 = "";
  try {
    const answer = await app.api.post("/swarmd/tokens", asked2);
    const warnings2 = answer["Warnings"];
    before = new Set(app.swarm.nodes.keys());
    readAt3 = -1;
    const who = asked2.Uses === 1 ? `the new ${form.role}` : `up to ${asked2.Uses} new ${form.role}s`;
    made = {
      id: text(answer, "ID"),
      token: text(answer, "Token"),
      where: `on ${who} within ${span(asked2.TTL / 1e6)}`,
      warnings: Array.isArray(warnings2) ? warnings2.map(String) : []
    };
  } catch (error) {
    problem2 = error instanceof Error ? error.message : String(error);
  }
  app.refresh();
}
function arrivals2(app) {
  const found = [...app.swarm.nodes.values()].filter((node2) => before && !before.has(node2.id));
  const row2 = (node2) => h(
    "li",
    { key: node2.id, "data-joined": node2.id },
    link(`#/topology/${node2.id}`, node2.name),
    ` joined as ${node2.manager ? "manager" : "worker"} `,
    nodeState(node2)
  );
  return h(
    "section",
    { key: "arrivals", "aria-labelledby": "arrivals", "aria-live": "polite" },
    h("h2", { id: "arrivals" }, "New nodes"),
    found.length > 0 ? h("ul.arrivals", null, found.map(row2)) : h("p", null, "They appear here when they join.")
  );
}
function openTokens(app) {
  const open = tokens.filter((token) => text(token, "State") === "valid");
  if (open.length === 0) return null;
  const columns2 = [
    { title: "Token", cell: (token) => h("code", null, text(token, "ID").slice(0, 12)) },
    { title: "Role", cell: (token) => text(token, "Role") },
    { title: "Nodes", class: "number", cell: (token) => `${token["Used"]} of ${token["Uses"] || "any"}` },
    { title: "Expires", cell: (token) => expires(token, app.now) },
    { title: "For", class: "wide", cell: (token) => text(token, "Description") }
  ];
  if (app.api.session.changes) columns2.push({ title: "", cell: (token) => revoke(app, token) });
  return h(
    "section",
    { key: "tokens", "aria-labelledby": "tokens" },
    h("h2", { id: "tokens" }, "Tokens that still admit nodes"),
    table("Tokens that still admit nodes", columns2, open, (token) => text(token, "ID"))
  );
}
function expires(token, now) {
  const end = time2(token, "ExpiresAt");
  return end === 0 ? "never" : `in ${span(end - now)}`;
}
function revoke(app, token) {
  const id = text(token, "ID");
  const remove = async () => {
    try {
      await app.api.delete(`/swarmd/tokens/${id}`);
      if (made?.id === id) made = null;
    } catch (error) {
      problem2 = error instanceof Error ? error.message : String(error);
    }
    readAt3 = -1;
    app.refresh();
  };
  return h("button", { type: "button", "aria-label": `Revoke ${id}`, onclick: remove }, "Revoke");
}
async function read5(app) {
  readAt3 = app.swarm.nodes.size;
  try {
    tokens = items(await app.api.get("/swarmd/tokens"), "Tokens");
    app.refresh();
  } catch {
    tokens = [];
  }
}
async function readPermanent(app, version2) {
  permanentVersion = version2;
  try {
    permanentTokens = sub(await app.api.get("/swarm"), "JoinTokens");
    app.refresh();
  } catch {
    permanentVersion = -1;
  }
}
function follow3(app) {
  before ??= new Set(app.swarm.nodes.keys());
  const version2 = app.swarm.cluster?.version ?? 0;
  if (mayAdminister(app) && app.feed.line === "live" && permanentVersion !== version2) void readPermanent(app, version2);
  if (app.feed.ours && isAdmin(app) && readAt3 !== app.swarm.nodes.size) void read5(app);
}
var JOIN = { title: "Join a node", show: show3, follow: follow3 };

// src/networks.ts
var networks_exports = {};
__export(networks_exports, {
  NETWORKS: () => NETWORKS,
  isIn: () => isIn,
  sizeOf: () => sizeOf
});
var ROWS_MAX2 = 200;
function show4(app) {
  const { swarm } = app;
  const networks = byName(swarm.networks);
  if (networks.length === 0) {
    return [
      h("h1", null, "Networks"),
      empty("There are no networks yet", "Make one with: ", h("code", null, "docker network create --driver overlay NAME"))
    ];
  }
  const uses = usesOf(swarm);
  const used = (network2) => uses.get(network2.id) ?? unused();
  const columns2 = [
    { title: "Name", cell: (network2) => link(`#/networks/${network2.id}`, network2.name) },
    { title: "Subnets", cell: (network2) => subnets(network2, used(network2)) },
    { title: "Services", class: "wide", cell: (network2) => services(used(network2)) },
    { title: "Tasks", class: "number", cell: (network2) => used(network2).tasks.size },
    { title: "Nodes", class: "number wide", cell: (network2) => members(swarm, used(network2)) },
    { title: "Options", class: "wide", cell: options }
  ];
  const picked = swarm.networks.get(app.path[0] ?? "");
  return [
    h("h1", null, "Networks"),
    picked && detail(app, picked, used(picked)),
    table("Networks", columns2, networks, (network2) => network2.id)
  ];
}
var members = (swarm, use) => [...use.nodes].filter((id) => swarm.nodes.get(id)?.overlay && swarm.nodes.get(id)?.state !== "down").length;
var unused = () => ({ tasks: /* @__PURE__ */ new Set(), services: [], addresses: [], nodes: /* @__PURE__ */ new Set() });
function usesOf(swarm) {
  const uses = new Map([...swarm.networks.keys()].map((id) => [id, unused()]));
  for (const service2 of byName(swarm.services)) {
    for (const [network2, address] of service2.addresses) uses.get(network2)?.addresses.push(address);
    const attached2 = /* @__PURE__ */ new Set([...service2.networks, ...service2.addresses.map(([network2]) => network2)]);
    for (const network2 of attached2) uses.get(network2)?.services.push(service2);
  }
  for (const task2 of swarm.tasks.values()) {
    if (hasEnded(task2) && !isLeft(task2)) continue;
    for (const [network2, address] of task2.addresses) {
      const use = uses.get(network2);
      use?.addresses.push(address);
      use?.tasks.add(task2);
      if (task2.node) use?.nodes.add(task2.node);
    }
  }
  for (const { id, ingress } of swarm.networks.values()) {
    if (ingress) for (const node2 of swarm.nodes.keys()) uses.get(id)?.nodes.add(node2);
  }
  return uses;
}
function subnets(network2, use) {
  if (network2.subnets.length === 0) return "given when a service uses it";
  return network2.subnets.map(({ subnet }, at) => {
    const size = sizeOf(subnet);
    const own = use.addresses.filter((address) => isIn(address, subnet)).length;
    const used = own + 1 + (at === 0 ? use.nodes.size : 0);
    if (size === 0) return h("div", { key: subnet }, h("code", null, subnet), ` ${count(used, "address", "addresses")}`);
    return meter(subnet, used, size, `${used} of ${size}`);
  });
}
function sizeOf(subnet) {
  const bits = Number(subnet.split("/")[1]);
  return subnet.includes(":") || !(bits <= 32) ? 0 : Math.max(1, 2 ** (32 - bits) - 2);
}
function isIn(address, subnet) {
  if (address.includes(":") || subnet.includes(":")) return address.includes(":") === subnet.includes(":");
  const size = 2 ** (32 - Number(subnet.split("/")[1]));
  return Math.floor(number2(address) / size) === Math.floor(number2(subnet) / size);
}
function number2(address) {
  const [bytes2 = ""] = address.split("/");
  return bytes2.split(".").reduce((sum, byte) => sum * 256 + Number(byte), 0);
}
function services({ services: found }) {
  const shown2 = found.slice(0, 5).map((service2) => h("li", { key: service2.id }, link(`#/services/${service2.id}`, service2.name)));
  const rest = found.length - shown2.length;
  return found.length > 0 ? h("ul.inline", null, shown2, rest > 0 && h("li", null, `and ${rest} more`)) : "none";
}
function options(network2) {
  const words2 = [
    network2.ingress && "published ports",
    network2.encrypted && "encrypted",
    network2.internal && "internal",
    network2.attachable && "attachable"
  ];
  return words2.filter(Boolean).join(", ");
}
function detail(app, network2, use) {
  const { services: known3, nodes: nodes2 } = app.swarm;
  const address = (task2) => task2.addresses.filter(([id]) => id === network2.id).map(([, text2]) => text2.split("/")[0]).join(", ");
  const tasks2 = [...use.tasks].sort((a, b) => number2(address(a)) - number2(address(b)));
  const rest = tasks2.length - ROWS_MAX2;
  const columns2 = [
    { title: "Address", cell: (task2) => h("code", null, address(task2)) },
    {
      title: "Task",
      cell: (task2) => task2.service ? taskName(task2, known3.get(task2.service), nodes2.get(task2.node)) : "container of docker run"
    },
    { title: "Node", cell: (task2) => nodes2.get(task2.node)?.name ?? "none yet" },
    { title: "State", class: "wide", cell: (task2) => state(taskTone(task2), task2.state) }
  ];
  return h(
    "section.detail",
    { key: "detail", "aria-labelledby": "picked" },
    h("h2", { id: "picked" }, "Network ", h("bdi", null, network2.name)),
    h("a.close", { href: "#/networks" }, "Close"),
    tasks2.length > 0 ? table(`Tasks in ${network2.name}`, columns2, tasks2.slice(0, ROWS_MAX2), (task2) => task2.id) : h("p", null, "No task uses it."),
    rest > 0 && h("p.quiet", null, `And ${count(rest, "other task")}.`)
  );
}
var NETWORKS = { title: "Networks", show: show4 };

// src/schedules.ts
var PAUSE_MILLISECONDS3 = 15e3;
var TONES = { running: "busy", complete: "good", failed: "bad" };
var TRIGGERS = { schedule: "the schedule", manual: "a request", update: "an update" };
var OVERLAPS = {
  skip: "the next one is skipped",
  replace: "the next one replaces it",
  allow: "the next one starts too"
};
var warnings = [];
var poll3 = new Poll(({ swarm }, response) => {
  const found = items(response ?? {}, "Schedules").map(schedule);
  swarm.schedules = new Map(found.map((job) => [job.service, job]));
  warnings = strings(response ?? {}, "Warnings");
  return found.some(({ runs }) => runs[0]?.result === "running") ? 2e3 : PAUSE_MILLISECONDS3;
});
function followSchedules(app) {
  const jobs = [...app.swarm.services.values()].filter((service2) => service2.scheduled);
  if (jobs.length === 0) return;
  poll3.follow(app, jobs.map(({ id, version: version2 }) => `${id} ${version2}`).join(), () => app.api.get("/swarmd/schedules"));
}
var runState = ({ result }) => state(TONES[result] ?? "idle", result);
function scheduleState({ runs: [last3], error }) {
  if (error) return state("bad", "invalid schedule");
  if (!last3) return state("idle", "no run yet");
  return state(TONES[last3.result] ?? "idle", last3.result === "running" ? "running" : `last run ${last3.result}`);
}
function nextRun({ next }, now) {
  if (next === 0) return "never";
  return next - now < 1e3 ? "now" : `in ${span(next - now)}`;
}
var when = ({ expression, zone }) => [h("code.short", null, expression), " ", h("span.quiet", null, zone)];
function runSigns({ runs }, now) {
  if (runs.length === 0) return "none yet";
  const oldestFirst = [...runs].reverse();
  const sign = (run) => h("span.state", { key: String(run.iteration), class: TONES[run.result] ?? "idle", title: `${clock(run.started, now)}: ${run.result}` });
  return h("span.short", { role: "img", "aria-label": oldestFirst.map(({ result }) => result).join(", ") }, oldestFirst.map(sign));
}
function scheduleList(app, services2) {
  const rows = services2.flatMap((service2) => {
    const own = app.swarm.scheduleOf(service2);
    return own ? [{ ...own, name: service2.name }] : [];
  });
  const columns2 = [
    { title: "Job", cell: (row2) => link(`#/services/${row2.service}`, row2.name) },
    { title: "Schedule", class: "wide", cell: when },
    { title: "Next run", cell: (row2) => nextRun(row2, app.now) },
    { title: "Last run", class: "wide", cell: (row2) => ago(row2.runs[0]?.started ?? 0, app.now) || "\u2013" },
    { title: "Runs", cell: (row2) => runSigns(row2, app.now) }
  ];
  return rows.length > 0 && h("section", { key: "schedules" }, h("h2", null, "Schedules"), table("Schedules", columns2, rows, (row2) => row2.service));
}
function scheduleSection(app, own) {
  const { now } = app;
  const columns2 = [
    { title: "Started", class: "short", cell: (run) => clock(run.started, now) },
    { title: "Result", cell: (run) => [runState(run), run.error && h("p.quiet.text", null, run.error)] },
    { title: "Took", class: "short", cell: (run) => span((run.ended || now) - run.started) },
    { title: "Started by", class: "wide", cell: (run) => TRIGGERS[run.trigger] ?? run.trigger }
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
      ["Last skipped", own.skipped ? `${clock(own.skipped, now)}: ${own.skipReason}` : ""]
    ),
    own.runs.length > 0 && table("Last runs", columns2, own.runs, (run) => String(run.iteration))
  );
}

// src/actions.ts
var actions_exports = {};
__export(actions_exports, {
  ask: () => ask2,
  doubt: () => doubt,
  fault: () => fault,
  nodeActions: () => nodeActions,
  prospect: () => prospect,
  serviceActions: () => serviceActions
});
var MANY_TASKS = 100;
var LOOKUP_MAX = 5e3;
function ask2(question, action, more) {
  const dialog = document.createElement("dialog");
  const answer = (event) => {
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
        h("button.main", { type: "submit" }, action)
      )
    )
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
var last = Promise.resolve();
function update2(app, path, done, change3, query = {}) {
  const changed2 = last.then(() => updateNow(app, path, done, change3, query));
  last = changed2;
  return changed2;
}
async function updateNow(...[app, path, done, change3, query = {}]) {
  app.tell("Sending the change \u2026");
  try {
    const current = await app.api.get(path);
    const version2 = String(sub(current, "Version")["Index"]);
    const [before2, after] = [sub(current, "Spec"), change3(sub(current, "Spec"))];
    const isSame = !query["rollback"] && JSON.stringify(before2) === JSON.stringify(after);
    if (!isSame) await app.api.post(`${path}/update`, after, { version: version2, ...query });
    app.tell(isSame ? "Nothing was changed: this setting is already in effect." : done);
    return true;
  } catch (error) {
    app.tell(`Not changed: ${error instanceof Error ? error.message : String(error)}`);
    return false;
  }
}
var KEEP_LOGIN = { registryAuthFrom: "spec" };
function fault(typed) {
  if (typed === "") return "Type how many tasks the service should have.";
  const number3 = Number(typed);
  if (number3 < 0) return "A service cannot have fewer than 0 tasks.";
  return Number.isSafeInteger(number3) ? "" : `${typed} is not a whole number.`;
}
function doubt(service2, wanted) {
  const { name, replicas } = service2;
  const isLarge = Math.abs(wanted - replicas) >= MANY_TASKS || wanted === 0 && replicas > 0;
  const further = resumed(service2);
  if (!isLarge && !further) return "";
  return `Scale ${name} from ${replicas.toLocaleString("en")} to ${wanted.toLocaleString("en")} tasks?${further}`;
}
var resumed = ({ update: update3, image: name }) => update3?.state.endsWith("paused") ? ` The paused update then resumes, with ${image(name)}.` : "";
async function scaleTo(app, service2, input) {
  const { id, name } = service2;
  const [problem3, wanted] = [fault(input.value), Number(input.value)];
  const question = doubt(service2, wanted);
  if (problem3) app.tell(`Not scaled: ${problem3}`);
  else if (!question || await ask2(question, "Scale")) {
    const change3 = (spec) => ({ ...spec, Mode: { Replicated: { Replicas: wanted } } });
    if (await update2(app, `/services/${id}`, `${name} is scaled to ${wanted}.`, change3, KEEP_LOGIN)) return;
  }
  input.value = String(app.swarm.services.get(id)?.replicas ?? 0);
}
async function changeImage(app, service2) {
  const field2 = { "aria-labelledby": "question", value: image(service2.image), required: true, autocomplete: "off" };
  const wanted = await ask2(`Image of ${service2.name}`, "Update", h("input", field2));
  if (!wanted) return;
  app.tell(`Asking the registry for ${wanted}.`);
  const pinned = await pin(app, wanted);
  const question = `${wanted} could not be resolved in a registry. Nodes may get different images, or none.`;
  if (!pinned && image(service2.image) !== wanted && !await ask2(question, "Use it anyway")) return;
  const change3 = (spec) => {
    const template = sub(spec, "TaskTemplate");
    const container = sub(template, "ContainerSpec");
    const present = text(container, "Image");
    const Image = pinned || (image(present) === wanted ? present : wanted);
    return { ...spec, TaskTemplate: { ...template, ContainerSpec: { ...container, Image } } };
  };
  await update2(app, `/services/${service2.id}`, `${service2.name} is updated to ${wanted}.`, change3, KEEP_LOGIN);
}
async function pin(app, name) {
  if (name.includes("@")) return name;
  const tagged = /:[^/]+$/.test(name) ? name : `${name}:latest`;
  try {
    const found = await app.api.get(`/distribution/${tagged}/json`, {}, AbortSignal.timeout(LOOKUP_MAX));
    const digest2 = text(sub(found, "Descriptor"), "digest");
    return digest2 && `${tagged}@${digest2}`;
  } catch {
    return "";
  }
}
async function restart(app, service2) {
  if (!await ask2(`Replace all tasks of ${service2.name} with new ones?${resumed(service2)}`, "Restart")) return;
  const change3 = (spec) => {
    const template = sub(spec, "TaskTemplate");
    return { ...spec, TaskTemplate: { ...template, ForceUpdate: Number(template["ForceUpdate"] ?? 0) + 1 } };
  };
  await update2(app, `/services/${service2.id}`, `The tasks of ${service2.name} are replaced.`, change3, KEEP_LOGIN);
}
async function rollBack(app, service2) {
  const changes2 = differences(service2.spec, service2.previous ?? {}, app.swarm.networkName);
  if (!await ask2(`Undo the last change of ${service2.name}?`, "Roll back", changeList(changes2, isForced(service2.spec, service2.previous ?? {})))) return;
  const query = { rollback: "previous", registryAuthFrom: "previous-spec" };
  await update2(app, `/services/${service2.id}`, `${service2.name} returns to its previous settings.`, (spec) => spec, query);
}
async function runNow(app, { id, name }) {
  if (!await ask2(`Start a run of ${name} now?`, "Run")) return;
  try {
    await app.api.post(`/swarmd/services/${id}/run`, {});
    app.tell(`A run of ${name} has started.`);
  } catch (error) {
    app.tell(`Not started: ${error instanceof Error ? error.message : String(error)}`);
  }
}
var button = (text2, onclick) => {
  return h("button", { key: text2, type: "button", onclick }, text2);
};
function serviceActions(app, service2) {
  if (!mayChange(app, service2)) return null;
  return h(
    "div.buttons",
    null,
    service2.mode === "replicated" && scaling(app, service2),
    service2.scheduled && button("Run now", () => runNow(app, service2)),
    service2.image && button("Change image", () => changeImage(app, service2)),
    !service2.mode.endsWith("job") && button("Restart tasks", () => restart(app, service2)),
    service2.previous && button("Roll back", () => rollBack(app, service2))
  );
}
function scaling(app, service2) {
  const set2 = (event) => {
    event.preventDefault();
    return scaleTo(app, service2, event.target.elements[0]);
  };
  return h(
    "form.scale",
    { key: "scale", novalidate: true, onsubmit: set2 },
    h("input", { type: "number", "aria-label": "Number of tasks", min: 0, step: 1, value: service2.replicas }),
    h("button", { type: "submit" }, "Scale")
  );
}
async function removeNode(app, node2) {
  if (!await ask2(`Remove ${node2.name} from the swarm? To come back, it must join again.`, "Remove")) return;
  try {
    await app.api.delete(`/nodes/${node2.id}`);
    app.tell(`${node2.name} is removed.`);
  } catch (error) {
    app.tell(`Not removed: ${error instanceof Error ? error.message : String(error)}`);
  }
}
async function drainGradually(app, node2, request = {}) {
  try {
    const warnings2 = strings(await app.api.post(`/swarmd/nodes/${node2.id}/drain`, request), "Warnings");
    app.tell([`${node2.name} is being drained, a few tasks at a time.`, ...warnings2.slice(0, 3).map(sentence)].join(" "));
  } catch (error) {
    if (error instanceof Refused && error.status === 412) {
      const question = `${sentence(error.message.split(". Nothing was changed")[0] ?? "")} Stop these tasks until it is active again?`;
      return Boolean(await ask2(question, "Drain")) && drainGradually(app, node2, { LeaveWaiting: true });
    }
    if (error instanceof Refused && [404, 409].includes(error.status)) {
      const question = `The leader cannot move tasks one by one. Stop all tasks of ${node2.name} at once, and start them elsewhere?`;
      return Boolean(await ask2(question, "Drain"));
    }
    app.tell(`Not drained: ${error instanceof Error ? error.message : String(error)}`);
  }
  return false;
}
function nodeActions(app, node2) {
  const isDown = node2.state === "down";
  if (!mayAdminister(app)) {
    return isDown && h("p", null, "If it will not return: ", h("code", null, removal(app.swarm, node2, app.feed.ours)));
  }
  const set2 = (done, change3) => () => update2(app, `/nodes/${node2.id}`, done, (spec) => ({ ...spec, ...change3 }));
  const drain2 = async () => {
    if (!await ask2(`Move all tasks of services away from ${node2.name}?`, "Drain")) return;
    if (app.feed.ours && !await drainGradually(app, node2)) return;
    await set2(`${node2.name} is drained.`, { Availability: "drain" })();
  };
  const turn = (role2, done) => async () => {
    const reachability = role2 === "manager" ? "reachable" : "";
    const question = `Make ${node2.name} a ${role2}? ${prospect(app.swarm.nodes.values(), { ...node2, reachability })}`;
    if (await ask2(question, role2 === "manager" ? "Promote" : "Demote")) await set2(done, { Role: role2 })();
  };
  const isActive = node2.availability === "active";
  const isLast = quorum(app.swarm.nodes.values()).managers === 1;
  return h(
    "div.buttons",
    null,
    // Without a container engine it has no tasks, and gets none.
    isActive && !lacksEngine(node2) && button("Drain", drain2),
    !isActive && node2.engine && button(node2.draining ? "Cancel the drain" : "Activate", set2(`${node2.name} takes tasks again.`, { Availability: "active" })),
    node2.manager && !isLast && button("Demote to worker", turn("worker", `${node2.name} becomes a worker.`)),
    !node2.manager && node2.state === "ready" && button("Promote to manager", turn("manager", `${node2.name} becomes a manager.`)),
    isDown && !node2.manager && button("Remove", () => removeNode(app, node2)),
    isDown && node2.manager && h("span.quiet", { key: "first" }, "Demote it before you remove it.")
  );
}
function prospect(nodes2, changed2) {
  const after = quorum([...nodes2].map((node2) => node2.id === changed2.id ? changed2 : node2));
  return `The swarm then has ${count(after.managers, "manager")}, of which ${Math.max(0, after.spare) || "none"} may fail.`;
}

// src/authors.ts
var ACTIONS = {
  "service-create": "created it",
  "service-update": "changed it",
  "service-run": "started a run",
  "service-rebalance": "rebalanced it"
};
var AGAIN_MILLISECONDS = 2e3;
var PAUSE_MILLISECONDS4 = 3e5;
var asked = { service: "", version: 0, reads: 0 };
var known = null;
var poll4 = new Poll((_, response) => {
  if (response) known = { service: asked.service, response };
  asked.reads += 1;
  return asked.reads === 1 ? AGAIN_MILLISECONDS : PAUSE_MILLISECONDS4;
});
function followAuthors(app, { id, version: version2 }) {
  poll4.follow(app, `${id} ${version2}`, () => {
    if (asked.service !== id || asked.version !== version2) asked = { service: id, version: version2, reads: 0 };
    return app.api.get(`/swarmd/services/${id}/audit`);
  });
}
function authorsSection(app, service2) {
  if (known?.service !== service2.id) return null;
  const entries2 = [...items(known.response, "Entries")].reverse();
  const line = (entry2) => {
    const [at, action, detail3] = [time2(entry2, "Time"), text(entry2, "Action"), text(entry2, "Detail")];
    const words2 = /^rollback(:|$)/.test(detail3) ? detail3.replace("rollback", "rolled it back") : `${ACTIONS[action] ?? action}${detail3 && `: ${detail3}`}`;
    return h(
      "li",
      null,
      h("time", { datetime: new Date(at).toISOString() }, clock(at, app.now)),
      h("span", null, h("strong", null, h("bdi", null, text(entry2, "User"))), ` ${words2}`)
    );
  };
  return h(
    "section",
    { key: "authors", "aria-labelledby": "authors" },
    h("h2", { id: "authors" }, "Who changed it"),
    entries2.length > 0 ? h("ol.moments", null, entries2.map(line)) : h("p.quiet", null, "The audit log names nobody. It lacks changes that were made through a Docker Engine."),
    strings(known.response, "Warnings").map((warning) => h("p.quiet", null, warning))
  );
}

// src/logs.ts
var logs_exports = {};
__export(logs_exports, {
  Log: () => Log,
  frames: () => frames,
  plainLines: () => plainLines
});
var LINES_MAX = 2e3;
var LINE_MAX = 1 << 14;
var TAIL = 200;
var Log = class {
  constructor(service2, terminal, changed2) {
    this.service = service2;
    this.terminal = terminal;
    this.changed = changed2;
  }
  service;
  terminal;
  changed;
  lines = [];
  ended = "";
  #stop = new AbortController();
  #count = 0;
  /** Read the log until it ends or `stop` is called. */
  async follow(api) {
    const query = { follow: "1", stdout: "1", stderr: "1", timestamps: "1", details: "1", tail: String(TAIL) };
    try {
      const answer = await api.open(`/services/${this.service}/logs`, query, this.#stop.signal);
      const reader = answer.body?.getReader();
      const split = this.terminal ? plainLines() : frames();
      while (reader) {
        const { done, value } = await reader.read();
        if (done) break;
        for (const [error, text2] of split(value)) this.#take(error, text2);
        this.changed();
      }
      this.ended = "The log has ended.";
    } catch (error) {
      this.ended = error instanceof Error ? error.message : String(error);
    }
    if (!this.#stop.signal.aborted) this.changed();
  }
  stop() {
    this.#stop.abort();
  }
  #take(error, raw) {
    const [time3 = "", details2 = "", ...text2] = raw.replace(/\n$/, "").split(" ");
    const task2 = /com\.docker\.swarm\.task\.id=(\w+)/.exec(details2)?.[1] ?? "";
    this.#count += 1;
    const words2 = plainLine(text2.join(" "));
    const line = { number: this.#count, time: Date.parse(time3), task: task2, text: words2, error, shown: null };
    let place = this.lines.length;
    while (place > 0 && (this.lines[place - 1]?.time ?? 0) > line.time) place -= 1;
    this.lines.splice(place, 0, line);
    if (this.lines.length > LINES_MAX) this.lines.shift();
  }
};
function frames() {
  const decoder = new TextDecoder();
  let rest = new Uint8Array();
  return (data) => {
    const all = new Uint8Array(rest.length + data.length);
    all.set(rest);
    all.set(data, rest.length);
    const view = new DataView(all.buffer);
    const found = [];
    let at = 0;
    while (at + 8 <= all.length && at + 8 + view.getUint32(at + 4) <= all.length) {
      const end = at + 8 + view.getUint32(at + 4);
      found.push([all[at] === 2, decoder.decode(all.subarray(at + 8, end))]);
      at = end;
    }
    rest = all.slice(at);
    return found;
  };
}
function plainLines() {
  const decoder = new TextDecoder();
  let rest = [];
  let length = 0;
  return (data) => {
    const [end = "", ...others] = decoder.decode(data, { stream: true }).split("\n");
    if (length < LINE_MAX) rest.push(end.slice(0, LINE_MAX - length));
    length += end.length;
    const last3 = others.pop();
    if (last3 === void 0) return [];
    const lines2 = [rest.join(""), ...others.map((text2) => text2.slice(0, LINE_MAX))];
    rest = [last3.slice(0, LINE_MAX)];
    length = last3.length;
    return lines2.map((text2) => [false, text2]);
  };
}

// src/rollback.ts
var VERBS = { create: "Add", update: "Change", remove: "Remove" };
var UPDATE_ATTEMPTS = 5;
var NO_LOGIN = "A service that is added gets no registry login. For a private image, use swarmctl stack rollback --with-registry-auth.";
function serviceChanges(services2) {
  const item = (service2) => h(
    "li",
    null,
    `${VERBS[text(service2, "Action")] ?? ""} `,
    h("strong", null, h("bdi", null, text(service2, "Name"))),
    strings(service2, "Details").map((line) => h("code", null, line))
  );
  return h("ul.service-changes", null, services2.map(item));
}
async function rollBackStack(app, name, target, newest) {
  const path = `/swarmd/stacks/${encodeURIComponent(name)}`;
  const request = { Revision: target, After: newest };
  try {
    const trial = await app.api.post(`${path}/rollback`, { ...request, DryRun: true });
    const errors = strings(trial, "Errors");
    if (errors.length > 0) throw new Error(errors.join("; "));
    if (items(trial, "Steps").length === 0) return app.tell(`${name} already has the services of revision ${target}.`);
    if (!await ask2(`Roll back the stack ${name} to revision ${target}?`, "Roll back", preview(trial))) return;
    app.tell(`Rolling back ${name}. Keep this page open until all services are written \u2026`);
    const begun = await app.api.post(`${path}/rollback`, request);
    const failure2 = await carryOut(app, `${path}/lock`, number(begun, "Revision"), items(begun, "Steps"));
    app.tell(failure2 || `The services of ${name} return to revision ${target}.`);
  } catch (error) {
    app.tell(`Not rolled back: ${messageOf(error)}`);
  }
}
var messageOf = (error) => error instanceof Error ? error.message : String(error);
function preview(trial) {
  const steps = items(trial, "Steps");
  const adds = steps.some((step) => step["Action"] === "create");
  const notes = ["Data in volumes is not touched.", ...adds ? [NO_LOGIN] : [], ...strings(trial, "Warnings")];
  const list2 = h("div.preview", { tabindex: 0, role: "group", "aria-label": "Changes" }, serviceChanges(steps));
  return [list2, notes.map((note) => h("p.quiet.text", null, note))];
}
async function carryOut(app, lock, revision, steps) {
  if (revision === 0) return "";
  try {
    for (const step of steps) {
      await app.api.post(lock, { Revision: revision });
      await send(app, step);
    }
    return "";
  } catch (error) {
    return `The rollback has stopped halfway. Start it again to complete it. The reason: ${messageOf(error)}`;
  } finally {
    await app.api.post(lock, { Revision: revision, Release: true }).catch(() => {
    });
  }
}
function send({ api }, step) {
  const [old, spec] = [sub(step, "Old"), sub(step, "Spec")];
  if (step["Action"] === "create") return api.post("/services/create", spec);
  if (step["Action"] === "remove") return api.delete(`/services/${text(old, "ID")}`);
  return updateService(api, old, spec, UPDATE_ATTEMPTS);
}
async function updateService(api, old, spec, attempts) {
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

// src/stacks.ts
var PAUSE_MILLISECONDS5 = 15e3;
var DEPLOYING_PAUSE_MILLISECONDS = 1500;
var TONES2 = {
  deploying: "busy",
  succeeded: "good",
  failed: "bad",
  interrupted: "warn"
};
var Reading = class {
  #asked = "";
  #known = null;
  #poll = new Poll((_, response) => {
    if (response) this.#known = { place: this.#asked, response };
    return PAUSE_MILLISECONDS5;
  });
  /** Read again from time to time, and at once if `place` or `version` is new. */
  follow(app, place, version2, read6) {
    this.#poll.follow(app, `${place} ${version2}`, () => {
      this.#asked = place;
      return read6();
    });
  }
  at(place) {
    return this.#known?.place === place ? this.#known.response : null;
  }
};
var [history2, changes, volumes] = [new Reading(), new Reading(), new Reading()];
var summaries = new Poll(({ swarm }, response) => {
  const found = items(response ?? {}, "Stacks").map(stack);
  if (response) swarm.stacks = new Map(found.map((summary2) => [summary2.name, summary2]));
  return found.some(({ outcome }) => outcome === "deploying") ? DEPLOYING_PAUSE_MILLISECONDS : PAUSE_MILLISECONDS5;
});
var versionOf = (services2) => `${services2.length} ${services2.reduce((sum, { version: version2 }) => sum + version2, 0)}`;
function followStacks(app) {
  const members2 = [...app.swarm.services.values()].filter((service2) => stackOf(service2.spec));
  if (members2.length === 0 && app.swarm.stacks.size === 0) return;
  summaries.follow(app, versionOf(members2), async () => ({ Stacks: await app.api.list("/swarmd/stacks") }));
}
function shownStack({ swarm, path }) {
  if (path[0] !== "stack") return "";
  const names2 = [...swarm.stacks.keys(), ...[...swarm.services.values()].map((service2) => stackOf(service2.spec))];
  return names2.find((name) => encodeURIComponent(name) === path[1]) ?? "";
}
function pickedRevision(app, name) {
  const revisions = items(history2.at(name) ?? {}, "Revisions");
  return revisions.find((revision) => String(revision["Number"]) === app.path[2]) ?? revisions.at(-1);
}
var placeOf = (name, revision) => `${name} ${number(revision, "Number")} ${text(revision, "CreatedAt")}`;
function followStack(app, name, services2) {
  const [escaped, version2] = [encodeURIComponent(name), versionOf(services2)];
  const summary2 = app.swarm.stacks.get(name);
  history2.follow(app, name, `${version2} ${summary2?.revision} ${summary2?.outcome}`, () => app.api.get(`/swarmd/stacks/${escaped}`));
  volumes.follow(app, "", `${name} ${version2} ${summary2?.outcome}`, async () => ({ Volumes: await app.api.list("/swarmd/volumes") }));
  const picked = pickedRevision(app, name);
  if (!picked) return;
  const query = { to: String(picked["Number"]) };
  changes.follow(app, placeOf(name, picked), "", () => app.api.get(`/swarmd/stacks/${escaped}/diff`, query));
}
function stackPage(app, name, services2, columns2) {
  const response = history2.at(name);
  const summary2 = response && stack(response);
  const isRecorded = summary2 !== null && summary2.revision > 0;
  const revisionColumn = {
    title: "Revision",
    cell: (service2) => summary2?.services.get(service2.name) || h("span.quiet", null, "changed by hand")
  };
  const shown2 = isRecorded ? columns2.toSpliced(1, 0, revisionColumn) : columns2;
  return [
    h("div.title", null, h("p", null, link("#/services", "Services")), h("h1", null, h("bdi", null, `Stack ${name}`))),
    summary2?.isMixed && h("p.problem", { key: "mixed" }, mixedText(summary2)),
    section("Services", table(`Services of ${name}`, shown2, services2, (service2) => service2.id)),
    section("Revisions", revisionList(app, name, response)),
    changeSection(app, name),
    volumeSection(app, name, services2)
  ];
}
function section(title, ...children) {
  return h("section.release", { key: title }, h("h2", null, title), children);
}
function revisionList(app, name, response) {
  if (!app.feed.ours) return h("p.quiet", null, "Revisions need a swarmd manager, and this one is a Docker Engine.");
  if (!response) return h("p.quiet", null, "The revisions have not been read yet.");
  const [summary2, unavailable] = [stack(response), text(response, "Unavailable")];
  const [rows, picked] = [items(response, "Revisions").toReversed(), pickedRevision(app, name)];
  const numberOf = (row2) => number(row2, "Number");
  const title = (row2) => {
    const props = { href: `${stackAddress(name)}/${numberOf(row2)}`, "aria-current": row2 === picked && "true" };
    return h("a.short", props, `Revision ${numberOf(row2)}`);
  };
  const outcome = (row2) => [
    state(TONES2[text(row2, "Outcome")] ?? "idle", text(row2, "Outcome")),
    text(row2, "Reason") && h("p.quiet.text", null, text(row2, "Reason"))
  ];
  const restore = (row2) => {
    const why = text(row2, "Unrestorable");
    if (numberOf(row2) === summary2.revision && numberOf(row2) !== summary2.rollbackTo) return null;
    if (why) return h("span.quiet.text", null, `It cannot be restored: ${why}.`);
    const onclick = () => rollBackStack(app, name, numberOf(row2), summary2.revision);
    const style = numberOf(row2) === summary2.rollbackTo && summary2.outcome !== "succeeded" ? "main" : "";
    return h("button.short", { type: "button", class: style, onclick }, `Roll back to ${numberOf(row2)}`);
  };
  const columns2 = [
    { title: "Revision", cell: title },
    { title: "Outcome", cell: outcome },
    { title: "Created", class: "wide short", cell: (row2) => clock(time2(row2, "CreatedAt"), app.now) },
    { title: "User", class: "wide", cell: (row2) => h("bdi", null, text(row2, "User") || "\u2013") },
    { title: "Action", class: "wide", cell: (row2) => [actionText(row2), text(row2, "Message") && h("p.quiet.text", null, text(row2, "Message"))] }
  ];
  if (mayChangeStack(app, name) && !unavailable) columns2.push({ title: "", cell: restore });
  return [
    unavailable && h("p.problem", null, sentence(unavailable)),
    rows.length > 0 ? table(`Revisions of ${name}`, columns2, rows, (row2) => String(numberOf(row2))) : h("p.quiet", null, "There are none yet. Each ", h("code", null, "swarmctl stack deploy"), " that changes the stack records one.")
  ];
}
function actionText(revision) {
  const [action, target] = [text(revision, "Action"), number(revision, "RollbackTo")];
  if (target) return `rollback to ${target}`;
  return action === "adopt" ? "the state before a deploy" : action;
}
function changeSection(app, name) {
  const picked = pickedRevision(app, name);
  const response = picked && changes.at(placeOf(name, picked));
  if (!response) return null;
  const [from, to, services2] = [number(response, "From"), number(response, "To"), items(response, "Services")];
  const title = from ? `Changes from revision ${from} to ${to}` : `Settings of revision ${to}`;
  return section(title, services2.length > 0 ? serviceChanges(services2) : h("p.quiet", null, "No setting differs."));
}
function volumeSection(app, name, services2) {
  const names2 = new Set(services2.map((service2) => service2.name));
  const mounts = services2.flatMap(({ spec }) => items(sub(sub(spec, "TaskTemplate"), "ContainerSpec"), "Mounts"));
  const sources = new Set(mounts.map((mount) => text(mount, "Source")));
  const rows = items(volumes.at("") ?? {}, "Volumes").flatMap((volume) => {
    const copies = items(volume, "Copies");
    const isOwn = sources.has(text(volume, "Name")) || copies.some((copy) => strings(copy, "Services").some((bound) => names2.has(bound)));
    return isOwn ? copies.map((copy) => ({ ...copy, Name: volume["Name"] })) : [];
  });
  const node2 = (row2) => {
    const [id, hostname] = [text(row2, "NodeID"), text(row2, "Hostname")];
    return app.swarm.nodes.has(id) ? link(`#/topology/${id}`, hostname) : hostname;
  };
  const columns2 = [
    { title: "Volume", class: "text", cell: (row2) => h("bdi", null, text(row2, "Name")) },
    { title: "Node", cell: node2 },
    { title: "Node's state", cell: (row2) => state(text(row2, "NodeState") === "ready" ? "good" : "warn", text(row2, "NodeState")) },
    { title: "Bound services", class: "wide text", cell: (row2) => strings(row2, "Services").join(", ") || "\u2013" },
    { title: "In use by", class: "wide text", cell: (row2) => strings(row2, "Tasks").join(", ") || "\u2013" }
  ];
  return rows.length > 0 && section("Volumes", table(`Volumes of ${name}`, columns2, rows, (row2) => `${row2["Name"]} ${row2["NodeID"]}`));
}

// src/services.ts
var UPDATES2 = {
  updating: ["busy", "updating"],
  paused: ["bad", "update paused"],
  completed: ["good", "updated"],
  rollback_started: ["busy", "rolling back"],
  rollback_paused: ["bad", "rollback paused"],
  rollback_completed: ["warn", "rolled back"]
};
var log2 = null;
var filters = /* @__PURE__ */ new Map();
var search2 = "";
function show5(app) {
  const [id] = app.path;
  if (!id) return overview(app);
  const service2 = app.swarm.services.get(id);
  if (service2) return one(app, service2);
  const stack2 = shownStack(app);
  if (stack2) return stackPage(app, stack2, servicesOf(app, stack2), serviceColumns(app));
  const title = id === "stack" ? "This stack was removed" : "This service was removed";
  return [h("h1", null, title), h("p", null, link("#/services", "All services"))];
}
var servicesOf = ({ swarm }, stack2) => byName(swarm.services).filter(({ spec }) => stackOf(spec) === stack2);
function serviceColumns(app) {
  return [
    { title: "Name", cell: (service2) => link(`#/services/${service2.id}`, service2.name) },
    { title: "Tasks", cell: (service2) => running(app, service2) },
    { title: "Update", cell: (service2) => updateState(app, service2) },
    { title: "Image", class: "wide text", cell: (service2) => h("code", null, image(service2.image)) },
    { title: "Ports", class: "wide", cell: (service2) => service2.ports.join(", ") || "\u2013" }
  ];
}
function overview(app) {
  const { swarm } = app;
  if (swarm.services.size === 0) {
    const example = h("code", null, "docker service create --name web --replicas 3 --publish 80:80 nginx");
    return [h("h1", null, "Services"), empty("There are no services yet", "Create one: ", example)];
  }
  const columns2 = serviceColumns(app);
  const typed = (event) => {
    search2 = event.target.value;
    app.refresh();
  };
  const input = { type: "search", name: "search", value: search2, oninput: typed, autocomplete: "off" };
  const words2 = search2.toLowerCase().split(/\s+/);
  const rows = byName(swarm.services).filter((service2) => {
    const known3 = `${service2.name} ${stackOf(service2.spec)} ${image(service2.image)}`.toLowerCase();
    return words2.every((word) => known3.includes(word));
  });
  const groups = Map.groupBy(rows, (service2) => stackOf(service2.spec));
  const stacks = [...groups].sort(([a], [b]) => Number(!a) - Number(!b) || a.localeCompare(b));
  return [
    h("h1", null, "Services"),
    h(
      "div.fields",
      { key: "search", role: "search" },
      h("label", null, h("span", null, "Search by name, stack or image"), h("input", input)),
      h("span.quiet", { role: "status" }, rows.length > 0 ? count(rows.length, "service") : "No service matches the filter.")
    ),
    stacks.map(([name, services2]) => {
      const title = name ? `Stack ${name}` : "Without a stack";
      const isAlone = !name && stacks.length === 1;
      return h(
        "section.stack",
        { key: `stack ${name}` },
        !isAlone && h("h2", null, name ? link(stackAddress(name), title) : title),
        table(isAlone ? "Services" : title, columns2, services2, (service2) => service2.id)
      );
    }),
    scheduleList(app, rows)
  ];
}
function running(app, service2) {
  if (service2.scheduled) {
    const schedule2 = app.swarm.scheduleOf(service2);
    return schedule2 ? scheduleState(schedule2) : state("idle", "scheduled");
  }
  const tasks2 = app.swarm.tasksOf(service2.id);
  const { running: number3, wanted } = progress(service2, tasks2);
  return state(toneOf(service2, number3, wanted), progressText(service2, tasks2));
}
function toneOf(service2, number3, wanted) {
  if (wanted === 0) return "idle";
  if (number3 >= wanted) return "good";
  if (isUpdating(service2)) return "busy";
  return number3 > 0 ? "warn" : "bad";
}
function updateState(app, { update: update3, scheduled, previous }) {
  const [tone, words2] = UPDATES2[update3?.state ?? ""] ?? [];
  if (!update3 || !tone || scheduled && !previous) return "\u2013";
  if (update3.state !== "completed") return state(tone, words2 ?? "");
  return h("span.quiet", null, ago(update3.completed, app.now));
}
function one(app, service2) {
  const logged = app.path[1] === "log";
  const tab = (href, text2, current) => h("li", { key: text2 }, h("a", { href, "aria-current": current && "page" }, text2));
  return [
    h(
      "div.title",
      null,
      h("p", null, link("#/services", "Services")),
      h("h1", null, h("bdi", null, service2.name)),
      running(app, service2),
      serviceActions(app, service2)
    ),
    h(
      "ul.tabs",
      { "aria-label": "Parts of the service" },
      tab(`#/services/${service2.id}`, "Overview", !logged),
      tab(`#/services/${service2.id}/log`, "Log", logged)
    ),
    logged ? logView(app, service2) : details(app, service2)
  ];
}
function details(app, service2) {
  const schedule2 = app.swarm.scheduleOf(service2);
  return [
    schedule2 && scheduleSection(app, schedule2),
    updateSection(app, service2),
    tasks(app, service2),
    authorsSection(app, service2),
    h(
      "section",
      { key: "settings", "aria-labelledby": "settings" },
      h("h2", { id: "settings" }, "Settings"),
      facts(
        ["Image", h("code", null, image(service2.image))],
        ["Mode", service2.mode.replace("-", " ")],
        ["Ports", service2.ports.join(", ")],
        ...stackSettings(service2.spec, app.swarm.networkName),
        ...taskSettings(service2.spec, app.swarm.networkName),
        ["Created", ago(service2.created, app.now)],
        ["Changed", ago(changedAt(service2), app.now)]
      )
    ),
    history3(app, service2)
  ];
}
var changedAt = (service2) => service2.scheduled && service2.update?.completed || service2.updated;
function updateSection(app, service2) {
  const { previous } = service2;
  if ((!service2.update || service2.scheduled) && !previous) return null;
  const completed = service2.update?.completed ?? 0;
  const update3 = service2.scheduled || completed > 0 && service2.updated - completed > 2e3 ? null : service2.update;
  const changes2 = previous ? differences(previous, service2.spec, app.swarm.networkName) : [];
  const [tone, words2] = UPDATES2[update3?.state ?? ""] ?? ["idle", "changed"];
  const { running: done, wanted } = updated(service2, app.swarm.tasksOf(service2.id));
  const time3 = update3?.completed || update3?.started || changedAt(service2);
  return h(
    "section.update",
    { key: "update", "aria-labelledby": "update" },
    h("h2", { id: "update" }, "Last update"),
    h("p", null, state(tone, words2), " ", h("span.quiet", null, ago(time3, app.now))),
    update3 && meter("Tasks that run with these settings", done, wanted, `${done} of ${wanted}`),
    update3?.state.includes("paused") && h("p.problem", null, pauseCause(service2, app.swarm.tasksOf(service2.id))),
    previous && changeList(changes2, isForced(previous, service2.spec))
  );
}
function tasks(app, service2) {
  const { swarm } = app;
  const isCurrent = (task2) => isWanted(task2) && (!service2.scheduled || task2.iteration === service2.iteration);
  const shown2 = swarm.tasksOf(service2.id).filter((task2) => isCurrent(task2) || !hasEnded(task2));
  const columns2 = [
    { title: "Task", cell: (task2) => taskPlace(task2, service2, swarm.nodes.get(task2.node)) },
    { title: "State", cell: (task2) => state(taskTone(task2), task2.state) },
    { title: "Node", class: "short", cell: (task2) => nodeOf(app, task2) },
    { title: "Since", class: "short", cell: (task2) => ago(task2.since, app.now) },
    ...usageColumns(swarm, shown2, (task2) => task2),
    { title: "Image", class: "wide text", cell: (task2) => h("code", null, image(task2.image)) }
  ];
  const used = usageText(swarm, shown2);
  const isTroubled = troubles(swarm, app.now).some((trouble) => trouble.service === service2);
  return h(
    "section",
    { key: "tasks", "aria-labelledby": "tasks" },
    h("h2", { id: "tasks" }, "Tasks"),
    used && h("p.quiet", { key: "used" }, used),
    shown2.length > 0 ? table(`Tasks of ${service2.name}`, columns2, shown2, (task2) => task2.id) : h("p", null, service2.replicas === 0 && !service2.scheduled ? "The service is scaled to 0." : "It has no tasks."),
    isTroubled && h("p", null, link(`#/why/${service2.id}`, "Why do some not run?"))
  );
}
function nodeOf(app, task2) {
  const node2 = app.swarm.nodes.get(task2.node);
  return node2 ? link(`#/topology/${node2.id}`, node2.name) : "none yet";
}
function history3(app, service2) {
  const found = moments(service2, app.swarm);
  return h(
    "section",
    { key: "history", "aria-labelledby": "history" },
    h("h2", { id: "history" }, "History"),
    found.length === 0 && h("p.quiet", null, "Nothing happened since yesterday."),
    h("ol.moments", null, found.map((moment) => happened(moment, app.now)))
  );
}
function happened({ key, time: time3, bad, text: text2 }, now) {
  const when2 = h("time", { datetime: new Date(time3).toISOString() }, clock(time3, now));
  return h("li", { key, class: bad ? "bad" : "" }, when2, h("span", null, sentence(text2)));
}
function logView(app, service2) {
  const typed = (event) => {
    filters.set(service2.id, event.target.value);
    app.refresh();
  };
  const again = () => {
    log2 = null;
    app.refresh();
  };
  const filter2 = filters.get(service2.id) ?? "";
  const words2 = filter2.toLowerCase();
  const lines2 = (log2?.lines ?? []).filter((line) => line.text.toLowerCase().includes(words2));
  const input = { type: "search", name: "filter", value: filter2, oninput: typed, autocomplete: "off" };
  const follows = log2?.ended ? h("button", { type: "button", onclick: again }, "Follow again") : state("busy", "following");
  return [
    h(
      "div.fields",
      { key: "filter", role: "search" },
      h("label", null, h("span", null, "Filter"), h("input", input)),
      follows,
      h("span.quiet", null, log2?.ended || count(lines2.length, "line"))
    ),
    h(
      "div.log",
      { key: "log", role: "log", "aria-live": "off", "aria-label": `Log of ${service2.name}`, tabindex: 0 },
      lines2.length > 0 ? h("ol", null, lines2.map((line) => lineOf(app, line))) : h("p.quiet", null, filter2 ? "No line matches the filter." : "No lines yet.")
    )
  ];
}
function lineOf(app, line) {
  if (line.shown) return line.shown;
  const task2 = app.swarm.tasks.get(line.task);
  const service2 = app.swarm.services.get(task2?.service ?? "");
  const place = task2 ? taskPlace(task2, service2, app.swarm.nodes.get(task2.node)) : "removed";
  const shown2 = h(
    "li",
    { key: String(line.number), class: line.error ? "error" : "" },
    h("time", null, clock(line.time, app.now)),
    h("span.task", null, place),
    h("span.words", null, line.text)
  );
  if (task2) line.shown = shown2;
  return shown2;
}
function nameNetworks(app, service2) {
  const { networks, otherNetworks } = app.swarm;
  const former = items(sub(service2.previous, "TaskTemplate"), "Networks").map((item) => text(item, "Target"));
  for (const id of [...service2.networks, ...former]) {
    if (networks.has(id) || otherNetworks.has(id)) continue;
    otherNetworks.set(id, "");
    const named = (found) => {
      otherNetworks.set(id, text(found, "Name"));
      app.refresh();
    };
    app.api.get(`/networks/${id}`, { scope: "swarm" }).then(named, () => {
    });
  }
}
function follow4(app) {
  const shown2 = app.swarm.services.get(app.path[0] ?? "");
  const stack2 = shownStack(app);
  if (stack2) followStack(app, stack2, servicesOf(app, stack2));
  if (shown2) nameNetworks(app, shown2);
  if (shown2 && app.path[1] !== "log") {
    followUsage(app, shown2.id);
    followAuthors(app, shown2);
  }
  const isOpen2 = app.path[1] === "log" && !(document.hidden && app.feed.line !== "live");
  const service2 = isOpen2 ? app.swarm.services.get(app.path[0] ?? "") : void 0;
  if (log2 && log2.service === service2?.id) return;
  leave();
  if (!service2) return;
  const terminal = sub(sub(service2.spec, "TaskTemplate"), "ContainerSpec")["TTY"] === true;
  log2 = new Log(service2.id, terminal, () => app.refresh());
  void log2.follow(app.api);
}
function leave() {
  log2?.stop();
  log2 = null;
}
var SERVICES = { title: "Services", show: show5, follow: follow4, leave };

// src/topology.ts
var topology_exports = {};
__export(topology_exports, {
  TOPOLOGY: () => TOPOLOGY
});

// src/flight.ts
var DURATION = 700;
var TOGETHER_MAX = 40;
var known2 = null;
function flights(swarm) {
  const before2 = known2;
  known2 = new Map([...swarm.nodes.keys()].map((node2) => [node2, swarm.tasksOn(node2)]));
  if (!before2 || matchMedia("(prefers-reduced-motion: reduce)").matches) return;
  const arrived = [...known2].flatMap(([node2, tasks2]) => {
    if (tasks2 === before2.get(node2)) return [];
    const old = new Set(before2.get(node2)?.map((task2) => task2.id));
    return tasks2.filter((task2) => !old.has(task2.id));
  });
  for (const task2 of arrived.slice(0, TOGETHER_MAX)) {
    const old = predecessor(task2, swarm);
    if (old && old.node !== task2.node) fly(block(old.id) ?? blocksOf(old.node), block(task2.id));
  }
}
function land() {
  known2 = null;
}
function predecessor(task2, swarm) {
  if (task2.slot === 0) return void 0;
  return swarm.tasksOf(task2.service).find((other) => other.slot === task2.slot && other.created < task2.created);
}
var block = (id) => document.querySelector(`[data-task="${CSS.escape(id)}"]`);
var blocksOf = (node2) => document.querySelector(`[data-node="${CSS.escape(node2)}"] .blocks`);
function fly(from, to) {
  if (!from || !to) return;
  const [start2, end] = [from.getBoundingClientRect(), to.getBoundingClientRect()];
  const copy = to.cloneNode(true);
  copy.removeAttribute("data-task");
  copy.classList.add("flying");
  copy.style.left = `${end.left}px`;
  copy.style.top = `${end.top}px`;
  document.body.append(copy);
  const away = `translate(${start2.left - end.left}px, ${start2.top - end.top}px)`;
  const timing = { duration: DURATION, easing: "cubic-bezier(0.3, 0, 0.2, 1)" };
  copy.animate([{ transform: away }, { transform: "none" }], timing).onfinish = () => copy.remove();
  to.animate([{ opacity: 0 }, { opacity: 0, offset: 0.95 }, { opacity: 1 }], timing);
}

// src/topology.ts
var GOLDEN_ANGLE = 137.508;
var BLOCKS_MAX = 100;
var COLUMNS_FIRST = 50;
var LEGEND_WHOLE_MAX = 24;
var kept = /* @__PURE__ */ new Map();
var columns = COLUMNS_FIRST;
var seen = "";
var last2 = null;
function looksOf(services2) {
  const names2 = services2.map((service2) => `${service2.id} ${service2.name}`).join("\n");
  if (last2?.names === names2) return last2.found;
  const short2 = codes(services2);
  const found = services2.map(({ id }, place) => {
    const hue = { "--hue": String((place * GOLDEN_ANGLE + 250) % 360) };
    return [id, { code: short2.get(id) ?? "?", hue, place }];
  });
  last2 = { names: names2, found: new Map(found) };
  kept.clear();
  return last2.found;
}
function show6(app) {
  const { swarm } = app;
  const picked = app.path[0] ?? "";
  const services2 = byName(swarm.services);
  const looks = looksOf(services2);
  const nodes2 = byName(swarm.nodes).sort((a, b) => rank2(a) - rank2(b));
  const isMeasured = nodes2.some((node2) => isOpen(node2) && swarm.usage.has(node2.id));
  const waiting = swarm.tasksOn("").filter(isWanted);
  return [
    h("h1", null, "Topology"),
    legend(app, services2, looks, picked),
    h(
      "ul.columns",
      {
        class: swarm.services.has(picked) ? "picked" : "",
        onclick: (event) => pick(app, event.target)
      },
      waiting.length > 0 && waitingColumn(app, waiting, looks, picked),
      nodes2.slice(0, columns).map((node2) => column(app, node2, looks, picked, isMeasured))
    ),
    detail2(app, picked)
  ];
}
function pick(app, target) {
  const task2 = app.swarm.tasks.get(target.dataset["task"] ?? "");
  if (!task2) return;
  target.closest(".column")?.querySelector("a")?.focus({ preventScroll: true });
  location.hash = `#/topology/${task2.service}`;
}
function reveal() {
  const clicked = document.activeElement?.closest(".column");
  const column2 = document.querySelector(".column.current") ?? clicked ?? document.querySelector(".column:has(.own)");
  column2?.scrollIntoView({ block: "nearest" });
  const legend2 = document.querySelector(".legend");
  const current = legend2?.querySelector("[aria-current]")?.getBoundingClientRect();
  if (!legend2 || !current) return;
  const box = legend2.getBoundingClientRect();
  if (current.top < box.top || current.bottom > box.bottom) legend2.scrollTop += current.top - box.top;
}
function follow5(app) {
  followUsage(app);
  const picked = app.path[0] ?? "";
  if (picked && picked !== seen) reveal();
  seen = picked;
  if (columns < app.swarm.nodes.size) {
    columns += COLUMNS_FIRST;
    app.refresh();
  } else {
    flights(app.swarm);
  }
}
function leave2() {
  columns = COLUMNS_FIRST;
  kept.clear();
  land();
}
var rank2 = (node2) => node2.manager ? 0 : 1;
function legend(app, services2, looks, picked) {
  if (services2.length === 0) return h("p", null, "There are no services yet. ", link("#/services", "Create one"));
  return h(
    "ul.legend",
    { "aria-label": "Services", class: services2.length > LEGEND_WHOLE_MAX ? "long" : "" },
    services2.map((service2) => {
      const current = service2.id === picked;
      return h(
        "li",
        { key: service2.id },
        h(
          "a",
          { href: current ? "#/topology" : `#/topology/${service2.id}`, "aria-current": current && "true" },
          h("span.block", { style: looks.get(service2.id)?.hue, "aria-hidden": "true" }, looks.get(service2.id)?.code),
          h("bdi", null, service2.name),
          h("span.quiet", null, counts(app, service2))
        )
      );
    })
  );
}
function counts(app, service2) {
  if (service2.scheduled) return "scheduled";
  const { running: running2, wanted } = progress(service2, app.swarm.tasksOf(service2.id));
  return `${running2}/${wanted}`;
}
function column(app, node2, looks, picked, isMeasured) {
  const [used, drain2] = [app.swarm.usage.get(node2.id), app.swarm.drains.get(node2.id)];
  const stamp = [app.swarm.revisionOf(node2.id), picked, isMeasured, used?.cpus, used?.memory, drain2?.left, drain2?.most].join();
  const before2 = kept.get(node2.id);
  if (before2?.stamp === stamp) return before2.column;
  const tasks2 = app.swarm.tasksOn(node2.id);
  const current = node2.id === picked;
  const href = current ? "#/topology" : `#/topology/${node2.id}`;
  const classes = [current && "current", node2.state === "ready" || "away"].filter(Boolean).join(" ");
  const made2 = h(
    "li.column",
    { key: node2.id, "data-node": node2.id, class: classes },
    h(
      "div.head",
      null,
      h("a", { href, "aria-current": current && "true" }, h("bdi", null, node2.name)),
      node2.leader ? h("span.tag", null, "leader") : node2.manager && h("span.tag", null, "manager")
    ),
    !isOpen(node2) ? h("p", null, nodeState(node2)) : isMeasured ? h("div.room", null, usageMeters(capacity(node2, tasks2), used)) : room(node2, tasks2),
    drain2 && drainMeter(drain2),
    blocks(app, visibleTasks(tasks2), looks, picked)
  );
  kept.set(node2.id, { stamp, column: made2 });
  return made2;
}
function room(node2, tasks2) {
  const { cpus: have, cpusReserved, memory, memoryReserved } = capacity(node2, tasks2);
  const free = `${cpus(have - cpusReserved)} unreserved`;
  return h(
    "div.room",
    null,
    meter("CPU", cpusReserved, have, free),
    meter("Mem", memoryReserved, memory, `${bytes(Math.max(0, memory - memoryReserved))} unreserved`)
  );
}
function waitingColumn(app, tasks2, looks, picked) {
  return h(
    "li.column.waiting",
    { key: "waiting", "data-node": "" },
    h("div.head", null, h("a", { href: "#/why" }, "No node yet")),
    h("p", null, state("warn", `${count(tasks2.length, "task")} waiting`)),
    blocks(app, tasks2, looks, picked)
  );
}
function blocks(app, tasks2, looks, picked) {
  const { services: services2, nodes: nodes2 } = app.swarm;
  const more = tasks2.length - BLOCKS_MAX;
  const place = ({ service: service2 }) => more > 0 && service2 === picked ? -1 : looks.get(service2)?.place ?? 0;
  const shown2 = [...tasks2].sort((a, b) => place(a) - place(b)).slice(0, BLOCKS_MAX).map((task2) => {
    const tone = taskTone(task2);
    const own = task2.service === picked ? " own" : "";
    const name = taskName(task2, services2.get(task2.service), nodes2.get(task2.node));
    return h(
      "i",
      {
        key: task2.id,
        class: `block ${tone}${own}`,
        "data-task": task2.id,
        "data-state": task2.state,
        style: looks.get(task2.service)?.hue,
        title: `${name}: ${task2.state}`
      },
      looks.get(task2.service)?.code ?? "?"
    );
  });
  return [
    h("div.blocks", { "aria-hidden": "true" }, shown2),
    more > 0 && h("p.quiet", { "aria-hidden": "true" }, `and ${count(more, "more task")}`),
    h("p.unseen", null, spoken(tasks2))
  ];
}
function spoken(tasks2) {
  const counts2 = /* @__PURE__ */ new Map();
  for (const task2 of tasks2) counts2.set(task2.state, (counts2.get(task2.state) ?? 0) + 1);
  const parts = [...counts2].map(([word, number3]) => `${number3} ${word}`);
  return parts.length > 0 ? `Tasks: ${parts.join(", ")}` : "No tasks";
}
function detail2(app, picked) {
  const { swarm } = app;
  const node2 = swarm.nodes.get(picked);
  const service2 = swarm.services.get(picked);
  if (!node2 && !service2) return null;
  const tasks2 = node2 ? visibleTasks(swarm.tasksOn(picked)) : visibleTasks(swarm.tasksOf(picked));
  const other = node2 ? { title: "Service", cell: (task2) => serviceLink(swarm.services.get(task2.service), task2) } : { title: "Node", cell: (task2) => nodeLink(swarm.nodes.get(task2.node)) };
  const columns2 = [
    other,
    { title: "Slot", class: "number wide", cell: (task2) => task2.slot || "\u2013" },
    { title: "State", cell: (task2) => state(taskTone(task2), task2.state) },
    { title: "Since", class: "short", cell: (task2) => ago(task2.since, app.now) },
    ...usageColumns(swarm, tasks2, (task2) => task2)
  ];
  if (tasks2.some((task2) => task2.error)) {
    columns2.push({ title: "Message", class: "wide text", cell: (task2) => task2.error });
  }
  const title = node2 ? node2.name : service2?.name ?? "";
  const drain2 = swarm.drains.get(picked);
  const silence3 = swarm.usageErrors.get(picked);
  const used = silence3 ? `Its use is not known: ${silence3}` : usageText(swarm, tasks2);
  return h(
    "section.detail",
    { "aria-labelledby": "picked" },
    h("h2", { id: "picked" }, node2 ? "Node " : "Service ", h("bdi", null, title)),
    h("a.close", { href: "#/topology" }, "Close"),
    node2 && h("p.quiet", null, describe(node2)),
    used && h("p.quiet", { key: "used" }, used),
    node2 && nodeActions(app, node2),
    drain2 && drainSection(app, drain2, title),
    service2 && h("p", null, link(`#/services/${service2.id}`, "Updates and log")),
    table(`Tasks of ${title}`, columns2, tasks2, (task2) => task2.id)
  );
}
function describe(node2) {
  const labels = Object.entries(node2.labels).map(([name, value]) => value ? `${name}=${value}` : name);
  const size = node2.cpus ? `${count(Number(cpus(node2.cpus)), "CPU")}, ${bytes(node2.memory)}` : "";
  const software = [node2.swarmd && `swarmd ${node2.swarmd}`, node2.engine ? `engine ${node2.engine}` : "no container engine"];
  return [node2.address, node2.platform, size, ...software, node2.state !== "ready" && node2.message, ...labels].filter(Boolean).join(" \xB7 ");
}
function serviceLink(service2, task2) {
  return service2 ? link(`#/services/${service2.id}`, service2.name) : task2.service.slice(0, 12);
}
function nodeLink(node2) {
  return node2 ? link(`#/topology/${node2.id}`, node2.name) : "none yet";
}
var TOPOLOGY = { title: "Topology", show: show6, follow: follow5, leave: leave2 };

// src/why.ts
var FRESH = 15e3;
var ASKED_MAX2 = 20;
var NAMES_MAX = 12;
var STOCK = "Only swarmd managers report why each node refuses a task.";
var verdicts = /* @__PURE__ */ new Map();
var asking = false;
function show7(app) {
  const [picked] = app.path;
  const all = troubles(app.swarm, app.now);
  const found = picked ? all.filter((trouble) => trouble.service.id === picked) : all;
  const others = picked && all.length > found.length && h("p", null, link("#/why", "Show all services"));
  const name = app.swarm.services.get(picked ?? "")?.name;
  return [
    h("h1", null, "Why does it not run?"),
    others,
    found.length === 0 && empty(name ? `All tasks of ${name} run` : "All tasks run", "Tasks that wait or fail are explained here."),
    found.map((trouble) => card(app, trouble)),
    found.length > 0 && !app.feed.ours && h("p.quiet", null, STOCK)
  ];
}
function card(app, { service: service2, cases, summary: summary2 }) {
  const { running: running2, wanted } = progress(service2, app.swarm.tasksOf(service2.id));
  const id = `why-${service2.id}`;
  return h(
    "section.trouble",
    { key: service2.id, "data-service": service2.id, "aria-labelledby": id },
    h(
      "div.title",
      null,
      h("h2", { id }, link(`#/services/${service2.id}`, service2.name)),
      state(running2 === 0 && wanted > 0 ? "bad" : "warn", progressText(service2, app.swarm.tasksOf(service2.id)))
    ),
    cases.length === 0 && h("p", null, summary2),
    grouped(cases).map((group) => reasonOf(app, service2.id, group))
  );
}
function reasonOf(app, service2, { reason: reason2, cases }) {
  const failures = cases.reduce((sum, slot) => sum + slot.failures, 0);
  const last3 = cases.reduce((latest, slot) => Math.max(latest, slot.failed?.since ?? 0), 0);
  const hasLog = cases.some((slot) => slot.failed?.state === "failed");
  return h(
    "div.reason",
    { key: reason2 },
    h("p", null, h("strong", null, reason2)),
    h(
      "p.quiet",
      null,
      affected(app, cases),
      failures > 0 && ` Failed at least ${count(failures, "time")}, last ${ago(last3, app.now)}.`
    ),
    h("p", null, advice(reason2), " ", hasLog && link(`#/services/${service2}/log`, "Show the log")),
    refusals(cases)
  );
}
function affected(app, cases) {
  const slots2 = cases.map(({ task: task2 }) => task2.slot).filter((slot) => slot > 0);
  const which = slots2.length === 0 ? count(cases.length, "task") : `${slots2.length === 1 ? "Task" : "Tasks"} ${list(slots2.map(String), NAMES_MAX)}`;
  const ids = new Set(cases.map(({ task: task2, failed }) => task2.node || (failed?.node ?? "")));
  const nodes2 = [...ids].flatMap((id) => app.swarm.nodes.get(id)?.name ?? []);
  return nodes2.length > 0 ? `${which} on ${list(nodes2, NAMES_MAX)}.` : `${which}, on no node yet.`;
}
function refusals(cases) {
  const found = cases.map(({ task: task2 }) => verdicts.get(task2.id)?.found ?? []).find((list2) => list2.length > 0);
  if (!found) return null;
  const rows = found.map(
    ({ reason: reason2, nodes: nodes2 }) => h(
      "div",
      { key: reason2 },
      h("dt", null, list(nodes2, NAMES_MAX)),
      h("dd", null, reason2 ? sentence(reason2) : "Fits.")
    )
  );
  return h("dl.refusals", null, rows);
}
function toAsk(app) {
  const groups = troubles(app.swarm, app.now).flatMap((trouble) => grouped(trouble.cases));
  const tasks2 = groups.flatMap(({ cases }) => cases.find(({ task: task2 }) => task2.state === "pending")?.task.id ?? []);
  return tasks2.slice(0, ASKED_MAX2).filter((id) => app.now - (verdicts.get(id)?.time ?? 0) > FRESH);
}
async function ask3(app, tasks2) {
  asking = true;
  for (const id of verdicts.keys()) if (!app.swarm.tasks.has(id)) verdicts.delete(id);
  for (const id of tasks2) {
    let found = [];
    try {
      found = byReason(items(await app.api.get(`/tasks/${id}/why`), "Nodes"));
    } catch {
    }
    verdicts.set(id, { time: Date.now(), found });
  }
  asking = false;
  app.refresh();
}
function byReason(nodes2) {
  const groups = [...Map.groupBy(nodes2, (node2) => text(node2, "Reason"))].map(([reason2, own]) => {
    return { reason: reason2, nodes: own.map((node2) => text(node2, "Hostname")).sort() };
  });
  return groups.sort((a, b) => b.nodes.length - a.nodes.length);
}
function follow6(app) {
  if (!app.feed.ours || asking) return;
  const tasks2 = toAsk(app);
  if (tasks2.length > 0) void ask3(app, tasks2);
}
var WHY = { title: "Why not running?", show: show7, follow: follow6 };

// src/main.ts
var VIEWS = {
  cluster: CLUSTER,
  topology: TOPOLOGY,
  services: SERVICES,
  why: WHY,
  join: JOIN,
  networks: NETWORKS,
  audit: AUDIT
};
var BRAND = h("strong.brand", null, h("img", { src: "icon.svg", alt: "" }), "Swarm");
var CLOCK = 1e4;
var FRAME_MAX = 1e3;
var PAUSE_MAX = 100;
var REST = 4;
var SAVED_MAX = 300;
var NEWS = 8e3;
var [top, nav, main, news] = ["top", "nav", "main", "news"].map((id) => document.getElementById(id));
function route() {
  const [name = "", ...path] = location.hash.replace(/^#\/?/, "").split("/");
  return Object.hasOwn(VIEWS, name) ? [name, path] : ["cluster", []];
}
var Page = class {
  constructor(session) {
    this.session = session;
    this.#api = new Api(session);
    this.#feed = new Feed(this.#api, this.#swarm, () => this.refresh());
  }
  session;
  #swarm = new Swarm();
  #api;
  #feed;
  #due = false;
  #isOver = false;
  /** The time until which the page rests, because it has just been shown. */
  #rests = 0;
  #view = "";
  #address = "";
  async run() {
    window.addEventListener("hashchange", () => this.#show());
    document.querySelector(".skip")?.addEventListener("click", (event) => {
      event.preventDefault();
      main.focus();
    });
    main.addEventListener("keydown", (event) => {
      if (event.key === "Escape") main.querySelector(".detail .close")?.click();
    });
    document.addEventListener("visibilitychange", () => this.refresh());
    window.setInterval(() => this.refresh(), CLOCK);
    window.setTimeout(() => this.refresh(), PAUSE_MAX);
    return this.#feed.run().finally(() => this.#isOver = true);
  }
  /** Show the page soon, once for all changes until then. */
  refresh() {
    if (this.#due) return;
    this.#due = true;
    window.setTimeout(() => {
      const frame = requestAnimationFrame(() => {
        window.clearTimeout(late);
        this.#show();
      });
      const late = window.setTimeout(() => {
        cancelAnimationFrame(frame);
        this.#show();
      }, FRAME_MAX);
    }, this.#rests - performance.now());
  }
  #show() {
    if (this.#isOver) return;
    this.#due = false;
    const begun = performance.now();
    const [name, path] = route();
    const view = VIEWS[name] ?? CLUSTER;
    const app = {
      api: this.#api,
      feed: this.#feed,
      swarm: this.#swarm,
      path,
      now: Date.now(),
      refresh: () => this.refresh(),
      tell
    };
    const loaded = this.#swarm.nodes.size > 0;
    patch(top, this.#header(loaded));
    patch(nav, navigation(name, app));
    patch(main, loaded ? view.show(app) : this.#waiting());
    document.documentElement.dataset["live"] = { live: "yes", connecting: "no", lost: "lost" }[this.#feed.line];
    main.dataset["view"] = name;
    if (loaded) for (const follow7 of [view.follow, followDrains, followSchedules, followStacks]) follow7?.(app);
    if (loaded && (!this.#view || this.#address !== location.hash)) this.#arrived(name);
    const ended = performance.now();
    const owed = Math.max(this.#rests, begun - SAVED_MAX) + (1 + REST) * (ended - begun);
    this.#rests = Math.min(ended + PAUSE_MAX, owed);
  }
  /** Start at the top, at the link to where the user was, or stay at the link that was followed. */
  #arrived(name) {
    const isOther = this.#view !== name;
    if (this.#view && isOther) VIEWS[this.#view]?.leave?.();
    const isBack = this.#address.startsWith(`${location.hash}/`);
    const back = isBack ? main.querySelector(`a[href="${CSS.escape(this.#address)}"]`) : null;
    if (this.#view && (isOther || document.activeElement === document.body)) {
      if (!back) window.scrollTo(0, 0);
      (back ?? main).focus({ preventScroll: !back });
    }
    const current = nav.querySelector("[aria-current]")?.getBoundingClientRect();
    const links = nav.querySelector("ul");
    if (current && links) {
      const place = links.getBoundingClientRect();
      links.scrollLeft += current.left - place.left - (place.width - current.width) / 2;
    }
    document.title = `${main.querySelector("h1")?.textContent ?? ""} \xB7 Swarm`;
    this.#view = name;
    this.#address = location.hash;
  }
  #waiting() {
    if (this.#feed.line === "connecting") return h("p.waiting", null, "Reading the swarm \u2026");
    return [
      h("h1", null, "The swarm cannot be read"),
      h("p", null, this.#swarm.lost),
      h("p", null, "The page tries again by itself. A browser can show it in five windows at a time.")
    ];
  }
  #header(loaded) {
    const { line } = this.#feed;
    const { lost, heard, user: user2 } = this.#swarm;
    const words2 = { connecting: "connecting", live: "live", lost: heard ? `as of ${clock(heard, Date.now())}` : "not connected" };
    const tone = line === "live" ? "good" : line === "lost" ? "bad" : "busy";
    return [
      BRAND,
      // In its place, so that the page does not jump when the connection is lost.
      loaded && (line === "lost" ? h("span.problem", null, lost) : h("span.where", null, this.session.daemon)),
      h(
        "span.right",
        null,
        user2 && h("span.user", null, h("span.unseen", null, "Signed in as "), h("bdi", null, user2.name), " ", h("span.quiet", null, roleText(user2))),
        !this.session.changes && h("span.tag", null, "read-only"),
        state(tone, words2[line])
      )
    ];
  }
};
var silence2 = 0;
function tell(text2) {
  patch(news, text2);
  window.clearTimeout(silence2);
  silence2 = window.setTimeout(() => patch(news), NEWS);
}
function navigation(current, app) {
  const urgent = notices(app.swarm, app.now, app.feed.ours).filter((notice) => notice.level !== "note").length;
  const offered = Object.entries(VIEWS).filter(([name]) => name !== "join" || isAdmin(app));
  const links = offered.map(([name, view]) => {
    const badge = name === "cluster" && urgent > 0;
    return h(
      "li",
      { key: name },
      h(
        "a",
        { href: `#/${name}`, "aria-current": name === current && "page" },
        view.title,
        badge && h("span.badge", { "aria-label": count(urgent, "warning") }, urgent)
      )
    );
  });
  return h("ul", null, links);
}
function over() {
  document.title = "Session over \xB7 Swarm";
  document.documentElement.dataset["live"] = "no";
  patch(top, BRAND);
  patch(nav);
  patch(
    main,
    h("h1", null, "This page has no session"),
    h("p", null, "Each address works once, in one browser, until its program ends. Get a new one:"),
    h("pre", null, "swarmctl ui")
  );
}
async function start() {
  try {
    const session = await openSession();
    lend(session);
    await new Page(session).run().catch((error) => {
      if (!(error instanceof SessionOver) || session.identity) throw error;
      location.reload();
    });
  } catch (error) {
    if (!(error instanceof SessionOver)) throw error;
    over();
  }
}

// src/page.ts
if (document.getElementById("main")) await start();
export {
  actions_exports as actions,
  attention_exports as attention,
  certificate_exports as certificate,
  dom_exports as dom,
  facts_exports as facts,
  history_exports as history,
  join_exports as join,
  logs_exports as logs,
  model_exports as model,
  networks_exports as networks,
  objects_exports as objects,
  parts_exports as parts,
  reasons_exports as reasons,
  settings_exports as settings,
  topology_exports as topology,
  words_exports as words
};
