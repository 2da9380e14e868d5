// Shows the JSON forms of values as Python writes them. `notation.js` reads them again.

import { element } from "./dom.js";

const token = (kind, text) => element(`span.${kind}`, {}, text);
export const separated = (parts) => parts.map((part, at) => [at > 0 && ", ", part]);
const all = (items) => separated(items.map(value));
const pairs = (entries) => ["{", separated(entries.map(([key, item]) => [value(key), ": ", value(item)])), "}"];
const named = (entries) => entries.map(([name, item]) => [token("muted", `${name}=`), value(item)]);
const built = (name) => (text) => [name, "(", token("number", text), ")"];

/** Returns a text in quotes. `element` adds the escapes of invisible characters. */
export function quoted(text) {
  const quote = text.includes("'") && !text.includes('"') ? '"' : "'";
  return quote + text.replaceAll("\\", "\\\\").replaceAll(quote, `\\${quote}`).replaceAll("\n", "\\n") + quote;
}

/** Returns the arguments of a standard class, as in `deque([1], maxlen=2)`. Only its options have names. */
function standardArguments({ maxlen, factory, ...content }) {
  const options = Object.entries({ maxlen, factory }).filter(([, it]) => it !== undefined && it !== null);
  return separated([...Object.values(content).map(value), ...named(options)]);
}

function instance({ kind, module, name, fields = {} }) {
  if (module === "concoord.common" || module === "pathlib") return [name, "(", standardArguments(fields), ")"];
  // An empty combination of flags has no name.
  const isMember = kind?.endsWith("enum") && fields.name;
  return isMember ? token("constant", `${name}.${fields.name}`) : [name, "(", separated(named(Object.entries(fields))), ")"];
}

/** The values that JSON lacks. `docs/reference/export.md` lists them. */
const FORMS = {
  $tuple: (items) => ["(", all(items), items.length === 1 && ",", ")"],
  $set: (items) => (items.length ? ["{", all(items), "}"] : "set()"),
  $frozenset: (items) => (items.length ? ["frozenset({", all(items), "})"] : "frozenset()"),
  $map: pairs,
  $bytes: built("bytes"),
  $int: (digits) => token("number", digits),
  $float: (text) => token("number", text),
  $complex: (parts) => ["complex(", all(parts), ")"],
  $decimal: built("Decimal"),
  $uuid: built("UUID"),
  $datetime: built("datetime"),
  $date: built("date"),
  $time: built("time"),
  $timedelta: (parts) => ["timedelta(", all(parts), ")"],
  $exception: ({ name, args }) => [name, "(", all(args), ")"],
  $instance: instance,
};

/** Returns the content of a `code` element for a value. */
export function value(json) {
  if (json === null) return token("constant", "None");
  if (typeof json === "boolean") return token("constant", json ? "True" : "False");
  if (typeof json === "string") return token("string", quoted(json));
  if (typeof json === "number") return token("number", JSON.stringify(json));
  if (Array.isArray(json)) return ["[", all(json), "]"];
  const entries = Object.entries(json);
  const [form, content] = entries.length === 1 ? entries[0] : [];
  return Object.hasOwn(FORMS, form) ? FORMS[form](content) : pairs(entries);
}

/** Returns a call. The first positional arguments get the `names` of their parameters. */
export function call(method, { args, kwargs }, names = []) {
  const positional = args.map((item, at) => (at < names.length ? named([[names[at], item]]) : value(item)));
  return [token("method", method), "(", separated([...positional, ...named(Object.entries(kwargs))]), ")"];
}
