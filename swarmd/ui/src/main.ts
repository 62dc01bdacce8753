// Start the page: open the session, follow the daemon, show the view that the address names.

import type { App, View } from "./app.js";
import { Api, SessionOver, type Session, lend, openSession } from "./api.js";
import { notices } from "./attention.js";
import { AUDIT } from "./audit.js";
import { CLUSTER } from "./cluster.js";
import { type Child, h, patch } from "./dom.js";
import { followDrains } from "./drains.js";
import { Feed } from "./feed.js";
import { JOIN } from "./join.js";
import { Swarm } from "./model.js";
import { NETWORKS } from "./networks.js";
import { state } from "./parts.js";
import { isAdmin, roleText } from "./rights.js";
import { followSchedules } from "./schedules.js";
import { SERVICES } from "./services.js";
import { followStacks } from "./stacks.js";
import { TOPOLOGY } from "./topology.js";
import { WHY } from "./why.js";
import { clock, count } from "./words.js";

const VIEWS: Readonly<Record<string, View>> = {
  cluster: CLUSTER,
  topology: TOPOLOGY,
  services: SERVICES,
  why: WHY,
  join: JOIN,
  networks: NETWORKS,
  audit: AUDIT,
};
const BRAND = h("strong.brand", null, h("img", { src: "icon.svg", alt: "" }), "Swarm");
const CLOCK = 10_000; // milliseconds after which texts like "3 minutes ago" are shown again
const FRAME_MAX = 1000; // milliseconds to wait for a frame. A browser makes none for a hidden page.
const PAUSE_MAX = 100; // milliseconds that a change may wait for others
const REST = 4; // how much longer the page rests than it works, while much changes
const SAVED_MAX = 300; // milliseconds of earlier rest that count, so that a few changes in a row do not wait
const NEWS = 8000; // milliseconds for which a message is shown

const [top, nav, main, news] = ["top", "nav", "main", "news"].map((id) => document.getElementById(id)) as [
  HTMLElement,
  HTMLElement,
  HTMLElement,
  HTMLElement,
];

