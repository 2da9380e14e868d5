// Reads values in the notation in which the console shows them: Python's literals, and forms such as
// `Decimal(1.10)`, `2027-01-31 10:00 UTC` and `Plan.BASIC`. JSON is a part of this notation.
//
// The result is the gateway's JSON for the value, which `values.js` shows again. Nothing is evaluated,
// and a name can only select one of the classes that the worker has listed.

import { valueClasses } from "./classes.js";

/** @typedef {any} Json A value in the forms of `docs/reference/export.md`. */
/** @typedef {{ positional: Json[], named: [string, Json][] }} Arguments */
/**
 * @typedef {object} ValueClass An enum, or a class with fields, as the OpenAPI document lists it.
 * @property {string} module
 * @property {string} name
 * @property {string} kind
 * @property {boolean} hashable
 * @property {boolean} [is_flag] Whether the members of an enum can be combined.
 * @property {string[]} [fields]
 * @property {string[]} [required]
 * @property {Record<string, Json>} [members] The fields of each member of an enum.
 */

/** The input is not valid. The message says what to write. */
export class NotationError extends Error {}

/** The limit keeps the stack small. */
const DEPTH_MAX = 200;

const QUOTED = /'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"/sy;
const ESCAPE = /\\(x[\da-fA-F]{2}|u[\da-fA-F]{4}|U00(?:0[\da-fA-F]|10)[\da-fA-F]{4}|.)/gs;
const NUMBER = /-?(?:0x[\da-f]+|(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][-+]?\d+)?)/y;
const COMPLEX = /\((-?[\d.]+(?:e[-+]\d+)?)([-+][\d.]+(?:e[-+]\d+)?)j\)|(-?[\d.]+(?:e[-+]\d+)?)j/y;
const MOMENT = /\d{4}-\d\d-\d\d([T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?: UTC|Z|[-+]\d\d:\d\d(?::\d\d)?)?)?/y;
const DURATION = /(?:(-?\d+) days?, )?(\d+):(\d\d):(\d\d)(?:\.(\d{6}))?\)/y;
const UUID = /[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}/y;
const NAME = /-?[\p{ID_Start}_]\p{ID_Continue}*(?:[.|][\p{ID_Start}_]\p{ID_Continue}*)*|–/uy;
const KEYWORD = /([\p{ID_Start}_]\p{ID_Continue}*)\s*=/uy;

