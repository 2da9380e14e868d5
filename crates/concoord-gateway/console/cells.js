// Formats the values of an object's state for tables and for the tree. A text has no quotes, and the name of
// another object is a link. Whatever is shown here, `notation.js` reads again.

import { objectLink } from "./addresses.js";
import { parentClassOf } from "./classes.js";
import { element, hasEscapes, plain } from "./dom.js";
import { count } from "./format.js";
import { tryRead, unquoted } from "./notation.js";
import { quoted, separated, value } from "./values.js";
import { muted } from "./widgets.js";

const COLOURS = { bytes: "string", int: "number", float: "number", Decimal: "number", bool: "constant" };
const NAME_TYPES = ["str", "int", "UUID"];
const UNWRAPPED = ["$datetime", "$date", "$int"];

/** Such a value is shown with its type. Otherwise `1.5` would be read as a float, and `10:00:00` as a text. */
const WRAPPED_TYPES = ["Decimal", "UUID", "datetime", "date", "time", "timedelta"];

const BRACKETS = new Map([
  ["list", ["[", "]"]],
  ["tuple", ["(", ")"]],
  ["set", ["{", "}"]],
  ["frozenset", ["frozenset({", "})"]],
  ["deque", ["deque([", "])"]],
  ["dict", ["{", "}"]],
  ["defaultdict", ["defaultdict({", "})"]],
  ["Counter", ["Counter({", "})"]],
  ["OrderedDict", ["OrderedDict({", "})"]],
]);

const toMinutes = (time) => time.replace(/T(\d\d:\d\d)[:.\d]*/, " $1").replace("+00:00", " UTC");

/** Whether a text needs quotes to be read as that text. `42` and `None` do. */
const needsQuotes = (text) => text === "" || hasEscapes(text) || tryRead(text) !== text;

/** Returns a text as it must be typed. */
export const typedText = (text) => (needsQuotes(text) ? plain(quoted(text)) : text);

const textElement = (text) => (needsQuotes(text) ? element("code", {}, value(text)) : element("span.verbatim", {}, text));

/** Returns the name of the object that a node refers to, unless the node has only a part of it. */
function nameIn(node) {
  if (!NAME_TYPES.includes(node.type) || node.truncated) return undefined;
  return node.type === "str" ? unquoted(node.text) : node.text;
}

/**
 * Returns an element that shows a node without children. If the value is the name of another object, `parent`
 * is the class of that object, and the element links to it.
 */
export function textOf(node, parent) {
  if (node.type === "NoneType") return element("span.muted", { title: "None" }, "–");
  const name = parent && nameIn(node);
  if (typeof name === "string") return objectLink({ class: parent, name });
  // With its quotes, a shortened text can't be typed back in place of the whole one.
  if (node.type === "str" && node.truncated) return element("span.verbatim", {}, `'${unquoted(node.text).slice(0, -1)}'…`);
  if (node.type === "str") return textElement(unquoted(node.text));
  const text = node.type === "date" || node.type === "datetime" ? node.text : notationOf(node);
  return element(`code.${Object.hasOwn(COLOURS, node.type) ? COLOURS[node.type] : ""}`, {}, text);
}

/** Returns the content of a `code` element for a node with all that it contains. `parent` is as for `textOf`. */
export function notationOf(node, parent) {
  const { type, text, children } = node;
  const name = parent && nameIn(node);
  if (typeof name === "string") {
    const link = objectLink({ class: parent, name });
    return type === "str" ? ["'", link, "'"] : link;
  }
  if (node.truncated) return text;
  if (type === "str") return value(unquoted(text));
  if (!children) return WRAPPED_TYPES.includes(type) && !text.startsWith(type) ? [muted(`${type}(`), text, muted(")")] : text;
  if (children.length === 0) return text;
  const brackets = BRACKETS.get(type);
  // The key of an item differs from its step: it has quotes, or the step is a number.
  const hasFields = children.every((child) => child.key === child.step);
  if (!brackets && !hasFields) return text;
  const [open, close] = brackets ?? [`${type}(`, ")"];
  const label = (key) => (brackets ? /dict|Counter/i.test(type) && `${key}: ` : `${key}=`);
  const parts = children.map((child) => [label(child.key), notationOf(child, parent)]);
  return [open, separated(parts), type === "tuple" && parts.length === 1 && ",", close];
}

/** Returns the value of a node as it must be typed, or an empty text if the node has only a part of the value. */
export function typedValue(node) {
  const isWhole = (it) => !it.truncated && it.type !== "SortedDict" && (it.children ?? []).every(isWhole);
  if (!isWhole(node)) return "";
  if (node.type === "str") return typedText(unquoted(node.text));
  if (node.type === "NoneType") return "None";
  const text = textOf(node).textContent;
  // The short text of a container of another class may lack items.
  return text.includes("…") && tryRead(text) === undefined ? "" : text;
}

/**
 * Returns the content of the table cell for an attribute. `attribute` may be a path such as `address.city`.
 * A time has its seconds only in a column of the searched index, where it may be typed as an exact value.
 */
export function cellOf(className, attribute, node, { isIndexed = false } = {}) {
  const parent = parentClassOf(className, attribute);
  if (node.type === "datetime" && !isIndexed) return element("span", { title: node.text }, toMinutes(node.text));
  if (node.type === "SortedDict") return muted(count(node.size, "item"));
  return node.children ? element("code", {}, notationOf(node, parent)) : textOf(node, parent);
}

/** Returns the content of the table cell for one value of an index key, which the gateway has sent as JSON. */
export function keyCellOf(className, attribute, json) {
  if (json === null) return textOf({ type: "NoneType" });
  const form = UNWRAPPED.find((it) => typeof json === "object" && it in json);
  const text = form ? json[form] : json;
  const parent = parentClassOf(className, attribute);
  if (parent && json.$uuid) return objectLink({ class: parent, name: json.$uuid });
  if (typeof text === "object" || typeof text === "boolean") return element("code", {}, value(json));
  if (parent) return objectLink({ class: parent, name: String(text) });
  return typeof json === "string" ? textElement(json) : element("span.verbatim", {}, String(text));
}