/** Return the name of the view in the address and what follows it. */
function route(): [string, string[]] {
  const [name = "", ...path] = location.hash.replace(/^#\/?/, "").split("/");
  return Object.hasOwn(VIEWS, name) ? [name, path] : ["cluster", []];
}

class Page {
  readonly #swarm = new Swarm();
  readonly #api: Api;
  readonly #feed: Feed;
  #due = false;
  #isOver = false;
  /** The time until which the page rests, because it has just been shown. */
  #rests = 0;
  #view = "";
  #address = "";

  constructor(readonly session: Session) {
    this.#api = new Api(session);
    this.#feed = new Feed(this.#api, this.#swarm, () => this.refresh());
  }

  async run(): Promise<never> {
    window.addEventListener("hashchange", () => this.#show());
    document.querySelector(".skip")?.addEventListener("click", (event) => {
      event.preventDefault(); // the address names the view
      main.focus();
    });
    main.addEventListener("keydown", (event) => {
      if (event.key === "Escape") main.querySelector<HTMLElement>(".detail .close")?.click();
    });
    document.addEventListener("visibilitychange", () => this.refresh());
    window.setInterval(() => this.refresh(), CLOCK);
    // Later, so that the first calls do not wait for the layout.
    window.setTimeout(() => this.refresh(), PAUSE_MAX);
    return this.#feed.run().finally(() => (this.#isOver = true));
  }

  /** Show the page soon, once for all changes until then. */
  refresh(): void {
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

  #show(): void {
    if (this.#isOver) return;
    this.#due = false;
    const begun = performance.now();
    const [name, path] = route();
    const view = VIEWS[name] ?? CLUSTER;
    const app: App = {
      api: this.#api,
      feed: this.#feed,
      swarm: this.#swarm,
      path,
      now: Date.now(),
      refresh: () => this.refresh(),
      tell,
    };
    const loaded = this.#swarm.nodes.size > 0;
    patch(top, this.#header(loaded));
    patch(nav, navigation(name, app));
    patch(main, loaded ? view.show(app) : this.#waiting());
    document.documentElement.dataset["live"] = { live: "yes", connecting: "no", lost: "lost" }[this.#feed.line];
    main.dataset["view"] = name;
    if (loaded) for (const follow of [view.follow, followDrains, followSchedules, followStacks]) follow?.(app);
    if (loaded && (!this.#view || this.#address !== location.hash)) this.#arrived(name);
    const ended = performance.now();
    const owed = Math.max(this.#rests, begun - SAVED_MAX) + (1 + REST) * (ended - begun);
    this.#rests = Math.min(ended + PAUSE_MAX, owed);
  }

  /** Start at the top, at the link to where the user was, or stay at the link that was followed. */
  #arrived(name: string): void {
    const isOther = this.#view !== name;
    if (this.#view && isOther) VIEWS[this.#view]?.leave?.();
    const isBack = this.#address.startsWith(`${location.hash}/`);
    const back = isBack ? main.querySelector<HTMLElement>(`a[href="${CSS.escape(this.#address)}"]`) : null;
    if (this.#view && (isOther || document.activeElement === document.body)) {
      if (!back) window.scrollTo(0, 0);
      (back ?? main).focus({ preventScroll: !back });
    }
    const current = nav.querySelector("[aria-current]")?.getBoundingClientRect();
    const links = nav.querySelector("ul");
    if (current && links) {
      // Not by scrollIntoView, after which the next Tab would begin there.
      const place = links.getBoundingClientRect();
      links.scrollLeft += current.left - place.left - (place.width - current.width) / 2;
    }
    document.title = `${main.querySelector("h1")?.textContent ?? ""} · Swarm`;
    this.#view = name;
    this.#address = location.hash;
  }

  #waiting(): Child {
    if (this.#feed.line === "connecting") return h("p.waiting", null, "Reading the swarm …");
    return [
      h("h1", null, "The swarm cannot be read"),
      h("p", null, this.#swarm.lost),
      h("p", null, "The page tries again by itself. A browser can show it in five windows at a time."),
    ];
  }

  #header(loaded: boolean): Child {
    const { line } = this.#feed;
    const { lost, heard, user } = this.#swarm;
    const words = { connecting: "connecting", live: "live", lost: heard ? `as of ${clock(heard, Date.now())}` : "not connected" };
    const tone = line === "live" ? "good" : line === "lost" ? "bad" : "busy";
    return [
      BRAND,
      // In its place, so that the page does not jump when the connection is lost.
      loaded && (line === "lost" ? h("span.problem", null, lost) : h("span.where", null, this.session.daemon)),
      h(
        "span.right",
        null,
        user && h("span.user", null, h("span.unseen", null, "Signed in as "), h("bdi", null, user.name), " ", h("span.quiet", null, roleText(user))),
        !this.session.changes && h("span.tag", null, "read-only"),
        state(tone, words[line]),
      ),
    ];
  }
}

let silence = 0;

function tell(text: string): void {
  patch(news, text);
  window.clearTimeout(silence);
  silence = window.setTimeout(() => patch(news), NEWS);
}

function navigation(current: string, app: App): Child {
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
        badge && h("span.badge", { "aria-label": count(urgent, "warning") }, urgent),
      ),
    );
  });
  return h("ul", null, links);
}

function over(): void {
  document.title = "Session over · Swarm";
  document.documentElement.dataset["live"] = "no";
  patch(top, BRAND);
  patch(nav);
  patch(
    main,
    h("h1", null, "This page has no session"),
    h("p", null, "Each address works once, in one browser, until its program ends. Get a new one:"),
    h("pre", null, "swarmctl ui"),
  );
}

/** Show the swarm until the session is over. */
export async function start(): Promise<void> {
  try {
    const session = await openSession();
    lend(session);
    await new Page(session).run().catch((error) => {
      // Loaded again, the page opens a new session by its certificate. Without one, a stranger may answer.
      if (!(error instanceof SessionOver) || session.identity) throw error;
      location.reload();
    });
  } catch (error) {
    if (!(error instanceof SessionOver)) throw error;
    over();
  }
}
