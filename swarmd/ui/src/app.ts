// What every view gets: the state of the swarm, the place in the page, and ways to change it.

import type { Api } from "./api.js";
import type { Child } from "./dom.js";
import type { Feed } from "./feed.js";
import type { Swarm } from "./model.js";

export interface App {
  readonly api: Api;
  readonly feed: Feed;
  readonly swarm: Swarm;
  /** The words of the address after the view: "#/services/ID" gives ["ID"]. */
  readonly path: readonly string[];
  readonly now: number;
  /** Show the page again, after a view changed its own state. */
  refresh(): void;
  /** Show a message for some seconds. Screen readers read it out. */
  tell(text: string): void;
}

export interface View {
  readonly title: string;
  show(app: App): Child;
  /** Start what the view needs beyond the model. Called after each `show`, so it must be cheap. */
  follow?(app: App): void;
  /** End what the view has started, as the stream of a log. */
  leave?(): void;
}
