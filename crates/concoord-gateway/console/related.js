// Finds objects through the indexes that their classes declare: by a unique value, and by their parent.

import { address, objectLink, shortName } from "./addresses.js";
import { keyCellOf } from "./cells.js";
import { childIndexesOf, indexesOf, loadApi } from "./classes.js";
import { element } from "./dom.js";
import { number } from "./format.js";
import { nullFor, poll, read } from "./gateway.js";
import { pathOf } from "./indexes.js";
import { link, muted, Panel } from "./widgets.js";

const MATCHES_MAX = 5;
const COUNTS_PAUSE_MS = 10_000;

/** A text may fit no key, and the token may not read the whole class. */
const nullIfRefused = nullFor("raised", "missing-right");

/** Returns the name and the first attribute of each unique index. */
export const uniqueIndexesOf = (className) =>
  Object.entries(indexesOf(className))
    .filter(([, it]) => it.unique)
    .map(([index, it]) => ({ index, attribute: it.attributes[0] }));

/** Returns list items for the objects whose unique values begin with a text, or are that. */
export async function matchesOf(className, text, signal) {
  const itemsOf = async ({ index, attribute }) => {
    const find = (query) =>
      read(pathOf("find", className, index), { ...query, limit: MATCHES_MAX }, signal).catch(nullIfRefused);
    // Only texts have a prefix.
    const begun = await find({ prefix: text });
    const page = begun?.rows.length ? begun : await find({ value: text });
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

/** Returns a panel with a link to the objects that name this one, for each index with such a reference. */
export function childrenPanel(object, signal) {
  const panel = new Panel("Named by");
  /** The replicas log each denial, so each index is denied only once. */
  const denied = new Set();
  const itemOf = async ({ class: className, index, attribute }) => {
    const path = pathOf("count", className, index);
    const reply = denied.has(path) ? null : await read(path, { value: object.name }, signal).catch((problem) => {
      if (problem.kind === "missing-right") denied.add(path);
      return nullIfRefused(problem);
    });
    const target = address("objects", { class: className, index, value0: object.name });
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
