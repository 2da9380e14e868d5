// The parts that all pages are made of.

import { element, plain, show } from "./dom.js";

export const badge = (level, text) => element(`span.badge.${level}`, {}, text);
export const muted = (...content) => element("span.muted", {}, ...content);
export const empty = (...content) => element("p.empty", {}, ...content);
export const link = (href, ...content) => element("a", { href }, ...content);

/** Whether a click is not the first of a double click. A call is often answered between the two. */
export const isRepeated = (click) => click.detail > 1;

/** Returns a text in which line breaks are meant as such. */
export const lines = (text) => text.split("\n").map((line) => element("span.line", {}, line));

/** Returns the heading of a page, and names the tab. `trail` has the links that lead to the page. */
export function pageHeading(trail, ...title) {
  document.title = `${[title, ...trail.toReversed()].map((part) => plain(part)).join(" · ")} · ConCoord`;
  const steps = trail.map((step) => [step, muted(" / ")]);
  return element("h1", { tabIndex: -1 }, element("span.trail", {}, steps), element("span.name", {}, title));
}

/** Returns a table. Each row is a `tr`. On a phone, the cells of a `stacked` table are lines. */
export function table(kind, titles, rows) {
  const head = element(
    "tr",
    {},
    titles.filter(Boolean).map((title) => element("th", { scope: "col" }, title)),
  );
  const whole = element(`table.${kind}`, {}, element("thead", {}, head), element("tbody", {}, rows));
  return element("div.scrolls", {}, whole);
}

/** A section with a title, whose content comes from the cluster. */
export class Panel {
  #body = element("div.body", {}, empty("Loading…"));
  #isLoaded = false;

  /** `denial` explains which right the content needs. `tools` are shown beside the title. */
  constructor(title, { denial, tools } = {}) {
    const heading = title && element("div.heading", {}, element("h2", {}, title), element("div.tools", {}, tools));
    this.denial = denial;
    this.node = element("section.panel", { ariaLabel: title }, heading, this.#body);
  }

  show(...content) {
    this.#isLoaded = true;
    this.#body.classList.remove("stale");
    show(this.#body, ...content);
  }

  /** During an outage, the last content stays and is dimmed. */
  showProblem = (problem) => {
    if (problem.isOutage && this.#isLoaded) return this.#body.classList.add("stale");
    this.show(empty((problem.kind === "missing-right" && this.denial) || problem.message));
    this.#isLoaded = false;
  };
}

/** Explains that something needs a right, such as `--admin`. */
export const needs = (what, right) => [`${what} needs a token with `, element("code", {}, right), "."];

/** Returns a list of terms with their descriptions. Terms with an empty one are left out. */
export function facts(descriptions) {
  const known = Object.entries(descriptions).filter(([, description]) => description);
  return element(
    "dl.facts",
    {},
    known.map(([term, description]) => [element("dt", {}, term), element("dd", {}, description)]),
  );
}
