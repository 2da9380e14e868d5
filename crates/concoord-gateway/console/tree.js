// The state of an object as a tree. The gateway sends its top, and other parts on request.

import { notationOf, textOf, typedValue } from "./cells.js";
import { loadApi, parentClassOf } from "./classes.js";
import { element } from "./dom.js";
import { number } from "./format.js";
import { nullFor, poll, read } from "./gateway.js";
import { empty, muted, needs, Panel } from "./widgets.js";

/** Small branches of the root are open at first. */
const OPEN_SIZE_MAX = 5;
/** The page asks at once when it learns of a change, so this only covers a history that is off. */
const PAUSE_MS = 3000;
/** A `SortedDict` may have millions of items, so the tree has only one page of it. */
const PAGE_ITEMS = 20;

/** The key of the timers of a hosted object, which follow its attributes. */
export const TIMERS = "<timers>";

export const statePath = (className) => `objects/${encodeURIComponent(className)}/state`;

/** Whether a node has children. They may all be left out. A text that is cut has none. */
const isBranch = (node) => node.children?.length > 0 || node.next === 0;

const isPaged = (node) => node.type === "SortedDict" && node.size > PAGE_ITEMS;

/** Whether an edit can name a child. The items of a set have no names, and the name `1` means the key `'1'` if that exists. */
const hasPath = (child, outer) =>
  !["set", "frozenset"].includes(outer.type) && !outer.children.some((other) => other.key === `'${child.key}'`);

/** Loads the rest of each shortened text below a node that is the name of another object. A link needs all of it. */
export async function completeNames(object, node, signal, path = []) {
  if (node.type === "str" && node.truncated && parentAt(object.class, path)) {
    const query = { name: object.name, path: JSON.stringify(path) };
    Object.assign(node, await read(statePath(object.class), query, signal).catch(nullFor("not-found")));
  }
  await Promise.all((node.children ?? []).map((child) => completeNames(object, child, signal, [...path, child.step])));
}

/** Returns the class of the objects that the value at a path names. A number is the position of an item. */
const parentAt = (className, path) => parentClassOf(className, path.filter((step) => typeof step === "string").join("."));

