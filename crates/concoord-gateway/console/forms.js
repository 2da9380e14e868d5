// A form for each method, made from the OpenAPI document.

import { CREATE, forgetApi, loadApi, tagOf } from "./classes.js";
import { element, show } from "./dom.js";
import { explainCall, poll, request } from "./gateway.js";
import { token, tokenEvents } from "./token.js";
import { value } from "./values.js";
import { empty, isRepeated, Panel } from "./widgets.js";

/** Browsers run the timers of hidden tabs only once a minute. */
const SESSION_TTL = 90;
const RENEW_MS = 10_000;
/** `concoord dev` changes the methods whenever a file is saved. */
const REFRESH_MS = 1000;
/** A longer result would freeze the tab, so it is shown as JSON and cut. */
const RESULT_CHARS_MAX = 20_000;

/** The session that holds the console's locks, once a call has needed one: its `id`, and its token. */
let session = null;

/** Returns the forms for an object. `onCall` runs after each call. */
export function methodsPanel(object, signal, onCall) {
  const panel = new Panel("Methods");
  let shown, shownApi;
  const refresh = async () => {
    const api = await loadApi();
    if (api === shownApi) return;
    shownApi = api;
    const tag = tagOf(object.class);
    const methods = Object.entries(api.paths)
      .filter(([path, { post }]) => tag && post?.tags?.[0] === tag.name)
      .filter(([path]) => !path.includes("/__") || path.endsWith(`/${CREATE}`))
      .map(([path, { post }]) => ({ path: path.replace("/v1/", ""), ...post }));
    // A form keeps its inputs until an upgrade changes the methods.
    const key = JSON.stringify([methods, api.components]);
    if (key === shown) return;
    shown = key;
    const send = (path, body, cancelled) =>
      call(path, object.name, body, AbortSignal.any([cancelled, signal])).finally(onCall);
    const forms = methods.map((method) => createForm(method, api, send));
    panel.show(tag ? element("div.methods", { key }, forms) : empty("The cluster has no such class."));
  };
  poll(signal, REFRESH_MS, refresh, (problem) => shown || panel.showProblem(problem));
  return panel.node;
}

function createForm({ path, description, requestBody }, api, send) {
  const schema = requestBody.content["application/json"].schema;
  const isList = schema.type === "array";
  const parameters = Object.entries(isList ? { arguments: { description: "[1, 2]" } } : schema.properties);
  // An `input` would turn the line breaks of a pasted text into spaces.
  const inputs = parameters.map(([name, { description = "" }]) =>
    element("textarea", {
      name,
      placeholder: description,
      required: schema.required?.includes(name) ?? false,
      rows: 1,
      autocapitalize: "off",
      spellcheck: false,
      onkeydown: submitOnEnter,
    }),
  );
  const output = element("output", {});
  const report = (className, ...content) => show(Object.assign(output, { className }), content);
  const cancel = element("button", { type: "button", hidden: true }, "Cancel");
  const [, className, method] = path.split("/");
  const creates = method === CREATE;
  const submit = element("button", { onclick: (click) => !isRepeated(click) }, creates ? "Create" : `Call ${method}`);
  const form = element(
    "form",
    {},
    element("p.muted", {}, description.split("\n\n")[0].replace(/\s+/g, " ")),
    inputs.map((input) => element("label", {}, input.name, input)),
    element("div.actions", {}, submit, cancel),
    output,
  );
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (!cancel.hidden) return;
    const fields = inputs.flatMap(({ name, value: text }, at) =>
      text ? [`${JSON.stringify(name)}: ${toJson(text, typesOf(parameters[at][1], api))}`] : [],
    );
    const controller = new AbortController();
    Object.assign(cancel, { hidden: false, onclick: () => controller.abort() });
    report("muted", "waiting…");
    try {
      const { result } = await send(path, isList ? inputs[0].value : `{${fields}}`, controller.signal);
      const json = JSON.stringify(result);
      if (creates) report("", result ? "created" : "The object exists already, and is unchanged.");
      else report("", "→ ", json.length > RESULT_CHARS_MAX ? `${json.slice(0, RESULT_CHARS_MAX)}…` : value(result));
    } catch (error) {
      // The hash of a class does not cover the types that its annotations name.
      if (error.errors) forgetApi();
      report("bad", controller.signal.aborted ? "cancelled; the call may have run" : explainCall(error));
    }
    if (document.activeElement === cancel) submit.focus();
    cancel.hidden = true;
  };
  const names = inputs.map((input) => input.name).join(", ");
  const signature = element("code", {}, element("span.method", {}, creates ? className : method), `(${names})`);
  return element("details", {}, element("summary", {}, creates && "Create ", signature), form);
}

/** Enter submits the form. With Shift it begins a new line. */
export function submitOnEnter(event) {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  if (!event.repeat) event.target.form.requestSubmit();
}

/** Returns the JSON types that a schema allows. A decimal is better sent as a text. */
function typesOf(schema, api) {
  if (schema.$ref) return typesOf(api.components.schemas[schema.$ref.split("/").pop()], api);
  if (schema.format === "decimal") return ["string"];
  return (schema.anyOf ?? schema.oneOf)?.flatMap((it) => typesOf(it, api)) ?? [schema.type].flat();
}

/** An input is JSON, unless it is invalid or the parameter takes only texts. Then it is a text. */
function toJson(text, types) {
  try {
    if (JSON.parse(text) === null && types.includes("null")) return text;
    return types.every((type) => type === "string" || type === "null") ? JSON.stringify(text) : text;
  } catch {
    return JSON.stringify(text);
  }
}

async function call(path, name, body, signal) {
  const headers = session ? { "Concoord-Session": session.id } : {};
  try {
    return await request("POST", path, { query: { name }, headers, body, signal });
  } catch (error) {
    if (error.kind === "session-ended") session = null;
    if (error.kind !== "session-required") throw error;
    const [settings, sent] = [JSON.stringify({ ttl: SESSION_TTL, label: "console" }), token()];
    const opened = await request("POST", "sessions", { body: settings, signal });
    // Another form may have opened one meanwhile, and may hold a lock with it.
    session ??= { id: opened.session, sent };
    return call(path, name, body, signal);
  }
}

function closeSession() {
  if (session) request("DELETE", `sessions/${session.id}`, { sent: session.sent, keepalive: true }).catch(() => {});
  session = null;
}

tokenEvents.addEventListener("change", closeSession);
addEventListener("pagehide", closeSession);
// If the session has ended, the next call reports that.
setInterval(() => session && request("PUT", `sessions/${session.id}`).catch(() => {}), RENEW_MS);
