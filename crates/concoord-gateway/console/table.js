// A table with one page of objects, which follows their changes.

import { address, classLink, fullObjectLink, objectLink } from "./addresses.js";
import { cellOf, keyCellOf } from "./cells.js";
import { classesLoaded, findClass, indexesOf, isExplicit, loadApi } from "./classes.js";
import { element } from "./dom.js";
import { readPage } from "./feed.js";
import { count, number, relative } from "./format.js";
import { nullFor, poll, read } from "./gateway.js";
import { countRows, findRows } from "./indexes.js";
import { describe } from "./object.js";
import { pager } from "./pager.js";
import { actOf, callerOf, isChange } from "./records.js";
import { HAS_ALL_RIGHTS } from "./setting.js";
import { similarNames } from "./similar_names.js";
import { completeNames, statePath, TIMERS } from "./tree.js";
import { separated } from "./values.js";
import { badge, empty, muted, table } from "./widgets.js";

const PAGE_ROWS = 25;
const ATTRIBUTES_MAX = 4;
/** An attribute with a model has a column for each field. */
const COLUMNS_MAX = 12;
/** Attributes with such names come first. */
const TITLE = /^(title|name|username|subject|label)$/;
/** Those with such names get no column. The page of the object has them. */
const SECRET = /(^|[._])(pass(word|wd|phrase)|secret|token|hash|api_?key)s?\d*($|[._])/i;
/** The last change of an object is searched for among this many of its history records. */
const RECORDS_MAX = 5;
/** The history tells which rows have changed. A row without one is read again after this time. */
const ROW_LIFETIME_MS = 5000;
/** So is any other row after this time, since a change by `__concoord_lost__` may have no record. */
const RECORDED_ROW_LIFETIME_MS = 30_000;

const keyOf = (object) => `${object.class} ${object.name}`;
const nullWithoutHistory = nullFor("missing-right", "no-history");

export class ObjectTable {
  #panel;
  #query;
  #signal;
  #objects = [];
  #hasMore = false;
  /** If no name starts with the prefix: the objects whose names do so in another case. */
  #similar;
  /** Resolves to whether the page shows a match elsewhere, and that result. */
  #matched;
  #hasMatch = false;
  /** How many rows a search in an index finds on all pages, if that is known. */
  #total = null;
  /** What is known about each object, by its key. */
  #rows = new Map();
  /** The cursor of the history; null if the token can't read it, or it is off. */
  #latest;
  #showsState = true;

