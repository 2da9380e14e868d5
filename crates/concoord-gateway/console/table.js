// A table with one page of objects, which follows their changes.

import { address, classLink, objectLink } from "./addresses.js";
import { classesLoaded, findClass } from "./classes.js";
import { element } from "./dom.js";
import { readPage } from "./feed.js";
import { count, relative } from "./format.js";
import { nullFor, poll, read } from "./gateway.js";
import { describe } from "./object.js";
import { actOf, callerOf, isChange } from "./records.js";
import { statePath, textOf, TIMERS } from "./tree.js";
import { badge, empty, muted, table } from "./widgets.js";

const PAGE_ROWS = 25;
const ATTRIBUTES_MAX = 4;
/** The last change is looked for among so many records. */
const RECORDS_MAX = 5;
/** The history tells which rows have changed. A row without one is read again after this time. */
const ROW_LIFETIME_MS = 5000;
/** So is any other row after this time, since a change by `__concoord_lost__` may have no record. */
const RECORDED_ROW_LIFETIME_MS = 30_000;

/** The address of the previous page, by the address of a page. The cluster lists only forward. */
const previous = new Map();

const keyOf = (object) => `${object.class} ${object.name}`;
const nullWithoutHistory = nullFor("missing-right", "no-history");

export class ObjectTable {
  #panel;
  #query;
  #signal;
  #objects = [];
  #hasMore = false;
  /** What is known about each object, by its key. */
  #rows = new Map();
  /** The cursor of the history; null if the token can't read it, or it is off. */
  #latest;
  #showsState = true;

  /** `listed` resolves once the names are shown. Their attributes follow. */
  constructor(panel, { class: className, prefix, after, after_class, after_name }, pageSignal) {
    const controller = new AbortController();
    this.stop = () => controller.abort();
    this.#signal = AbortSignal.any([controller.signal, pageSignal]);
    this.#panel = panel;
    this.#query = { class: className, prefix, after, after_class, after_name };
    this.listed = new Promise((resolve) => {
      const refresh = async () => {
        await this.#list();
        resolve();
        await Promise.all([this.#markChanged(), classesLoaded]);
        // The first row tells whether the token may read attributes. The replicas log each denial.
        if (this.#objects.length > 0) await this.#load(this.#objects[0]);
        await Promise.all(this.#objects.map((object) => this.#load(object)));
      };
      poll(this.#signal, 2000, refresh, panel.showProblem);
    });
  }

  async #list() {
    const found = await read("objects", { ...this.#query, limit: PAGE_ROWS + 1 }, this.#signal);
    [this.#objects, this.#hasMore] = [found.slice(0, PAGE_ROWS), found.length > PAGE_ROWS];
    const keys = new Set(this.#objects.map(keyOf));
    for (const key of this.#rows.keys()) if (!keys.has(key)) this.#rows.delete(key);
    this.#draw();
  }

  /** Marks the rows that must be read again. */
  async #markChanged() {
    const isFirst = this.#latest === undefined;
    const query = { class: this.#query.class, after: this.#latest, limit: isFirst ? 1 : 200 };
    const page = this.#latest === null ? null : await read("history", query, this.#signal).catch(nullWithoutHistory);
    const isBehind = page && !isFirst && (page.lost || page.next !== page.latest);
    const keys = new Set(page?.records.map(keyOf));
    for (const [key, row] of this.#rows) {
      const age = performance.now() - row.at;
      const isFollowed = page && !isBehind && row.hasHistory;
      row.isStale ||= isFollowed ? keys.has(key) || age > RECORDED_ROW_LIFETIME_MS : age > ROW_LIFETIME_MS;
    }
    // On a busy class, the cursor moves on only when all rows are read again.
    if (!isBehind || [...this.#rows.values()].every((row) => row.isStale)) this.#latest = page?.latest ?? null;
  }

  async #load(object) {
    const { isStale = true, hasHistory = true } = this.#rows.get(keyOf(object)) ?? {};
    if (!isStale) return;
    const row = { isStale: false, at: performance.now() };
    if (this.#showsState && this.#query.class && findClass(object.class)?.built_in === false) {
      row.state = await read(statePath(object.class), { name: object.name }, this.#signal).catch((problem) => {
        if (problem.isOutage) throw problem;
        if (problem.kind === "missing-right") this.#showsState = false;
      });
    }
    if (!row.state) row.description = await describe(object, this.#signal);
    const page =
      this.#latest && hasHistory ? await readPage(object, RECORDS_MAX, this.#signal).catch(nullWithoutHistory) : null;
    row.hasHistory = page !== null;
    row.change = page?.records.find(isChange);
    this.#rows.set(keyOf(object), row);
    this.#draw();
  }

  #draw() {
    if (this.#signal.aborted) return;
    const { class: className, prefix = "" } = this.#query;
    const keys = [...this.#rows.values()].flatMap((row) => row.state?.children?.map((child) => child.key) ?? []);
    const attributes = [...new Set(keys)].filter((key) => key !== TIMERS).slice(0, ATTRIBUTES_MAX);
    const titles = [
      "Name",
      !className && "Class",
      ...(attributes.length ? attributes : ["State"]),
      this.#latest && "Last change",
      this.#latest && "By",
    ];
    const rows = this.#objects.map((object) => this.#row(object, attributes));
    const none = prefix ? "No name starts like this." : "There are no objects that this token may read.";
    const isFirst = !["after", "after_class"].some((name) => this.#query[name] !== undefined);
    const open = className &&
      isFirst && [
        " You can open ",
        objectLink({ class: className, name: prefix }),
        " all the same, and call its methods.",
      ];
    const pager = this.#pager(isFirst);
    this.#panel.show(
      pager && element("div.heading", { key: "pager" }, muted(count(rows.length, "object"), " on this page"), pager),
      rows.length ? table("dense", titles, rows) : empty(none, open),
    );
  }

  #row(object, attributes) {
    const { state, description, change } = this.#rows.get(keyOf(object)) ?? {};
    const cell = (...content) => element("td", {}, content);
    const attribute = (key) => state?.children?.filter((child) => child.key === key).map(textOf);
    return element(
      "tr",
      { key: keyOf(object) },
      cell(objectLink(object)),
      !this.#query.class && cell(classLink(object.class)),
      attributes.length ? attributes.map((key) => cell(attribute(key))) : cell(summarize(description ?? {})),
      this.#latest &&
        cell(change && [muted(relative(change.time)), " ", actOf({ ...change, arguments: null, unrecorded: false })]),
      this.#latest && cell(change && callerOf(change)),
    );
  }

  #pager(isFirst) {
    const last = this.#objects.at(-1);
    const button = (text, href) =>
      element("a.button", href ? { href, key: text } : { ariaDisabled: true, key: text }, text);
    const after = this.#query.class ? { after: last?.name } : { after_class: last?.class, after_name: last?.name };
    const own = address("objects", this.#query);
    const next = this.#hasMore && address("objects", { ...this.#query, ...after });
    if (next) previous.set(next, own);
    const first = !isFirst && address("objects", { class: this.#query.class, prefix: this.#query.prefix });
    const buttons = [button("First", first), button("Previous", previous.get(own)), button("Next", next)];
    return (next || first) && element("span.actions", {}, buttons);
  }
}

function summarize({ state, holders = [], waiters = [] }) {
  return [
    holders.length > 0 && [badge("good", `held by ${holders.length > 1 ? holders.length : holders[0].program}`), " "],
    waiters.length > 0 && [badge("warn", `${waiters.length} waiting`), " "],
    element("code", {}, state),
  ];
}
