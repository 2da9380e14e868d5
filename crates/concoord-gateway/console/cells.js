// Shows the value of an attribute as the application means it, and not as Python writes it.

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

/** The `repr` of a text. A long text comes in several. */
const QUOTED = /'((?:[^'\\]|\\.)*)'|"((?:[^"\\]|\\.)*)"/g;

/** Removes the quotes. Escapes of characters without a shape stay. */
const unquoted = (text) => text.replace(QUOTED, (_, one, other) => (one ?? other).replace(/\\(['\\])/g, "$1"));

const toMinutes = (time) => time.replace(/T(\d\d:\d\d)[:.\d]*/, " $1").replace("+00:00", " UTC");

/** Returns the value of a node of the state. `parent` is the class of the objects that it names, if any. */
export function textOf(node, parent) {
  if (node.type === "NoneType") return element("span.muted", { title: "None" }, "–");
  const text = node.type === "str" ? unquoted(node.text) : node.text;
  // An escape is not a part of the name.
  if (parent && NAME_TYPES.includes(node.type) && !node.truncated && !node.text.includes("\\"))
    return objectLink({ class: parent, name: text });
  if (node.type === "str") return text ? element("span.verbatim", {}, text) : element("em.muted", {}, "empty");
  return element(`code.${Object.hasOwn(COLOURS, node.type) ? COLOURS[node.type] : ""}`, {}, text);
}

/** Returns the cell of a table for an attribute with a dotted name. */
export function cellOf(className, attribute, node) {
  const parent = parentClassOf(className, attribute);
  if (node.type === "datetime") return element("span", { title: node.text }, toMinutes(node.text));
  if (node.type === "SortedDict" || (node.size === 0 && node.children)) return muted(count(node.size, "item"));
  const isFlat = SEQUENCES.includes(node.type) && node.children?.every((it) => !it.children);
  if (!isFlat) return textOf(node, parent);
  return [node.children.map((it, at) => [at > 0 && ", ", textOf(it, parent)]), node.truncated && ", …"];
}

/** Returns the cell for a value in the key of an index. */
export function keyCellOf(className, attribute, json) {
  if (json === null) return textOf({ type: "NoneType" });
  const form = UNWRAPPED.find((it) => typeof json === "object" && it in json);
  const text = form ? json[form] : json;
  if (typeof text === "object") return element("code", {}, value(json));
  const parent = parentClassOf(className, attribute);
  return parent ? objectLink({ class: parent, name: String(text) }) : element("span.verbatim", {}, String(text));
}