/** Returns the name of a node in the path of an edit. */
function nameInEdit({ key, step }) {
  if (typeof step === "string" && /^[a-z]\w*$/i.test(step)) return step;
  return /^['"]/.test(key) || !key.includes(".") ? key : JSON.stringify(key);
}

/** Returns the node below `outer` that the path of an edit names, if it is loaded. */
function nodeBelow(outer, path) {
  for (const child of outer?.children ?? []) {
    const name = nameInEdit(child);
    if (!`${path}.`.startsWith(`${name}.`) || !hasPath(child, outer)) continue;
    return path === name ? child : nodeBelow(child, path.slice(name.length + 1));
  }
  return undefined;
}

export class StateTree extends Panel {
  #className;
  #read;
  #root;
  #onChoice;
  /** By the JSON of a path: whether the user has opened it, and how many pages of it. */
  #isOpen = new Map();
  #pages = new Map();
  /** Where the page of a `SortedDict` begins. Beyond the end, it has the last items, and so follows new ones. */
  #offsets = new Map();
  /** The texts at the last refresh, by the JSON of their path. */
  #texts = new Map();

  /** `onChoice` gets the value that the user clicks, as `EditPanel.choose` takes it. */
  constructor(object, signal, onChoice) {
    super("State", { denial: needs("Showing the attributes", "--admin") });
    this.#className = object.class;
    this.#onChoice = onChoice;
    this.#read = (path, offset) =>
      read(statePath(object.class), { name: object.name, path: JSON.stringify(path), offset }, signal).catch(
        nullFor("not-found"),
      );
    const refresh = async () => {
      const [root] = await Promise.all([this.#read([]), loadApi()]);
      if (root) await this.#complete(root, []);
      if (root) await completeNames(object, root, signal);
      this.#root = root;
      this.#draw();
    };
    this.refresh = poll(signal, PAUSE_MS, refresh, this.showProblem);
  }

  /** Returns the node at the path of an edit, if it is loaded. */
  nodeAt(path) {
    return nodeBelow(this.#root, path);
  }

  #opens(node, path) {
    const isSmall =
      path.length === 1 && node.key !== TIMERS && !node.truncated && node.children?.length <= OPEN_SIZE_MAX;
    return path.length === 0 || (this.#isOpen.get(JSON.stringify(path)) ?? isSmall);
  }

  /** Loads the parts that the user has asked for. The object may have changed meanwhile. */
  async #complete(node, path) {
    const isOpen = isBranch(node) && this.#opens(node, path);
    if (!isPaged(node)) await this.#extend(node, path, isOpen);
    else if (isOpen) await this.#loadPage(node, path);
    if (isOpen) await Promise.all((node.children ?? []).map((child) => this.#complete(child, [...path, child.step])));
  }

  async #loadPage(node, path) {
    const wanted = this.#offsets.get(JSON.stringify(path)) ?? 0;
    const offset = wanted < node.size ? wanted : node.size - PAGE_ITEMS;
    const page = await this.#read(path, offset);
    if (page?.children?.length) Object.assign(node, page, { offset, children: page.children.slice(0, PAGE_ITEMS) });
  }

  async #extend(node, path, isOpen) {
    const pages = this.#pages.get(JSON.stringify(path)) ?? 0;
    if (path.length > 0 && node.truncated && (isOpen || pages > 0)) Object.assign(node, await this.#read(path));
    for (let page = 1; page <= pages && node.truncated && node.next && (isOpen || !isBranch(node)); page++) {
      const more = await this.#read(path, node.next);
      if (!more) break;
      if (isBranch(node)) node.children.push(...(more.children ?? []));
      else node.text = node.text.replace(/…$/, "") + more.text;
      Object.assign(node, { truncated: more.truncated, next: more.next });
    }
  }

  #draw() {
    const root = this.#root;
    if (!root) return this.show(empty("The object does not exist."));
    const before = this.#texts;
    this.#texts = new Map();
    const content = isBranch(root)
      ? this.#children(root, [], before)
      : element("li", {}, textOf(root), this.#more(root, []));
    this.show(element("ul.tree.padded", {}, content));
  }

  #children(node, path, before) {
    const items = (node.children ?? []).map((child) => this.#item(child, [...path, child.step], before));
    if (isPaged(node)) return [this.#pager(node, path), items];
    return [items, node.truncated && element("li", { key: "more" }, this.#more(node, path))];
  }

  #item(node, path, before) {
    const id = JSON.stringify(path);
    const isOpen = isBranch(node) && this.#opens(node, path);
    const onclick = () => {
      this.#isOpen.set(id, !isOpen);
      this.#draw();
      if (!isOpen && node.truncated) this.refresh();
    };
    const key = isBranch(node)
      ? element("button.toggle.key", { onclick, ariaExpanded: isOpen }, node.key)
      : element("span.key", {}, node.key);
    const parent = parentAt(this.#className, path);
    const text = isBranch(node) ? element("code.preview", {}, !isOpen && notationOf(node)) : textOf(node, parent);
    // Another key makes a new element, whose animation marks the change.
    const last = before.get(id) ?? { text: node.text, changes: 0 };
    const changes = last.changes + (last.text === node.text ? 0 : 1);
    this.#texts.set(id, { text: node.text, changes });
    text.key = changes;
    text.classList.toggle("changed", changes > 0);
    const type = element(
      "span.type",
      {},
      node.type,
      (isBranch(node) || node.truncated) && node.size >= 0 && ` · ${number(node.size)}`,
    );
    const rest = isOpen
      ? element("ul", {}, this.#children(node, path, before))
      : !isBranch(node) && this.#more(node, path);
    return element("li", { key: id }, element("div.node", { onclick: (click) => this.#choose(click, path) }, key, text, type), rest);
  }

  async #choose(click, path) {
    // The user may select a text to copy it.
    if (click.target.closest("a, button") || !getSelection().isCollapsed) return;
    const nodes = [];
    for (const step of path) {
      const outer = nodes.at(-1) ?? this.#root;
      const inner = outer.children.find((child) => child.step === step);
      if (!hasPath(inner, outer)) break;
      nodes.push(inner);
    }
    const shown = nodes.at(-1);
    if (!shown || nodes[0].key === TIMERS) return;
    // A request for the value itself gives more of it. If that request fails, the user types the value.
    const more = typedValue(shown) ? null : await this.#read(path.slice(0, nodes.length)).catch(() => null);
    this.#onChoice({ path: nodes.map(nameInEdit).join("."), node: more ?? shown, isContainer: nodes.length < path.length });
  }

  #pager({ offset = 0, children = [], size }, path) {
    const end = offset + children.length;
    const button = (text, target, isEnabled) => {
      const onclick = () => {
        this.#offsets.set(JSON.stringify(path), target);
        this.refresh();
      };
      return element("button", isEnabled ? { onclick } : { ariaDisabled: true }, text);
    };
    return element(
      "li.actions",
      { key: "pager" },
      button("First", 0, offset > 0),
      button("Previous", Math.max(0, offset - PAGE_ITEMS), offset > 0),
      button("Next", end, end < size),
      button("Last", Infinity, end < size),
      end > 0 && muted(`${number(offset + 1)}–${number(end)} of ${number(size)}`),
    );
  }

  #more(node, path) {
    const id = JSON.stringify(path);
    const onclick = () => {
      this.#pages.set(id, (this.#pages.get(id) ?? 0) + 1);
      this.refresh();
    };
    const left = isBranch(node) && node.size - (node.children?.length ?? 0);
    return node.truncated && element("button", { onclick }, "Show more", left > 0 && ` (${number(left)} left)`);
  }
}
