// What the page offers to its user. The daemon decides what is allowed; this only spares the 403.

import type { App } from "./app.js";
import type { Service, User } from "./objects.js";
import { stackOf } from "./settings.js";
import { list } from "./words.js";

/** Whether the user may read tokens and the audit log. A daemon without roles lets everybody. */
export const isAdmin = ({ swarm }: App): boolean => !swarm.user || swarm.user.role === "admin";

/** Whether the page may change nodes and make join tokens. */
export const mayAdminister = (app: App): boolean => app.api.session.changes && isAdmin(app);

/** Whether the page may change this service. */
export const mayChange = (app: App, service: Service): boolean => mayChangeStack(app, stackOf(service.spec));

/** Whether the page may change the services of this stack. */
export function mayChangeStack(app: App, stack: string): boolean {
  const { user } = app.swarm;
  const isOwn = user?.role === "deployer" && user.stacks.includes(stack);
  return app.api.session.changes && (isAdmin(app) || isOwn);
}

/** Return "viewer", or "deployer of blog and shop". */
export function roleText({ role, stacks }: User): string {
  return role === "deployer" && stacks.length > 0 ? `deployer of ${list(stacks)}` : role;
}
