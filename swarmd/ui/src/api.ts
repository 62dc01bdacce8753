// Calls to the server of this page, which passes those below /api on to the daemon.

import type { Json } from "./objects.js";

/** The server no longer knows this page's session. */
export class SessionOver extends Error {}

/** The daemon refused a call. `message` is its text. */
export class Refused extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

export interface Session {
  readonly token: string;
  /** What only the server of this session knows. Empty if its certificate proves who it is. */
  readonly identity: string;
  readonly changes: boolean;
  readonly daemon: string;
  readonly version: string;
}

type Query = Readonly<Record<string, string | object>>;

const KEPT = "session";
const BORROW_MAX = 1000; // milliseconds in which another tab has to answer
const NEWEST = 50; // the newest API version, 1.50, whose answers this page knows
const OLDEST = 41;
// Milliseconds until an answer must begin. A manager that waits for others takes longer for a change.
const READ_MAX = 10_000;
const CHANGE_MAX = 30_000;

/** Open a session by the key in the address, go on with the one of this tab, or show a certificate. */
export async function openSession(): Promise<Session> {
  const key = /^#key=(.+)$/.exec(location.hash)?.[1];
  if (key !== undefined) {
    // At once, so that the key is not in the history, a bookmark or a screenshot.
    history.replaceState(null, "", location.pathname + location.search);
    const session = await ask("POST", key);
    if (session) return session;
  }
  const token = sessionStorage.getItem(KEPT);
  const session = (token && (await ask("GET", token))) || (await ask("POST", "")) || (await ask("GET", await borrow()));
  if (!session) throw new SessionOver();
  return session;
}

/** Ask the other tabs of this page for their session. Resolves to its token, or to "". */
async function borrow(): Promise<string> {
  const tabs = new BroadcastChannel(KEPT);
  const found = new Promise<string>((done) => {
    tabs.onmessage = ({ data }) => data && done(String(data));
    window.setTimeout(() => done(""), BORROW_MAX);
  });
  tabs.postMessage("");
  return found.finally(() => tabs.close());
}

/** Lend a session to new tabs, but not to the page of a stranger who took the port of an ended server. */
export function lend({ identity, token }: Session): void {
  const tabs = new BroadcastChannel(KEPT);
  tabs.onmessage = async ({ data }) => {
    if (!data && identity && (await isServer(identity).catch(() => false))) tabs.postMessage(token);
  };
}

async function ask(method: string, secret: string): Promise<Session | null> {
  const headers = { Authorization: `Bearer ${secret}` };
  const answer = await fetch("/session", { method, headers });
  if (!answer.ok) return null;
  // Only a new session has a token in its answer.
  const session = { token: secret, ...((await answer.json()) as object) } as Session;
  sessionStorage.setItem(KEPT, session.token);
  return session;
}

/** Calls to the daemon within one session. After `disconnect` they fail until `connect`. */
export class Api {
  #version = `1.${OLDEST}`;
  #connected = true; // the server has just answered for the session

  constructor(readonly session: Session) {}

  /** Check who answers, and choose the newest API version that the daemon and this page know. */
  async connect(): Promise<void> {
    // When the server has ended, another user of the machine can listen at its port.
    if (!this.#connected && this.session.identity && !(await isServer(this.session.identity))) throw new SessionOver();
    this.#connected = true;
    const answer = await this.#fetch("/api/_ping", {}, READ_MAX);
    const minor = Number(/^1\.(\d+)$/.exec(answer.headers.get("Api-Version") ?? "")?.[1]);
    if (minor) this.#version = `1.${Math.max(OLDEST, Math.min(NEWEST, minor))}`;
  }

  disconnect(): void {
    this.#connected = false;
  }

  async get(path: string, query: Query = {}, signal?: AbortSignal): Promise<Json> {
    const answer = await this.#fetch(this.#address(path, query), signal ? { signal } : {}, READ_MAX);
    return (await answer.json()) as Json;
  }

  async list(path: string, query: Query = {}, signal?: AbortSignal): Promise<readonly Json[]> {
    const found: unknown = await this.get(path, query, signal);
    return Array.isArray(found) ? (found as Json[]) : [];
  }

  /** Send a change. The server refuses it unless the session allows changes. */
  async post(path: string, body: object, query: Query = {}): Promise<Json> {
    const headers = { "Content-Type": "application/json" };
    const init = { method: "POST", body: JSON.stringify(body), headers };
    const answer = await (await this.#fetch(this.#address(path, query), init, CHANGE_MAX)).text();
    return answer.trim() ? (JSON.parse(answer) as Json) : {};
  }

  async delete(path: string): Promise<void> {
    await this.#fetch(this.#address(path, {}), { method: "DELETE" }, CHANGE_MAX);
  }

  /** Start to read an answer that may not end. Returns once its headers have arrived. */
  open(path: string, query: Query = {}, signal?: AbortSignal): Promise<Response> {
    return this.#fetch(this.#address(path, query), signal ? { signal } : {});
  }

  #address(path: string, query: Query): string {
    const words = Object.entries(query).map(
      ([name, value]) => [name, typeof value === "string" ? value : JSON.stringify(value)] as const,
    );
    const search = new URLSearchParams(words.map(([name, value]) => [name, value])).toString();
    return `/api/v${this.#version}${path}${search ? `?${search}` : ""}`;
  }

  /** Make a call. If `limit` is given, the answer must begin within so many milliseconds. */
  async #fetch(address: string, init: RequestInit, limit?: number): Promise<Response> {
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
}

function silence(limit: number): Refused {
  const rest = limit === CHANGE_MAX ? " The change may still be made." : " Are more than half of the managers running?";
  return new Refused(503, `The daemon has not answered for ${limit / 1000} seconds.${rest}`);
}

/** Whether the server knows `identity`. It proves that without saying it. */
async function isServer(identity: string): Promise<boolean> {
  const hex = (bytes: Uint8Array): string => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  const bytes = new TextEncoder();
  const number = hex(crypto.getRandomValues(new Uint8Array(16)));
  const answer = await fetch(`/session/proof?of=${number}`, { cache: "no-store" });
  if (!answer.ok) return false;
  const hash = { name: "HMAC", hash: "SHA-256" };
  const key = await crypto.subtle.importKey("raw", bytes.encode(identity), hash, false, ["sign"]);
  const proof = await crypto.subtle.sign("HMAC", key, bytes.encode(number));
  return (await answer.json().catch(() => ({})) as Json)["proof"] === hex(new Uint8Array(proof));
}

function message(body: string, status: number): string {
  try {
    return String((JSON.parse(body) as Json)["message"]).replace(/^rpc error: code = \w+ desc = /, "");
  } catch {
    return body.trim().slice(0, 500) || `The daemon answered with status ${status}.`;
  }
}

/** Read the lines of an answer as JSON, as they arrive. */
export async function* lines(answer: Response): AsyncGenerator<Json> {
  const reader = answer.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  while (reader) {
    const { done, value } = await reader.read();
    if (done) return;
    const parts = (rest + value).split("\n");
    rest = parts.pop() ?? "";
    for (const part of parts) if (part.trim()) yield JSON.parse(part) as Json;
  }
}
