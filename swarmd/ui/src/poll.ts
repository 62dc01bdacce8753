// Read again and again what swarmd has no stream for.

import type { App } from "./app.js";
import type { Json } from "./objects.js";

const RETRY_MILLISECONDS = 15_000;

/** Repeats one read while the page is visible, never two at a time. A Docker Engine is not asked. */
export class Poll {
  #subject = "";
  #due = 0;
  #isReading = false;
  #timer = 0;

  /** `take` gets each response, or null after an error, and returns the milliseconds until the next read. */
  constructor(readonly take: (app: App, response: Json | null) => number) {}

  /** Read if it is time, and at once if `subject` is a new one. Call it after each `show`. */
  follow(app: App, subject: string, read: () => Promise<Json>): void {
    if (!app.feed.ours || app.feed.line !== "live" || document.hidden || this.#isReading) return;
    if (subject === this.#subject && performance.now() < this.#due) return;
    this.#subject = subject;
    this.#isReading = true;
    void read()
      .catch(() => null) // an older swarmd, a Docker Engine leader, no leader: the page does without
      .then((response) => {
        const wanted = this.take(app, response);
        const pause = response ? wanted : RETRY_MILLISECONDS;
        this.#isReading = false;
        this.#due = performance.now() + pause - 1; // timers are rounded
        window.clearTimeout(this.#timer);
        this.#timer = window.setTimeout(() => app.refresh(), pause);
        app.refresh();
      });
  }
}
