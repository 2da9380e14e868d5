// Builds the page. Texts are never parsed as HTML, and can't hide or reorder what is around them.

/** Control characters, marks of direction, and others without a shape; not the joiner in an emoji. */
const INVISIBLE = /((?!(?<=\p{Emoji}|\ufe0f)\u200d\p{Extended_Pictographic})[\p{Cc}\p{Cf}\p{Cs}\p{Zl}\p{Zp}])/u;
/** Words that are written from right to left. They would pull the numbers after them to their left. */
const RIGHT_TO_LEFT = /((?:[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc]+ ?)+(?<! ))/u;
const ESCAPES = { "\r": "\\r", "\t": "\\t" };

export const $ = (selector) => document.querySelector(selector);

/**
 * Creates an element, as in `element("p.muted", {}, text)`. The content may have elements, texts and
 * lists. Empty values are left out. The property `key` identifies the element for `show`.
 */
export function element(selector, properties, ...content) {
  const [tag, ...classes] = selector.split(".");
  const node = Object.assign(document.createElement(tag), properties);
  node.classList.add(...classes.filter(Boolean));
  node.append(...nodesOf(content));
  return node;
}

/**
 * Replaces the content of an element, but keeps the nodes that are there already. So the focus, a
 * selection and open details survive a refresh, and screen readers are silent.
 */
export function show(parent, ...content) {
  const nodes = nodesOf(content);
  const keys = new Set(nodes.map((node) => node.key));
  const keyed = new Map();
  for (const old of [...parent.children].filter((child) => child.key !== undefined)) {
    if (keys.has(old.key)) keyed.set(old.key, old);
    else old.remove();
  }
  nodes.forEach((node, at) => {
    const here = parent.childNodes[at] ?? null;
    const old = keyed.get(node.key) ?? (here?.key === node.key ? here : null);
    const kept = old?.nodeName === node.nodeName ? old : node;
    if (kept !== here) parent.insertBefore(kept, here);
    if (kept !== node) update(kept, node);
  });
  while (parent.childNodes.length > nodes.length) parent.lastChild.remove();
}

/** Makes an old node equal to a new one. */
function update(old, node) {
  if (node instanceof Text) {
    if (old.data !== node.data) old.data = node.data;
    return;
  }
  for (const name of new Set([...old.getAttributeNames(), ...node.getAttributeNames()])) {
    const value = node.getAttribute(name);
    if (name === "open" || value === old.getAttribute(name)) continue;
    // The content security policy forbids the attribute `style`, but not the property.
    if (name === "style") old.style = value;
    else if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  old.onclick = node.onclick;
  show(old, ...node.childNodes);
}

function nodesOf(content) {
  const parts = content.flat(Infinity).filter((part) => part || part === 0);
  return parts.flatMap((part) => (part instanceof Node ? part : textNodes(String(part))));
}

function textNodes(text) {
  const wrap = (tag, className, textContent) => Object.assign(document.createElement(tag), { className, textContent });
  const isolate = (part, at) => (at % 2 ? wrap("bdi", "", part) : part ? new Text(part) : []);
  const mark = (part) => (part === "\n" ? wrap("span", "break", part) : wrap("span", "escape", escape(part)));
  const reveal = (part, at) => (at % 2 ? mark(part) : part.split(RIGHT_TO_LEFT).flatMap(isolate));
  return text.split(INVISIBLE).flatMap(reveal);
}

function escape(character) {
  const digits = character.codePointAt(0).toString(16);
  return ESCAPES[character] ?? (digits.length > 4 ? `\\U${digits.padStart(8, 0)}` : `\\u${digits.padStart(4, 0)}`);
}

/** Whether a text has characters that the page shows as escapes. A line break is shown as one. */
export const hasEscapes = (text) => INVISIBLE.test(text.replaceAll("\n", ""));

/** Returns a text for places without elements, such as the title of the tab. */
export const plain = (...content) => element("span", {}, ...content).textContent;
