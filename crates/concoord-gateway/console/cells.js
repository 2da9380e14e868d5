// Formats the values of attributes for table cells. A cell shows the plain value, such as a text
// without quotes or a link to another object, instead of Python's `repr`.

import { objectLink } from "./addresses.js";
import { parentClassOf } from "./classes.js";
import { element } from "./dom.js";
import { count } from "./format.js";
import { value } from "./values.js";
import { muted } from "./widgets.js";

const COLOURS = { bytes: "string", int: "number", float: "number", Decimal: "number", bool: "constant" };
const SEQUENCES = ["list", "tuple", "set", "frozenset", "deque"];
const NAME_TYPES = ["str", "int", "UUID"];
const UNWRAPPED = ["$uuid", "$datetime", "$date", "$time", "$decimal", "$int"];

/** Matches the `repr` of a Python string. The text of a long string consists of several such quoted pieces. */
const QUOTED = /'((?:[^'\\]|\\.)*)'|"((?:[^"\\]|\\.)*)"/g;

/** Turns the `repr` of a string into plain text. Escapes of invisible characters, such as `\n`, are kept. */
const unquoted = (text) => text.replace(QUOTED, (_, one, other) => (one ?? other).replace(/\\(['\\])/g, "$1"));

const toMinutes = (time) => time.replace(/T(\d\d:\d\d)[:.\d]*/, " $1").replace("+00:00", " UTC");

/**
 * Returns an element that shows one node of an object's state. If the value is the name of another object, `parent`
 * is the class of that object, and the element links to it.
 */
export function textOf(node, parent) {
  if (node.type === "NoneType") return element("span.muted", { title: "None" }, "–");
  const text = node.type === "str" ? unquoted(node.text) : node.text;
  // Link only if the text is the exact name of the object. A shortened or escaped text is not.
  if (parent && NAME_TYPES.includes(node.type) && !node.truncated && !node.text.includes("\\"))
    return objectLink({ class: parent, name: text });
  if (node.type === "str") return text ? element("span.verbatim", {}, text) : element("em.muted", {}, "empty");
  return element(`code.${Object.hasOwn(COLOURS, node.type) ? COLOURS[node.type] : ""}`, {}, text);
}

/** Returns the content of the table cell for an attribute. `attribute` may be a path such as `address.city`. */
export function cellOf(className, attribute, node) {
  const parent = parentClassOf(className, attribute);
  if (node.type === "datetime") return element("span", { title: node.text }, toMinutes(node.text));
  if (node.type === "SortedDict" || (node.size === 0 && node.children)) return muted(count(node.size, "item"));
  const isFlat = SEQUENCES.includes(node.type) && node.children?.every((it) => !it.children);
  if (!isFlat) return textOf(node, parent);
  return [node.children.map((it, at) => [at > 0 && ", ", textOf(it, parent)]), node.truncated && ", …"];
}

/** Returns the content of the table cell for one value of an index key, which the gateway has sent as JSON. */
export function keyCellOf(className, attribute, json) {
  if (json === null) return textOf({ type: "NoneType" });
  const form = UNWRAPPED.find((it) => typeof json === "object" && it in json);
  const text = form ? json[form] : json;
  if (typeof text === "object") return element("code", {}, value(json));
  const parent = parentClassOf(className, attribute);
  return parent ? objectLink({ class: parent, name: String(text) }) : element("span.verbatim", {}, String(text));
}
