// Turns the input of a form into what a route of the gateway takes: an argument or a value of a search.
// `notation.js` reads the input. This module adds what the console knows about the expected type.

import { NotationError, read, tryRead } from "./notation.js";

/** @typedef {import("./notation.js").Json} Json */
/** @typedef {any} Schema A JSON schema of the OpenAPI document. */
/** @typedef {Record<string, Schema>} Components The schemas that others refer to. */

/**
 * Returns the argument for a parameter.
 *
 * @param {string} input
 * @param {Schema} schema
 * @param {Components} components
 * @returns {Json}
 * @throws {NotationError}
 */
export function argumentOf(input, schema, components) {
  const all = alternativesOf([schema], components);
  const options = all.filter((it) => it.type !== "null");
  if (options.every((it) => it.type === "string" && !it.format && !it.enum && !it.contentEncoding)) {
    if (/^['"].*['"]…$/s.test(input)) throw new NotationError("This text was shortened with …. Give the whole text.");
    // The parameter takes only texts, so no other input is a mistake.
    const json = tryRead(input);
    return typeof json === "string" || (json === null && options.length < all.length) ? json : input;
  }
  const json = read(input);
  const isBare = typeof json === "boolean" || digitsOf(json) !== undefined;
  return isBare && options.every((it) => it.type === "string") ? input : withExactNumbers(json, [schema], components);
}

/**
 * Returns the digits of a number as they were typed, and `undefined` for other values.
 *
 * @param {Json} json
 * @returns {string | undefined}
 */
const digitsOf = (json) => (typeof json === "number" ? String(json) : (json?.$float ?? json?.$int));

/**
 * Turns each float into a decimal where the schemas ask for one. Where they name no type, refuses a
 * number whose digits a float would lose.
 *
 * @param {Json} json
 * @param {Schema[]} schemas
 * @param {Components} components
 * @returns {Json}
 * @throws {NotationError}
 */
function withExactNumbers(json, schemas, components) {
  if (json === null || typeof json !== "object" || "$complex" in json) return json;
  const options = alternativesOf(schemas, components);
  if (typeof json.$float === "string") return floatOrDecimal(json.$float, options);
  /** @type {(value: Json, schemaOf: (option: Schema) => Schema) => Json} */
  const part = (value, schemaOf) => withExactNumbers(value, options.map(schemaOf), components);
  /** @type {(value: Json, at: number) => Json} */
  const item = (value, at) => part(value, (it) => it.prefixItems?.[at] ?? it.items);
  /** @type {(pair: Json[]) => Json[]} */
  const entry = ([key, value]) => [key, part(value, (it) => it.properties?.[key] ?? it.additionalProperties)];
  /** @type {(object: Json) => Json} */
  const fields = (object) => Object.fromEntries(Object.entries(object).map(entry));
  if (Array.isArray(json)) return json.map(item);
  const form = ["$tuple", "$set", "$frozenset"].find((it) => Array.isArray(json[it]));
  if (form) return { [form]: json[form].map(item) };
  if (Array.isArray(json.$map) && json.$map.every(Array.isArray)) return { $map: json.$map.map(entry) };
  if (json.$instance?.fields) return { $instance: { ...json.$instance, fields: fields(json.$instance.fields) } };
  return fields(json);
}

/**
 * @param {string} digits
 * @param {Schema[]} options
 */
function floatOrDecimal(digits, options) {
  const numeric = options.filter((it) => [it.type].flat().some((type) => type === "number" || type === "integer"));
  const takesFloat = numeric.some((it) => it.format !== "decimal" && it.type !== "integer");
  if (!takesFloat && options.some((it) => it.format === "decimal")) return { $decimal: digits };
  if (numeric.length > 0 || isExactFloat(digits)) return { $float: digits };
  const float = Number.isInteger(Number(digits)) ? Number(digits).toFixed(1) : Number(digits);
  throw new NotationError(
    `A float can't keep the digits of ${digits}. Write ${float} for a float, Decimal(${digits}), or '${digits}' for a text.`,
  );
}

/**
 * Whether a float is printed with these digits. That is not so for `1.10`.
 *
 * @param {string} digits
 */
function isExactFloat(digits) {
  if (!/\d/.test(digits)) return true;
  const hasFinalZero = /\.\d+0(?:e|$)/i.test(digits);
  return !hasFinalZero && significantOf(digits) === significantOf(Number(digits).toExponential());
}

/** @param {string} digits */
const significantOf = (digits) => digits.replace(/e.*|[-.]/gi, "").replace(/^0+|0+$/g, "");

/**
 * Returns the schemas without references and unions, of which a value must fit one.
 *
 * @param {Schema[]} schemas
 * @param {Components} components
 * @returns {Schema[]}
 */
function alternativesOf(schemas, components) {
  const found = [];
  // The loop also visits the schemas that it adds, and each only once.
  const open = new Set(schemas.filter((it) => it && typeof it === "object"));
  for (const schema of open) {
    const parts = schema.$ref ? [components[schema.$ref.split("/").pop()] ?? {}] : (schema.anyOf ?? schema.oneOf);
    if (!parts) found.push(schema);
    for (const part of parts ?? []) open.add(part);
  }
  return found;
}

/**
 * Returns a value as a search takes it. The worker converts that text to the type of the index's keys.
 *
 * @param {Json} json
 * @returns {string}
 */
export function searchTextOf(json) {
  if (typeof json === "string") return json;
  const instance = json?.$instance;
  if (instance?.kind?.endsWith("enum")) return instance.fields.name;
  const items = Array.isArray(json) ? json : (json?.$tuple ?? (instance && Object.values(instance.fields)));
  if (items) return JSON.stringify(items.map(searchTextOf));
  return digitsOf(json) ?? json?.$datetime ?? json?.$date ?? JSON.stringify(json);
}

/**
 * Tables show times without their seconds. So in a search, such a time stands for its whole minute.
 * Returns the bounds of that minute, and `undefined` for any other value.
 *
 * @param {Json} json
 */
export function minuteOf(json) {
  const found = /^(\d{4}-\d\d-\d\d) (\d\d:\d\d)([-+].*)?$/.exec(json?.$datetime ?? "");
  const begin = found ? Date.parse(`${found[1]}T${found[2]}Z`) : Number.NaN;
  if (Number.isNaN(begin)) return undefined;
  const end = new Date(begin + 60_000).toISOString().slice(0, "2027-01-31T10:00".length);
  return { start: json.$datetime, stop: end + (found?.[3] ?? "") };
}
