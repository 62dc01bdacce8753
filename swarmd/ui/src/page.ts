// The one script of the page. `make ui` joins all modules into it, because a request for each takes long.

import { start } from "./main.js";

// Tests call these modules in an empty document, where nothing is started.
export * as actions from "./actions.js";
export * as attention from "./attention.js";
export * as certificate from "./certificate.js";
export * as dom from "./dom.js";
export * as facts from "./facts.js";
export * as history from "./history.js";
export * as join from "./join.js";
export * as logs from "./logs.js";
export * as model from "./model.js";
export * as networks from "./networks.js";
export * as objects from "./objects.js";
export * as parts from "./parts.js";
export * as reasons from "./reasons.js";
export * as settings from "./settings.js";
export * as topology from "./topology.js";
export * as words from "./words.js";

if (document.getElementById("main")) await start();
