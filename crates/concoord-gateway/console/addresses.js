// The address of each page, as in `#/object?class=bank.Account&name=alice`.
//
// It is in the fragment, so it works under any path of a reverse proxy.

import { element, plain } from "./dom.js";

/** Returns the address of a page. Parameters without a value are left out. */
export function address(page, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== null);
  return `#/${page}${given.length ? "?" : ""}${new URLSearchParams(given)}`;
}

/** Returns the present page and its parameters. */
export function here() {
  const [, page, query] = location.hash.match(/^#?\/?([^?]*)\??(.*)/s);
  return { page, parameters: Object.fromEntries(new URLSearchParams(query)) };
}

/** Returns the present address with other values of some parameters. */
export const changed = (parameters) => address(here().page, { ...here().parameters, ...parameters });

export const shortName = (className) => className.split(".").pop();

export const nameOf = (name) => (name === "" ? element("em", {}, "no name") : element("span.verbatim", {}, name));

export const classLink = (className) =>
  element("a", { href: address("objects", { class: className }), title: className }, shortName(className));

const START_OF_UUID = /\b([0-9a-f]{8}(?:-?[0-9a-f]{4}){4})(?=[0-9a-f]{8}\b)/i;

/**
 * Returns a link to an object. Of a UUID in its name, only the end is visible: the beginning may be a time.
 * A copy of the link's text has the whole name.
 */
export function objectLink({ class: className, name }) {
  const href = address("object", { class: className, name });
  const parts = name.split(START_OF_UUID).map((part, at) => (at % 2 ? element("span.elided", {}, part) : part));
  if (parts.length === 1) return element("a", { href }, nameOf(name));
  return element("a", { href, title: plain(name) }, element("span.verbatim", {}, parts));
}

/** Returns the class and the name of an object, with a link to it. */
export const fullObjectLink = (object) => [
  element("span.muted", {}, `${shortName(object.class)} `),
  objectLink(object),
];
