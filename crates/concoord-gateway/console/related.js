// Uses the indexes of classes to find related objects: the objects that have a given unique value,
// and the objects that refer to a given parent object.

import { address, objectLink, shortName } from "./addresses.js";
import { keyCellOf, typedText } from "./cells.js";
import { childIndexesOf, indexesOf, loadApi } from "./classes.js";
import { element } from "./dom.js";
import { number } from "./format.js";
import { nullFor, poll, read } from "./gateway.js";
import { pathOf } from "./indexes.js";
import { searchTextOf } from "./inputs.js";
import { tryRead } from "./notation.js";
import { link, muted, Panel } from "./widgets.js";

const MATCHES_MAX = 5;
const COUNTS_PAUSE_MS = 10_000;

/**
 * Turns two expected errors of a search into `null`: the text can't be converted to the type of the index's keys,
 * or the token lacks the right to read the whole class.
 */
const nullIfRefused = nullFor("raised", "missing-right");

/** Returns the name and the first attribute of each unique index. */
export const uniqueIndexesOf = (className) =>
  Object.entries(indexesOf(className))
    .filter(([, it]) => it.unique)
    .map(([index, it]) => ({ index, attribute: it.attributes[0] }));

/**
 * Searches each unique index of a class for values that begin with `text` or equal it. Returns a list item for each
 * object found.
 */
export async function matchesOf(className, text, signal) {
  const json = tryRead(text) ?? text;
  const itemsOf = async ({ index, attribute }) => {
    const find = (query) =>
      read(pathOf("find", className, index), { ...query, limit: MATCHES_MAX }, signal).catch(nullIfRefused);
    // A search by prefix works only for strings. If it finds nothing, search for the exact value.
    const begun = await find({ prefix: typeof json === "string" ? json : text });
    const page = begun?.rows.length ? begun : await find({ value: searchTextOf(json) });
    return (page?.rows ?? []).map(({ name, key }) =>
      element(
        "li",
        {},
        objectLink({ class: className, name }),
        element("span", {}, muted(`${attribute} `), keyCellOf(className, attribute, key[0])),
      ),
    );
  };
  return (await Promise.all(uniqueIndexesOf(className).map(itemsOf))).flat();
}

/**
 * Returns the panel "Named by". For each index that refers to this object's class, it shows how many objects refer
 * to this object, with a link to their list.
 */
export function childrenPanel(object, signal) {
  const panel = new Panel("Named by");
  /**
   * The paths of the counts that the token may not read. They are not requested again, because the replicas log
   * every denied request.
   */
  const denied = new Set();
  const itemOf = async ({ class: className, index, attribute }) => {
    const path = pathOf("count", className, index);
    const reply = denied.has(path) ? null : await read(path, { value: object.name }, signal).catch((problem) => {
      if (problem.kind === "missing-right") denied.add(path);
      return nullIfRefused(problem);
    });
    const target = address("objects", { class: className, index, value0: typedText(object.name) });
    const amount = reply && muted(` ${number(reply.count)}`);
    return element("li", { key: path }, element("span", {}, link(target, `${shortName(className)}.${attribute}`), amount));
  };
  const refresh = async () => {
    await loadApi();
    const items = await Promise.all(childIndexesOf(object.class).map(itemOf));
    panel.node.hidden = items.length === 0;
    panel.show(element("ul.parties", {}, items));
  };
  panel.node.hidden = true;
  poll(signal, COUNTS_PAUSE_MS, refresh, panel.showProblem);
  return panel.node;
}
