// Let the block of a task fly from where the task of the same slot was before, so that people see tasks move.

import type { Swarm } from "./model.js";
import type { Task } from "./objects.js";

const DURATION = 700; // milliseconds
const TOGETHER_MAX = 40; // flights that begin at the same time. More cannot be followed with the eye.

/** The tasks of each node at the last call. */
let known: Map<string, readonly Task[]> | null = null;

/** Start the flights of the tasks that have got a node since the last call. */
export function flights(swarm: Swarm): void {
  const before = known;
  known = new Map([...swarm.nodes.keys()].map((node) => [node, swarm.tasksOn(node)]));
  if (!before || matchMedia("(prefers-reduced-motion: reduce)").matches) return;
  const arrived = [...known].flatMap(([node, tasks]) => {
    if (tasks === before.get(node)) return [];
    const old = new Set(before.get(node)?.map((task) => task.id));
    return tasks.filter((task) => !old.has(task.id));
  });
  for (const task of arrived.slice(0, TOGETHER_MAX)) {
    const old = predecessor(task, swarm);
    if (old && old.node !== task.node) fly(block(old.id) ?? blocksOf(old.node), block(task.id));
  }
}

/** Forget the tasks, when their blocks are no longer shown. */
export function land(): void {
  known = null;
}

function predecessor(task: Task, swarm: Swarm): Task | undefined {
  if (task.slot === 0) return undefined;
  return swarm.tasksOf(task.service).find((other) => other.slot === task.slot && other.created < task.created);
}

const block = (id: string): HTMLElement | null => document.querySelector(`[data-task="${CSS.escape(id)}"]`);
/** Return the place of a node's blocks. A task that has ended has no block of its own. */
const blocksOf = (node: string): HTMLElement | null => document.querySelector(`[data-node="${CSS.escape(node)}"] .blocks`);

function fly(from: HTMLElement | null, to: HTMLElement | null): void {
  if (!from || !to) return;
  const [start, end] = [from.getBoundingClientRect(), to.getBoundingClientRect()];
  // A copy flies, because columns cut off what is outside of them.
  const copy = to.cloneNode(true) as HTMLElement;
  copy.removeAttribute("data-task");
  copy.classList.add("flying");
  copy.style.left = `${end.left}px`;
  copy.style.top = `${end.top}px`;
  document.body.append(copy);
  const away = `translate(${start.left - end.left}px, ${start.top - end.top}px)`;
  const timing = { duration: DURATION, easing: "cubic-bezier(0.3, 0, 0.2, 1)" };
  copy.animate([{ transform: away }, { transform: "none" }], timing).onfinish = () => copy.remove();
  to.animate([{ opacity: 0 }, { opacity: 0, offset: 0.95 }, { opacity: 1 }], timing);
}
