// A form for each method, made from the OpenAPI document.

import { $, element, Problem, request, set, showList } from "./common.js";

/** Browsers run the timers of hidden tabs only once a minute. */
const SESSION_TTL = 90;
const RENEW_MS = 10_000;

let api;
/** The id of the session that holds the console's locks, once a call has needed one. */
let session = null;

/** Loads the classes. Call it repeatedly, since an upgrade may change them. */
export async function loadForms(defaultClass) {
  const isFirst = !api;
  api = await request("GET", "openapi.json");
  const option = ({ name }) => element("option", {}, name);
  showList($("#class"), api.tags, (tag) => tag.name, option, () => {});
  if (isFirst) $("#class").value = nameOf(defaultClass) ?? api.tags[0].name;
  showForms();
}

/** Returns the dotted names of the classes that are not built in. */
export const ownClasses = () => (api?.tags ?? []).filter((tag) => tag["x-built-in"] === false).map((tag) => tag["x-class"]);

/** Shows the forms of an object. */
export function select(className, name) {
  $("#class").value = nameOf(className);
  $("#name").value = name;
  showForms();
  $("#methods summary")?.focus();
}

const nameOf = (className) => api?.tags.find((tag) => tag["x-class"] === className)?.name;

function showForms() {
  const methods = Object.entries(api.paths)
    .filter(([path, { post }]) => post?.tags?.[0] === $("#class").value && !path.includes("/__"))
    .map(([path, { post }]) => ({ path: path.replace("/v1/", ""), ...post }));
  showList($("#methods"), methods, (method) => JSON.stringify(method), createForm, () => {});
}

function createForm({ path, description, requestBody }) {
  const schema = requestBody.content["application/json"].schema;
  const isList = schema.type === "array";
  const parameters = Object.entries(isList ? { arguments: { description: "[1, 2]" } } : schema.properties);
  const inputs = parameters.map(([name, { description = "" }]) =>
    element("input", { name, placeholder: description, required: schema.required?.includes(name) ?? false }),
  );
  const output = element("output", {});
  const cancel = element("button", { type: "button", hidden: true }, "Cancel");
  const method = path.split("/").pop();
  const form = element(
    "form",
    {},
    element("p.muted", {}, description.split("\n\n")[0]),
    element("div.fields", {}, ...inputs.map((input) => element("label", {}, input.name, input))),
    element("div.actions", {}, element("button", {}, `Call ${method}`), cancel),
    output,
  );
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (!cancel.hidden) return;
    const fields = inputs.flatMap(({ name, value }, at) =>
      value ? [`${JSON.stringify(name)}: ${toJson(value, parameters[at][1])}`] : [],
    );
    const controller = new AbortController();
    Object.assign(cancel, { hidden: false, onclick: () => controller.abort() });
    set(output, "waiting…", "muted");
    try {
      const { result } = await call(path, isList ? inputs[0].value : `{${fields}}`, controller.signal);
      set(output, `→ ${JSON.stringify(result, null, 2)}`, "good");
    } catch (error) {
      set(output, controller.signal.aborted ? "cancelled; the call may have run" : error.message, "error");
    }
    cancel.hidden = true;
  };
  const names = inputs.map((input) => input.name).join(", ");
  return element("details", {}, element("summary", {}, `${method}(${names})`), form);
}

/** Returns the JSON types that a schema allows. A decimal is better sent as a text. */
function typesOf(schema) {
  if (schema.$ref) return typesOf(api.components.schemas[schema.$ref.split("/").pop()]);
  if (schema.format === "decimal") return ["string"];
  return (schema.anyOf ?? schema.oneOf)?.flatMap(typesOf) ?? [schema.type].flat();
}

/** An input is JSON, unless it is invalid or the parameter takes only texts. Then it is a text. */
function toJson(text, schema) {
  const types = typesOf(schema);
  try {
    if (JSON.parse(text) === null && types.includes("null")) return text;
    return types.every((type) => type === "string" || type === "null") ? JSON.stringify(text) : text;
  } catch {
    return JSON.stringify(text);
  }
}

async function call(path, body, signal) {
  const headers = session ? { "Concoord-Session": session } : {};
  try {
    return await request("POST", path, { query: { name: $("#name").value }, headers, body, signal });
  } catch (error) {
    if (error instanceof Problem && error.kind === "session-ended") session = null;
    if (error.kind !== "session-required") throw error;
    const settings = JSON.stringify({ ttl: SESSION_TTL, label: "console" });
    ({ session } = await request("POST", "sessions", { body: settings }));
    return call(path, body, signal);
  }
}

$("#class").onchange = showForms;
// If the session has ended, the next call reports that.
setInterval(() => session && request("PUT", `sessions/${session}`).catch(() => {}), RENEW_MS);
addEventListener("pagehide", () => session && request("DELETE", `sessions/${session}`, { keepalive: true }));