  /** `listed` resolves once the names are shown. Their attributes follow. `matched` tells of other matches. */
  constructor(panel, { class: className, prefix, after, after_class, after_name, ...search }, pageSignal, matched) {
    const controller = new AbortController();
    this.stop = () => controller.abort();
    this.#signal = AbortSignal.any([controller.signal, pageSignal]);
    this.#panel = panel;
    this.#matched = matched;
    this.#query =
      className && search.index
        ? { class: className, ...search, after }
        : { class: className, prefix, after, after_class, after_name };
    this.listed = new Promise((resolve) => {
      const refresh = async () => {
        await this.#list();
        resolve();
        await Promise.all([this.#markChanged(), classesLoaded, this.#query.class && loadApi()]);
        // The first row tells whether the token may read attributes. The replicas log each denial.
        if (this.#objects.length > 0) await this.#load(this.#objects[0]);
        await Promise.all(this.#objects.map((object) => this.#load(object)));
        if (this.#query.index) await this.#count();
      };
      poll(this.#signal, 2000, refresh, panel.showProblem);
    });
  }

  async #list() {
    const found = this.#query.index
      ? await this.#find()
      : await read("objects", { ...this.#query, limit: PAGE_ROWS + 1 }, this.#signal);
    [this.#objects, this.#hasMore] = [found.slice(0, PAGE_ROWS), found.length > PAGE_ROWS];
    if (found.length === 0 && this.#query.prefix) {
      this.#similar ??= await similarNames(this.#query.class, this.#query.prefix, this.#signal);
      this.#hasMatch = await this.#matched;
    }
    const keys = new Set(this.#objects.map(keyOf));
    for (const key of this.#rows.keys()) if (!keys.has(key)) this.#rows.delete(key);
    this.#draw();
  }

  async #find() {
    // A value of the search may name an enum.
    await loadApi();
    const rows = await findRows(this.#query, PAGE_ROWS + 1, this.#signal);
    // The records of the history have the dotted name.
    const className = findClass(this.#query.class)?.class ?? this.#query.class;
    return rows.map((row) => ({ ...row, class: className }));
  }

  async #count() {
    this.#total = this.#hasMore || this.#query.after ? await countRows(this.#query) : this.#objects.length;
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

  async #load({ class: className, name }) {
    const object = { class: className, name };
    const { isStale = true, hasHistory = true } = this.#rows.get(keyOf(object)) ?? {};
    if (!isStale) return;
    const row = { isStale: false, at: performance.now() };
    if (this.#showsState && this.#query.class && findClass(object.class)?.built_in === false) {
      row.state = await read(statePath(object.class), { name: object.name }, this.#signal).catch((problem) => {
        if (problem.isOutage) throw problem;
        if (problem.kind === "missing-right") this.#showsState = false;
      });
    }
    if (row.state) await completeNames(object, row.state, this.#signal);
    row.fields = new Map(fieldsOf(row.state?.children ?? []));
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
    const { class: className, index } = this.#query;
    const indexed = indexesOf(className)[index]?.attributes ?? [];
    const columns = columnsOf([...this.#rows.values()]);
    const attributes = columns.length ? columns.filter((it) => !indexed.includes(it)) : null;
    const titles = [
      "Name",
      !className && "Class",
      ...indexed,
      ...(attributes ?? ["State"]),
      this.#latest && "Last change",
      this.#latest && "By",
    ];
    const rows = this.#objects.map((object) => this.#row(object, indexed, attributes));
    const isFirst = !["after", "after_class"].some((name) => this.#query[name] !== undefined);
    const links = this.#pager(isFirst);
    this.#panel.show(
      (links || (index && rows.length > 0)) && element("div.heading", { key: "pager" }, this.#amount(links), links),
      rows.length ? table("dense", titles, rows) : empty(this.#nothingFound(isFirst)),
    );
  }

  #amount(hasPages) {
    const { attributes, each } = indexesOf(this.#query.class)[this.#query.index] ?? {};
    // An object has an entry for each item. It has only one entry with a given item.
    const hasEntries = each !== undefined && !(`value${attributes.indexOf(each)}` in this.#query);
    const amount = (rows) => (hasEntries ? `${number(rows)} ${rows === 1 ? "entry" : "entries"}` : count(rows, "object"));
    const total = this.#total !== null && ` · ${amount(this.#total)} found`;
    const note = hasEntries && [". An object has one entry for each item of ", element("code", {}, each), "."];
    return muted(amount(this.#objects.length), hasPages ? [" on this page", total] : " found", note);
  }

  #nothingFound(isFirst) {
    const { class: className, prefix = "", index } = this.#query;
    if (index) return "The index has no such objects.";
    const noObjects = HAS_ALL_RIGHTS ? "There are no objects." : "There are no objects that this token may read.";
    const none = prefix ? "No name starts like this." : noObjects;
    if (this.#similar?.length > 0)
      return [none, " In another case or spelling: ", separated(this.#similar.map(className ? objectLink : fullObjectLink))];
    if (!className || !isFirst || this.#hasMatch) return none;
    const action = isExplicit(className) ? " and create it." : " all the same, and call its methods.";
    return [none, " You can open ", objectLink({ class: className, name: prefix }), action];
  }

  #row(object, indexed, attributes) {
    const { fields, description, change } = this.#rows.get(keyOf(object)) ?? {};
    const cell = (...content) => element("td", {}, content);
    const attribute = (key) => fields?.has(key) && cellOf(object.class, key, fields.get(key), { isIndexed: indexed.includes(key) });
    // With `each`, an object has a row for each item.
    const each = indexesOf(object.class)[this.#query.index]?.each;
    return element(
      "tr",
      { key: each ? object.cursor : keyOf(object) },
      cell(objectLink(object)),
      !this.#query.class && cell(classLink(object.class)),
      indexed.map((key, at) => cell((key !== each && attribute(key)) || keyCellOf(object.class, key, object.key[at] ?? null))),
      attributes ? attributes.map((key) => cell(attribute(key))) : cell(summarize(description ?? {})),
      this.#latest &&
        cell(change && [muted(relative(change.time)), " ", actOf({ ...change, arguments: null, unrecorded: false })]),
      this.#latest && cell(change && callerOf(change)),
    );
  }

  #pager(isFirst) {
    const last = this.#objects.at(-1);
    const after = this.#query.class
      ? { after: last?.cursor ?? last?.name }
      : { after_class: last?.class, after_name: last?.name };
    const next = this.#hasMore && address("objects", { ...this.#query, ...after });
    const first = !isFirst && address("objects", { ...this.#query, after: null, after_class: null, after_name: null });
    return pager({ first, next });
  }
}

/** Returns the dotted name and the node of each attribute. The public fields of a model replace it. */
function fieldsOf(nodes, prefix = "") {
  return nodes.flatMap((node) => {
    if (node.key === TIMERS) return [];
    // The key of an item differs from its step: it has quotes, or the step is a number.
    const isModel = node.children?.every((child) => child.key === child.step);
    const fields = isModel ? node.children.filter((child) => !child.key.startsWith("_")) : [];
    return fields.length ? fieldsOf(fields, `${prefix}${node.key}.`) : [[prefix + node.key, node]];
  });
}

function isSecret(name) {
  return SECRET.test(name.replace(/([a-z])([A-Z])/g, "$1_$2"));
}

/** Returns the dotted names of the columns. A model that is `None` in some rows needs no further one. */
function columnsOf(rows) {
  const names = [...new Set(rows.flatMap((row) => [...row.fields.keys()]))].filter((it) => !isSecret(it));
  const attributeOf = (name) => name.split(".")[0];
  const hasValue = (name) => rows.some(({ fields }) => fields.has(name) && fields.get(name).type !== "NoneType");
  return [...new Set(names.map(attributeOf))]
    .sort((one, other) => TITLE.test(other) - TITLE.test(one))
    .slice(0, ATTRIBUTES_MAX)
    .flatMap((attribute) => names.filter((name) => attributeOf(name) === attribute))
    .filter((name) => hasValue(name) || !names.some((other) => other.startsWith(`${name}.`)))
    .slice(0, COLUMNS_MAX);
}

function summarize({ state, holders = [], waiters = [] }) {
  return [
    holders.length > 0 && [badge("good", `held by ${holders.length > 1 ? holders.length : holders[0].program}`), " "],
    waiters.length > 0 && [badge("warn", `${waiters.length} waiting`), " "],
    element("code", {}, state),
  ];
}
