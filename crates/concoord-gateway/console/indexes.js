// Searches in the indexes of a class, and their form.
//
// An address has a search as `index`, `value0`, `value1` and so on, `start`, `stop` and `reverse`.
// Its values are as the user has typed them.

import { element, plain } from "./dom.js";
import { Problem, read } from "./gateway.js";
import { minuteOf, searchTextOf } from "./inputs.js";
import { NotationError, read as readValue } from "./notation.js";

/** A count may have to read every key, so its result is cached for this many times the time that it took. */
const COUNT_LIFETIME_FACTOR = 50;

/** The latest count, which all pages of its search share: its `key`, `promise` and `endsAt`. */
let counted;

export const pathOf = (...parts) => parts.map(encodeURIComponent).join("/");

function requestFor(route, search) {
  const values = [];
  while (`value${values.length}` in search) values.push(valueOf(search[`value${values.length}`]));
  const [start, stop] = [search.start, search.stop].map((input) => input && searchTextOf(valueOf(input)));
  const minute = minuteOf(values.at(-1));
  if (values.slice(0, -1).some(minuteOf) || (minute && (start || stop))) {
    const detail = "A time without seconds stands for a whole minute, so no condition can follow it. Write the exact time.";
    throw new Problem({ type: "bad-request", detail });
  }
  const value = (minute ? values.slice(0, -1) : values).map(searchTextOf);
  return [pathOf(route, search.class, search.index), { value, start, stop, ...minute }];
}

function valueOf(input) {
  try {
    return readValue(input);
  } catch (error) {
    throw error instanceof NotationError ? new Problem({ type: "bad-request", detail: error.message }) : error;
  }
}

export async function findRows(search, limit, signal) {
  const [path, query] = requestFor("find", search);
  const page = { reverse: search.reverse, after: search.after, limit };
  return (await read(path, { ...query, ...page }, signal, { hasValues: true })).rows;
}

/** Returns the number of all rows of a search; null if the cluster does not tell it in time. */
export function countRows(search) {
  const request = requestFor("count", search);
  const [key, startedAt] = [JSON.stringify(request), performance.now()];
  if (counted?.key === key && startedAt < counted.endsAt) return counted.promise;
  const own = (counted = { key, endsAt: Infinity });
  own.promise = read(...request, AbortSignal.any([]))
    .then((reply) => reply.count)
    .catch(() => null)
    .finally(() => (own.endsAt = startedAt + COUNT_LIFETIME_FACTOR * (performance.now() - startedAt)));
  return own.promise;
}

/** Returns the choice between the names and the indexes. An address may name an index that is gone. */
export function indexChoice(indexes, chosen, onChoice) {
  const option = (value, text) => element("option", { value, selected: value === chosen }, plain(text));
  const select = element(
    "select",
    { onchange: () => onChoice(select.value || null) },
    option("", "name"),
    Object.entries(indexes).map(([name, { attributes }]) => option(name, `${attributes.join(", ")} (${name})`)),
    chosen && !Object.hasOwn(indexes, chosen) && option(chosen, chosen),
  );
  return element("label", {}, "Order by", select);
}

/** Returns a form with values for the first attributes, and a range for the first one without a value. */
export function filterForm(attributes, search, onSearch) {
  const input = (name, ariaLabel) =>
    element("input", {
      name,
      ariaLabel,
      value: search[name] ?? "",
      autocomplete: "off",
      autocapitalize: "off",
      spellcheck: false,
    });
  const values = attributes.map((attribute, at) => input(`value${at}`, `${attribute} is`));
  const [start, stop] = [input("start"), input("stop")];
  const reverse = element("input", { type: "checkbox", checked: ["", "true"].includes(search.reverse) });
  const labels = values.map((it, at) => element("label", {}, element("code", {}, attributes[at]), " is", it));
  const range = element("span.tools", {}, element("label", {}, "or from", start), element("label", {}, "below", stop));
  const form = element(
    "form.tools.filter",
    { role: "search", ariaLabel: "Filter" },
    labels,
    range,
    element("label", {}, reverse, "descending"),
    element("button", {}, "Find"),
  );
  /** The position of the attribute that the range is for; -1 if all have a value. */
  let ranged;
  form.oninput = () => {
    const before = ranged;
    ranged = values.findIndex((it) => !it.value);
    if (before !== undefined && before !== ranged) start.value = stop.value = "";
    range.hidden = ranged < 0;
    labels.forEach((label, at) => (label.hidden = !range.hidden && at > ranged));
  };
  form.oninput();
  reverse.onchange = () => form.requestSubmit();
  form.onsubmit = (event) => {
    event.preventDefault();
    const given = [...values, start, stop].filter((it) => it.value && !it.closest("[hidden]"));
    const texts = Object.fromEntries(given.map((it) => [it.name, it.value]));
    onSearch({ index: search.index, ...texts, reverse: reverse.checked || null });
  };
  return form;
}
