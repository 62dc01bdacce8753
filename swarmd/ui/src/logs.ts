// Follow the log of a service.

import { Api } from "./api.js";
import type { Described } from "./dom.js";
import { plainLine } from "./words.js";

export interface Line {
  readonly number: number;
  readonly time: number;
  readonly task: string;
  readonly text: string;
  /** Whether it was written to standard error. */
  readonly error: boolean;
  /** The line as it is shown, kept because there may be thousands. */
  shown: Described | null;
}

const LINES_MAX = 2000; // lines kept. At the limit the oldest are dropped.
const LINE_MAX = 1 << 14; // characters of a line. The rest of a longer one is not shown.
const TAIL = 200; // lines of each task that are read from before

export class Log {
  lines: Line[] = [];
  ended = "";
  #stop = new AbortController();
  #count = 0;

  constructor(
    readonly service: string,
    readonly terminal: boolean,
    readonly changed: () => void,
  ) {}

  /** Read the log until it ends or `stop` is called. */
  async follow(api: Api): Promise<void> {
    const query = { follow: "1", stdout: "1", stderr: "1", timestamps: "1", details: "1", tail: String(TAIL) };
    try {
      const answer = await api.open(`/services/${this.service}/logs`, query, this.#stop.signal);
      const reader = answer.body?.getReader();
      const split = this.terminal ? plainLines() : frames();
      while (reader) {
        const { done, value } = await reader.read();
        if (done) break;
        for (const [error, text] of split(value)) this.#take(error, text);
        this.changed();
      }
      this.ended = "The log has ended.";
    } catch (error) {
      this.ended = error instanceof Error ? error.message : String(error);
    }
    if (!this.#stop.signal.aborted) this.changed();
  }

  stop(): void {
    this.#stop.abort();
  }

  #take(error: boolean, raw: string): void {
    const [time = "", details = "", ...text] = raw.replace(/\n$/, "").split(" ");
    const task = /com\.docker\.swarm\.task\.id=(\w+)/.exec(details)?.[1] ?? "";
    this.#count += 1;
    const words = plainLine(text.join(" "));
    const line = { number: this.#count, time: Date.parse(time), task, text: words, error, shown: null };
    // Lines of different nodes arrive almost, but not quite, in order.
    let place = this.lines.length;
    while (place > 0 && (this.lines[place - 1]?.time ?? 0) > line.time) place -= 1;
    this.lines.splice(place, 0, line);
    if (this.lines.length > LINES_MAX) this.lines.shift();
  }
}

type Split = (data: Uint8Array) => [error: boolean, text: string][];

/** Return a function that takes frames apart: a stream's number, three zeros, a length, the text. */
export function frames(): Split {
  const decoder = new TextDecoder();
  let rest = new Uint8Array();
  return (data) => {
    const all = new Uint8Array(rest.length + data.length);
    all.set(rest);
    all.set(data, rest.length);
    const view = new DataView(all.buffer);
    const found: [boolean, string][] = [];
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

/** Return a function that splits the log of a service with a terminal, which has no frames. */
export function plainLines(): Split {
  const decoder = new TextDecoder();
  let rest: string[] = []; // the pieces of the last, unfinished line
  let length = 0;
  return (data) => {
    const [end = "", ...others] = decoder.decode(data, { stream: true }).split("\n");
    if (length < LINE_MAX) rest.push(end.slice(0, LINE_MAX - length));
    length += end.length;
    const last = others.pop();
    if (last === undefined) return [];
    const lines = [rest.join(""), ...others.map((text) => text.slice(0, LINE_MAX))];
    rest = [last.slice(0, LINE_MAX)];
    length = last.length;
    return lines.map((text) => [false, text]);
  };
}