/** An input that looks like this is never a plain text. It is a value, or a mistake. */
const LIKE_A_VALUE = /^(?:[[{('"]|b['"]|[\w.]+\(.*\)$|[A-Z][a-z]\w*\.[A-Z][A-Z\d_]+$)/s;

const ESCAPED = new Map(Object.entries({ n: "\n", r: "\r", t: "\t", b: "\b", f: "\f", "\\": "\\", "'": "'", '"': '"' }));

/** @type {Map<string, Json>} A table shows `None` as a dash. */
const CONSTANTS = new Map(
  Object.entries({
    None: null,
    null: null,
    "–": null,
    True: true,
    true: true,
    False: false,
    false: false,
    inf: { $float: "inf" },
    "-inf": { $float: "-inf" },
    nan: { $float: "NaN" },
    NaN: { $float: "NaN" },
  }),
);

/** The forms whose content is one text. The text may lack its quotes, as in `Decimal(1.10)`. */
const TEXT_FORMS = new Map(
  Object.entries({
    Decimal: "$decimal",
    UUID: "$uuid",
    datetime: "$datetime",
    date: "$date",
    time: "$time",
    bytes: "$bytes",
  }),
);

/** The standard classes that are sent like instances, each with its fields and their defaults. */
const COMMON_CLASSES = new Map(
  Object.entries({
    deque: { items: [], maxlen: null },
    Counter: { items: {} },
    OrderedDict: { items: {} },
    defaultdict: { items: {}, factory: null },
    range: { start: 0, stop: 0, step: 1 },
  }),
);

/**
 * Returns the value of an input. An input that does not look like a value is a plain text, and is
 * returned as it is. A float keeps the digits that were typed, as in `{ $float: "1.10" }`.
 *
 * @param {string} input
 * @returns {Json}
 * @throws {NotationError}
 */
export function read(input) {
  const trimmed = input.trim();
  // The names of objects are texts, and are often UUIDs.
  if (new Reader(trimmed).take(UUID)) return input;
  try {
    return new Reader(trimmed).whole();
  } catch (error) {
    if (!(error instanceof NotationError)) throw error;
    if (!LIKE_A_VALUE.test(trimmed) && !isOfKnownEnum(trimmed)) return input;
    throw new NotationError(`${error.message} If you mean a text, put it in quotes.`);
  }
}

/**
 * Like `read`, but returns `undefined` for an invalid input.
 *
 * @param {string} input
 * @returns {Json}
 */
export function tryRead(input) {
  try {
    return read(input);
  } catch (error) {
    if (error instanceof NotationError) return undefined;
    throw error;
  }
}

/**
 * Returns the text that a node of an object's state has. A long text consists of several quoted
 * pieces, and a shortened text ends with an ellipsis.
 *
 * @param {string} pieces
 */
export const unquoted = (pieces) => pieces.replace(new RegExp(QUOTED.source, "gs"), unescaped);

/** @param {string} literal A text with its quotes. */
function unescaped(literal) {
  return literal.slice(1, -1).replace(ESCAPE, (escape, /** @type {string} */ code) => {
    if (/^[xuU]./.test(code)) return String.fromCodePoint(Number.parseInt(code.slice(1), 16));
    return ESCAPED.get(code) ?? fail(`${escape} is no escape: write a backslash as \\\\.`);
  });
}

/**
 * @param {string} message
 * @returns {never}
 */
function fail(message) {
  throw new NotationError(message);
}

/** Reads one input from left to right. */
class Reader {
  #input;
  #at = 0;
  #depth = 0;

  /** @param {string} input */
  constructor(input) {
    this.#input = input;
  }

  /** @returns {Json} */
  whole() {
    const value = this.#value();
    return this.take(/$/y) ? value : this.#expected("the end");
  }

  /**
   * Skips blanks, and then the part that a sticky pattern matches.
   *
   * @param {RegExp} pattern
   */
  take(pattern) {
    this.#skipBlanks();
    pattern.lastIndex = this.#at;
    const found = pattern.exec(this.#input);
    if (found) this.#at = pattern.lastIndex;
    return found;
  }

  /** @param {string} sign */
  #takeSign(sign) {
    this.#skipBlanks();
    const isThere = this.#input.startsWith(sign, this.#at);
    if (isThere) this.#at += sign.length;
    return isThere;
  }

  #skipBlanks() {
    while (/\s/.test(this.#input.charAt(this.#at))) this.#at += 1;
  }

  /**
   * @param {string} what
   * @returns {never}
   */
  #expected(what) {
    const rest = this.#input.slice(this.#at, this.#at + 20);
    return fail(rest ? `Expected ${what} at “${rest}”.` : `Expected ${what} at the end.`);
  }

  /** @returns {Json} */
  #value() {
    this.#depth += 1;
    if (this.#depth > DEPTH_MAX) fail("The value is nested too deeply.");
    const value = this.#literal() ?? this.#container() ?? this.#named();
    this.#depth -= 1;
    return value;
  }

  /** @returns {Json} `undefined` if no text, number or time follows. */
  #literal() {
    if (this.#isAtQuote()) return this.#text();
    if (this.take(/b(?=['"])/y)) return bytesOf(this.#text());
    const uuid = this.take(UUID);
    if (uuid) return { $uuid: uuid[0] };
    const moment = this.take(MOMENT);
    if (moment) return moment[1] ? { $datetime: withOffset(moment[0]) } : { $date: moment[0] };
    const complex = this.take(COMPLEX);
    if (complex) return complexOf([complex[1] ?? "0", complex[2] ?? complex[3]]);
    const number = this.take(NUMBER);
    return number ? numberOf(number[0]) : undefined;
  }

  #isAtQuote() {
    return this.take(/(?=['"])/y) !== null;
  }

  #text() {
    return unescaped(this.take(QUOTED)?.[0] ?? this.#expected("a text with a closing quote"));
  }

  /** @returns {Json} `undefined` if no bracket follows. */
  #container() {
    if (this.#takeSign("[")) return this.#list("]", () => this.#value());
    if (this.#takeSign("{")) return this.#dictOrSet();
    if (!this.#takeSign("(")) return undefined;
    const items = this.#list(")", () => this.#value());
    const hasFinalComma = this.#input.slice(0, this.#at - 1).trimEnd().endsWith(",");
    if (items.length === 1 && !hasFinalComma) fail("A tuple of one item needs a comma, as in (1,).");
    return { $tuple: items };
  }

  /**
   * Reads items with commas between them, and the closing bracket.
   *
   * @template T
   * @param {string} end
   * @param {() => T} readItem
   */
  #list(end, readItem) {
    const items = [];
    while (!this.#takeSign(end)) {
      items.push(readItem());
      if (this.#takeSign(",")) continue;
      return this.#takeSign(end) ? items : this.#expected(`a comma or ${end}`);
    }
    return items;
  }

  /** @returns {Json} */
  #dictOrSet() {
    // The console writes the keys of a dict in single quotes, so `{"$date": …}` is the gateway's JSON.
    const isJsonForm = this.take(/(?="\$)/y) !== null;
    const items = this.#list("}", () => this.#itemOrPair());
    if (items.length > 0 && items.every((it) => it.length === 1)) return { $set: items.map(([it]) => it) };
    if (items.some((it) => it.length === 1)) fail("Each item of a dict needs a key and a value.");
    return isJsonForm ? Object.fromEntries(items) : dictOf(items);
  }

  /** @returns {Json[]} */
  #itemOrPair() {
    const first = this.#value();
    return this.#takeSign(":") ? [first, this.#value()] : [first];
  }

  /** @returns {Json} */
  #named() {
    // Python writes a member of an enum as `<Plan.BASIC: 1>`.
    const isInBrackets = this.#takeSign("<");
    const name = this.take(NAME)?.[0] ?? this.#expected("a value");
    if (isInBrackets) return this.take(/:[^>]*>/y) ? memberOf(name) : this.#expected("a colon");
    if (this.#takeSign("(")) return this.#call(name.replace(/^datetime\./, ""));
    return CONSTANTS.has(name) ? CONSTANTS.get(name) : memberOf(name);
  }

  /**
   * @param {string} name
   * @returns {Json}
   */
  #call(name) {
    const form = TEXT_FORMS.get(name);
    if (form) {
      const content = this.#isAtQuote() ? this.#text() : (this.take(/[^)]*/y)?.[0].trim() ?? "");
      return this.#takeSign(")") ? { [form]: withOffset(fromParts(name, content)) } : this.#expected(")");
    }
    const duration = name === "timedelta" && this.take(DURATION);
    if (duration) {
      const [days, hours, minutes, seconds, microseconds] = duration.slice(1).map((it) => Number(it ?? 0));
      return { $timedelta: [days, 3600 * hours + 60 * minutes + seconds, microseconds] };
    }
    /** @type {Arguments} */
    const given = { positional: [], named: [] };
    this.#list(")", () => {
      const keyword = this.take(KEYWORD)?.[1];
      if (keyword) given.named.push([keyword, this.#value()]);
      else given.positional.push(this.#value());
    });
    return construct(name, given);
  }
}

/** @param {string} time */
const withOffset = (time) => time.replace(/ UTC$/, "+00:00");

/**
 * Turns the numbers of Python's `datetime.date(2027, 1, 31)` into ISO 8601. Returns other contents as they are.
 *
 * @param {string} name
 * @param {string} content
 */
function fromParts(name, content) {
  const found = /^(\d+(?:, \d+)+)(, tzinfo=datetime\.timezone\.utc)?$/.exec(content);
  if (!found || !["datetime", "date", "time"].includes(name)) return content;
  const parts = found[1].split(", ");
  const next = (/** @type {number} */ width) => (parts.shift() ?? "").padStart(width, "0");
  const day = name === "time" ? [] : [`${next(4)}-${next(2)}-${next(2)}`];
  const clock = name === "date" ? [] : [`${next(2)}:${next(2)}:${next(2)}.${next(6)}${found[2] ? "+00:00" : ""}`];
  return parts.length > 0 ? content : [...day, ...clock].join("T");
}

/**
 * @param {string} digits
 * @returns {Json}
 */
function numberOf(digits) {
  if (digits.includes("x")) return { $int: digits };
  if (/[.eE]/.test(digits)) return { $float: digits };
  return Number.isSafeInteger(Number(digits)) ? Number(digits) : { $int: digits };
}

/** @param {string[]} parts */
const complexOf = (parts) => ({ $complex: parts.map((part) => ({ $float: part.replace(/^\+/, "") })) });

/** @param {string} text */
function bytesOf(text) {
  const codes = Array.from(text, (character) => character.charCodeAt(0));
  if (codes.some((code) => code > 0xff)) fail("Write bytes beyond ASCII with escapes, as in b'\\xff'.");
  return { $bytes: codes.map((code) => code.toString(16).padStart(2, "0")).join("") };
}

/**
 * @param {Json[][]} pairs
 * @returns {Json}
 */
function dictOf(pairs) {
  // JavaScript would put keys such as "1" first, and the gateway would take "$date" for a form.
  const isObject = pairs.every(([key]) => typeof key === "string" && !/^[\d$]/.test(key));
  return isObject ? Object.fromEntries(pairs) : { $map: pairs };
}

/**
 * Returns the value of a call such as `set('a', 'b')` or `Address(city='Ulm')`.
 *
 * @param {string} name
 * @param {Arguments} given
 * @returns {Json}
 */
function construct(name, given) {
  const { positional, named } = given;
  const [first] = positional;
  // The command shows `set('a', 'b')`, and Python writes `frozenset({'a', 'b'})`.
  const inner = positional.length === 1 && (Array.isArray(first) ? first : first?.$set);
  if ((name === "set" || name === "frozenset") && named.length === 0) return { [`$${name}`]: inner || positional };
  if (name === "float" && positional.length === 1 && named.length === 0) {
    // This form asks for a float, so the typed digits need not be kept.
    const number = Number(typeof first === "number" ? first : first?.$float);
    if (Number.isFinite(number)) return { $float: Object.is(number, -0) ? "-0.0" : String(number) };
    return first?.$float ? first : fail("float takes a number, as in float(1.5).");
  }
  if (name === "complex" && positional.length === 2) return complexOf(positional.map((it) => String(it?.$float ?? it)));
  if (name === "timedelta") {
    const parts = { days: 0, seconds: 0, microseconds: 0 };
    return { $timedelta: Object.values({ ...parts, ...bind(name, given, Object.keys(parts), []) }) };
  }
  const defaults = COMMON_CLASSES.get(name);
  if (defaults) {
    const required = name === "range" ? ["start", "stop"] : [];
    const fields = { ...defaults, ...bind(name, given, Object.keys(defaults), required) };
    return { $instance: { kind: "dataclass", module: "concoord.common", name, fields } };
  }
  if (name === "PosixPath" || name === "PurePosixPath")
    return { $instance: { kind: "dataclass", module: "pathlib", name, fields: bind(name, given, ["root"], ["root"]) } };
  const found = classNamed(name) ?? fail(`No hosted module has the class ${name}.`);
  if (found.is_flag) return instanceOf(found, bind(name, given, ["name", "value"], ["name", "value"]));
  if (!found.fields) fail(`Write a member of ${name} as in ${name}.${Object.keys(found.members ?? {})[0]}.`);
  return instanceOf(found, bind(name, given, found.fields, found.required ?? []));
}

/**
 * Returns the arguments of a call by the names of their fields.
 *
 * @param {string} name
 * @param {Arguments} given
 * @param {string[]} fields
 * @param {string[]} required
 */
function bind(name, { positional, named }, fields, required) {
  const pairs = [...positional.map((value, at) => [fields[at], value]), ...named];
  const keys = pairs.map(([key]) => key);
  if (keys.some((key) => !fields.includes(key)) || new Set(keys).size < keys.length)
    fail(`${name} takes each of these fields once: ${fields.join(", ")}.`);
  const missing = required.filter((field) => !keys.includes(field));
  if (missing.length > 0) fail(`${name} needs ${missing.join(", ")}.`);
  return Object.fromEntries(pairs.toSorted(([one], [other]) => fields.indexOf(one) - fields.indexOf(other)));
}

/** @param {string} dotted A name such as `Plan.BASIC`. */
function memberOf(dotted) {
  const dot = dotted.lastIndexOf(".");
  if (dot < 0) fail(`A text inside brackets needs quotes, as in '${dotted}'.`);
  const name = dotted.slice(0, dot);
  const found = classNamed(name);
  if (!found?.members) fail(`No hosted module has the enum ${name}.`);
  const { members } = found;
  const names = found.is_flag ? dotted.slice(dot + 1).split("|") : [dotted.slice(dot + 1)];
  if (!names.every((it) => Object.hasOwn(members, it))) fail(`${name} has the members ${Object.keys(members).join(", ")}.`);
  if (names.length === 1) return instanceOf(found, members[names[0]]);
  if (names.some((it) => members[it].value === undefined)) fail(`The flags of ${name} are too large for the console.`);
  const bits = names.reduce((sum, it) => sum | BigInt(members[it].value), 0n);
  return instanceOf(found, { name: names.join("|"), value: Number(bits) });
}

/** @param {string} input */
function isOfKnownEnum(input) {
  const name = /^([\w.]+)\.[\w|]+$/.exec(input)?.[1];
  return name !== undefined && classesNamed(name).some((it) => it.members);
}

/**
 * @param {string} name The end of a dotted name.
 * @returns {ValueClass[]}
 */
const classesNamed = (name) =>
  valueClasses().filter((/** @type {ValueClass} */ it) => `.${it.module}.${it.name}`.endsWith(`.${name}`));

/** @param {string} name */
function classNamed(name) {
  const found = classesNamed(name);
  const names = found.map((it) => `${it.module}.${it.name}`);
  if (found.length > 1) fail(`Several classes have this name: write ${names.join(" or ")}.`);
  return found.at(0);
}

/**
 * @param {ValueClass} valueClass
 * @param {Json} fields
 */
const instanceOf = ({ kind, module, name, hashable }, fields) => ({ $instance: { kind, module, name, fields, hashable } });
