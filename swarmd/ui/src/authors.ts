// Who changed a service, from the audit logs of the managers.

import type { App } from "./app.js";
import { type Child, h } from "./dom.js";
import { type Json, type Service, items, strings, text, time } from "./objects.js";
import { Poll } from "./poll.js";
import { clock } from "./words.js";

const ACTIONS: Readonly<Record<string, string>> = {
  "service-create": "created it",
  "service-update": "changed it",
  "service-run": "started a run",
  "service-rebalance": "rebalanced it",
};
// A change is logged when its request has ended, which may be after its event. So each is read twice.
const AGAIN_MILLISECONDS = 2000;
const PAUSE_MILLISECONDS = 300_000;

let asked = { service: "", version: 0, reads: 0 };
let known: { readonly service: string; readonly response: Json } | null = null;

const poll = new Poll((_, response) => {
  if (response) known = { service: asked.service, response };
  asked.reads += 1;
  return asked.reads === 1 ? AGAIN_MILLISECONDS : PAUSE_MILLISECONDS;
});

/** Read who changed a service, whenever it has changed. */
export function followAuthors(app: App, { id, version }: Service): void {
  poll.follow(app, `${id} ${version}`, () => {
    if (asked.service !== id || asked.version !== version) asked = { service: id, version, reads: 0 };
    return app.api.get(`/swarmd/services/${id}/audit`);
  });
}

/** Show the last changes of a service with their users, or nothing if the daemon does not tell. */
export function authorsSection(app: App, service: Service): Child {
  if (known?.service !== service.id) return null;
  const entries = [...items(known.response, "Entries")].reverse();
  const line = (entry: Json): Child => {
    const [at, action, detail] = [time(entry, "Time"), text(entry, "Action"), text(entry, "Detail")];
    const words = /^rollback(:|$)/.test(detail)
      ? detail.replace("rollback", "rolled it back")
      : `${ACTIONS[action] ?? action}${detail && `: ${detail}`}`;
    return h(
      "li",
      null,
      h("time", { datetime: new Date(at).toISOString() }, clock(at, app.now)),
      h("span", null, h("strong", null, h("bdi", null, text(entry, "User"))), ` ${words}`),
    );
  };
  return h(
    "section",
    { key: "authors", "aria-labelledby": "authors" },
    h("h2", { id: "authors" }, "Who changed it"),
    entries.length > 0
      ? h("ol.moments", null, entries.map(line))
      : h("p.quiet", null, "The audit log names nobody. It lacks changes that were made through a Docker Engine."),
    strings(known.response, "Warnings").map((warning) => h("p.quiet", null, warning)),
  );
}
