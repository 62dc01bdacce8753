// Describe the page as plain values and change only the parts of the document that differ.
//
// `h` makes a description of an element. `patch` compares it with the one shown before. A
// description that is the same object as before is skipped, so a view can keep those of parts that
// did not change. Every text passes `harmless` and is set as text, never as markup.

import { harmless } from "./words.js";

type Handler = (event: never) => void;
type Value = string | number | boolean | null | undefined | Handler | Record<string, string>;
export type Props = { key?: string; [name: string]: Value };
export interface Described {
  readonly tag: string;
  readonly props: Props;
  readonly children: readonly Flat[];
}
type Flat = Described | string;
export type Child = Flat | number | null | undefined | false | readonly Child[];

const shown = new WeakMap<Element, readonly Flat[]>();

/** Describe an element. `tag` may end with classes: "p.note.small". */
export function h(tag: string, props?: Props | null, ...children: Child[]): Described {
  const own = props ?? {};
  if (!tag.includes(".")) return { tag, props: own, children: flat(children) };
  const [name = "div", ...classes] = tag.split(".");
  const all = own["class"] ? [...classes, own["class"]] : classes;
  return { tag: name, props: { ...own, class: all.join(" ") }, children: flat(children) };
}

function flat(children: readonly Child[], into: Flat[] = []): Flat[] {
  for (const child of children) {
    if (child === null || child === undefined || child === false || child === "") continue;
    if (Array.isArray(child)) flat(child as readonly Child[], into);
    else if (typeof child === "number") into.push(String(child));
    else into.push(child as Flat);
  }
  return into;
}

/** Make the children of `parent` look as described. The focus stays where it was. */
export function patch(parent: Element, ...children: Child[]): void {
  const focused = document.activeElement;
  const after = flat(children);
  patchChildren(parent, shown.get(parent) ?? [], after);
  shown.set(parent, after);
  if (focused instanceof HTMLElement && focused !== document.activeElement && focused.isConnected) {
    focused.focus({ preventScroll: true });
  }
}

function keyOf(item: Flat): string | undefined {
  return typeof item === "string" ? undefined : item.props.key;
}

function sameKind(before: Flat, after: Flat): boolean {
  if (typeof before === "string" || typeof after === "string") return typeof before === typeof after;
  return before.tag === after.tag && before.props.key === after.props.key;
}

function patchChildren(parent: Element, before: readonly Flat[], after: readonly Flat[]): void {
  const isAlike = before.length === after.length && before.every((was, at) => sameKind(was, after[at] as Flat));
  if (!isAlike || after.length === 0) return rearrange(parent, before, after);
  for (let at = 0, node = parent.firstChild; node && at < after.length; at += 1, node = node.nextSibling) {
    if (before[at] !== after[at]) change(node, before[at] as Flat, after[at] as Flat);
  }
}

/** Add, remove and move children, and change those that stay. */
function rearrange(parent: Element, before: readonly Flat[], after: readonly Flat[]): void {
  const nodes = Array.from(parent.childNodes);
  const from = matches(before, after);
  const kept = new Set(from);
  nodes.forEach((node, at) => {
    if (!kept.has(at)) node.remove();
  });
  let place = parent.firstChild;
  after.forEach((item, at) => {
    const old = from[at] ?? -1;
    const node = nodes[old];
    const was = before[old];
    if (node === undefined || was === undefined) {
      parent.insertBefore(create(item), place);
      return;
    }
    if (was !== item) change(node, was, item);
    if (node === place) place = node.nextSibling;
    else parent.insertBefore(node, place);
  });
}

/** Return for each new child the index of the old one that becomes it, or -1. */
function matches(before: readonly Flat[], after: readonly Flat[]): number[] {
  const keyed = new Map<string, number>();
  const free: number[] = [];
  before.forEach((item, at) => {
    const key = keyOf(item);
    if (key === undefined) free.push(at);
    else keyed.set(key, at);
  });
  let next = 0;
  return after.map((item) => {
    const key = keyOf(item);
    const at = key === undefined ? free[next] : keyed.get(key);
    const old = at === undefined ? undefined : before[at];
    if (at === undefined || old === undefined || !sameKind(old, item)) return -1;
    if (key === undefined) next += 1;
    else keyed.delete(key);
    return at;
  });
}

function create(item: Flat): Node {
  if (typeof item === "string") return document.createTextNode(harmless(item));
  const element = document.createElement(item.tag);
  for (const name in item.props) set(element, name, undefined, item.props[name]);
  for (const child of item.children) element.append(typeof child === "string" ? harmless(child) : create(child));
  return element;
}

function change(node: Node, before: Flat, after: Flat): void {
  if (typeof after === "string" || typeof before === "string") {
    if (before !== after) (node as Text).data = harmless(String(after));
    return;
  }
  const element = node as HTMLElement;
  for (const name of Object.keys(before.props)) {
    if (!(name in after.props)) set(element, name, before.props[name], undefined);
  }
  for (const [name, value] of Object.entries(after.props)) {
    set(element, name, before.props[name], value);
  }
  patchChildren(element, before.children, after.children);
}

function set(element: HTMLElement, name: string, before: Value, after: Value): void {
  if (name === "key") return;
  if (name === "value" || name === "checked") {
    const input = element as HTMLInputElement;
    if (before !== after) Object.assign(input, { [name]: after });
  } else if (before === after) {
    return;
  } else if (name === "style") {
    const rules = (after ?? {}) as Record<string, string>;
    for (const rule of Object.keys((before ?? {}) as object)) {
      if (!(rule in rules)) element.style.removeProperty(rule);
    }
    for (const [rule, value] of Object.entries(rules)) element.style.setProperty(rule, value);
  } else if (name.startsWith("on")) {
    Object.assign(element, { [name]: after ?? null });
  } else if (after === null || after === undefined || after === false) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, after === true ? "" : harmless(String(after)));
  }
}
