// Keeps the scroll position and the focus of a page in its entry of the browser's history. The browser
// can't restore them itself, because a page is still empty when it would do so.

/** @typedef {{ name: string, nth: number }} Focus The control with this name, and its number among equal ones. */
/** @typedef {{ scrollY?: number, focus?: Focus, trail?: string[] }} Position `trail` has the previous pages of a list. */

/** It is not aborted while a page still lacks the content that its position needs. */
let restoring = new AbortController();
restoring.abort();

/** @returns {Position} */
export const position = () => history.state ?? {};

/** Notes the position before each event that may leave the page, and after scrolling. */
export function keepPositions() {
  history.scrollRestoration = "manual";
  // Once the user acts, a late restoration would take the focus away.
  for (const type of ["wheel", "pointerdown"]) addEventListener(type, () => restoring.abort(), { passive: true });
  addEventListener("keydown", (event) => event.key === "Enter" || restoring.abort());
  addEventListener("scrollend", () => restoring.signal.aborted && note(document.activeElement));
  addEventListener("submit", () => note(document.activeElement), { capture: true });
  addEventListener("click", noteClick, { capture: true });
}

/** Goes to the position that the present entry has, as soon as the page has loaded enough. */
export function restorePosition() {
  restoring.abort();
  const own = new AbortController();
  restoring = own;
  const { scrollY: top = 0, focus } = position();
  const attempt = () => {
    const control = focus && controlsNamed(focus.name).at(focus.nth);
    control?.focus({ preventScroll: true });
    scrollTo(0, top);
    if (focus && !control) return;
    if (Math.abs(scrollY - top) < 1) own.abort();
  };
  const observer = new MutationObserver(attempt);
  observer.observe(document.body, { childList: true, subtree: true });
  own.signal.addEventListener("abort", () => observer.disconnect());
  attempt();
}

/**
 * Opens a page at a position.
 *
 * @param {string} address
 * @param {Position} start
 */
export function openAt(address, start) {
  history.pushState(start, "", address);
  dispatchEvent(new PopStateEvent("popstate"));
}

/**
 * Safari does not focus a link that is clicked.
 *
 * @param {MouseEvent} click
 */
const noteClick = ({ target }) => target instanceof Element && note(target.closest("a") ?? document.activeElement);

/** @param {Element | null} control */
function note(control) {
  const name = control && nameOf(control);
  const nth = name ? controlsNamed(name).findIndex((it) => it === control) : -1;
  history.replaceState({ ...position(), scrollY, focus: nth < 0 ? undefined : { name, nth } }, "");
}

/**
 * Returns a name that the control also has when its page is built again.
 *
 * @param {Element} control
 */
const nameOf = (control) => ["data-name", "href", "name", "id"].map((it) => control.getAttribute(it)).find(Boolean);

/** @param {string} name */
function controlsNamed(name) {
  /** @type {NodeListOf<HTMLElement>} */
  const controls = document.querySelectorAll("main :is(a, input)");
  return [...controls].filter((it) => nameOf(it) === name);
}
