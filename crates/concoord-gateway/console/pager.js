// The links that turn the pages of a list.

import { element } from "./dom.js";
import { openAt, position } from "./position.js";

/** "Previous" leads back by at most this many pages. Browsers limit the size of an entry of their history. */
const TRAIL_MAX = 500;

/**
 * Returns the links, or `false` if the list has only one page. The link that was used keeps the focus.
 *
 * Lists can only be read forward. So the browser's history keeps the addresses of the previous pages,
 * where they survive a reload.
 *
 * @param {{ first: string | false, next: string | false }} addresses
 */
export function pager({ first, next }) {
  const { trail = [] } = position();
  const links = [
    pageLink("First", first, []),
    pageLink("Previous", trail.at(-1) ?? false, trail.slice(0, -1)),
    pageLink("Next", next, [...trail, location.hash].slice(-TRAIL_MAX)),
  ];
  return (first || next) && element("span.actions", {}, links);
}

/**
 * @param {string} name
 * @param {string | false} href
 * @param {string[]} trail
 */
function pageLink(name, href, trail) {
  const onclick = (/** @type {MouseEvent} */ click) => {
    if (!href || click.ctrlKey || click.metaKey || click.shiftKey || click.altKey) return;
    click.preventDefault();
    openAt(href, { scrollY, focus: { name, nth: 0 }, trail });
  };
  const state = href ? { href } : { ariaDisabled: true, tabIndex: -1 };
  const link = element("a.button", { key: name, onclick, ...state }, name);
  link.dataset.name = name;
  return link;
}
