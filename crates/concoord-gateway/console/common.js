// Requests to the gateway, and helpers that build the page.

/** An error of the gateway (RFC 9457). */
export class Problem extends Error {
  constructor({ type, detail }) {
    super(detail);
    this.kind = type.split(":").pop();
  }
}

/** Sends a request with the token. Returns the JSON of the reply, or throws a Problem. */
export async function request(method, path, { query = {}, headers = {}, ...options } = {}) {
  const response = await fetch(`v1/${path}?${new URLSearchParams(query)}`, {
    method,
    headers: { Authorization: `Bearer ${sessionStorage.token}`, ...headers },
    ...options,
  });
  const json = JSON.parse(await response.text(), keepLargeIntegers);
  if (!response.ok) throw new Problem(json);
  return json;
}

/** JavaScript would round integers beyond 53 bits. */
function keepLargeIntegers(_, value, context) {
  const isRounded = Number.isInteger(value) && !Number.isSafeInteger(value);
  return isRounded && JSON.rawJSON ? JSON.rawJSON(context.source) : value;
}

export const $ = (selector) => document.querySelector(selector);

/** Creates an element, as in `element("p.muted", {}, text)`. Texts are never parsed as HTML. */
export function element(selector, properties, ...children) {
  const [tag, ...classes] = selector.split(".");
  const node = Object.assign(document.createElement(tag), properties);
  node.classList.add(...classes);
  node.append(...children);
  return node;
}

/** Changes an element only if needed, so that selections stay and screen readers are silent. */
export function set(node, text, className = node.className) {
  if (node.textContent !== text) node.textContent = text;
  node.className = className;
}

/** Shows a child for each item. Existing children stay, so that they keep the keyboard focus. */
export function showList(list, items, keyOf, create, update) {
  const keys = items.map(keyOf);
  const children = new Map([...list.children].map((child) => [child.dataset.key, child]));
  for (const [key, child] of children) if (!keys.includes(key)) child.remove();
  items.forEach((item, at) => {
    const child = children.get(keys[at]) ?? create(item);
    child.dataset.key = keys[at];
    if (list.children[at] !== child) list.insertBefore(child, list.children[at] ?? null);
    update(child, item);
  });
}

export const number = (value) => Math.round(value).toLocaleString("en");

export function duration(seconds) {
  const whole = Math.max(0, Math.floor(seconds));
  if (whole < 120) return `${whole} s`;
  return whole < 7200 ? `${Math.floor(whole / 60)} min` : `${Math.floor(whole / 3600)} h`;
}
