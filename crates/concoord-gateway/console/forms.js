// A form for each method, made from the OpenAPI document.

import { CREATE, forgetApi, loadApi, tagOf } from "./classes.js";
import { element, show } from "./dom.js";
import { explainCall, poll, request } from "./gateway.js";
import { argumentOf } from "./inputs.js";
import { NotationError, read } from "./notation.js";
import { sendOnce, valueField } from "./sending.js";
import { PLACE } from "./setting.js";
import { token, tokenEvents } from "./token.js";
import { call as shownCall, value } from "./values.js";
import { empty, Panel } from "./widgets.js";

/** Browsers run the timers of hidden tabs only once a minute. */
const SESSION_TTL = 90;
const RENEW_MS = 10_000;
/** `concoord dev` changes the methods whenever a file is saved. */
const REFRESH_MS = 1000;
/** A longer result would freeze the tab, so it is shown as JSON and cut. */
const RESULT_CHARS_MAX = 20_000;

const HINT = "Write values as in Python. A plain text needs no quotes, and '' is the empty text.";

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
    panel.show(tag ? element("div.methods", { key }, forms) : empty(`The ${PLACE} has no such class.`));
  };
  poll(signal, REFRESH_MS, refresh, (problem) => shown || panel.showProblem(problem));
  return panel.node;
}

function createForm({ path, description, requestBody }, api, send) {
  const schema = requestBody.content["application/json"].schema;
  const isList = schema.type === "array";
  const parameters = Object.entries(isList ? { arguments: { description: "[1, 2]" } } : schema.properties);
  const inputs = parameters.map(([name, { description: placeholder = "" }]) =>
    valueField({ name, placeholder, required: schema.required?.includes(name) ?? false }),
  );
  const [, className, method] = path.split("/");
  const creates = method === CREATE;
  const title = creates ? className : method;
  const preview = element("p.call", {});
  const output = element("output", {});
  const report = (level, ...content) => show(Object.assign(output, { className: level }), content);
  const cancel = element("button", { type: "button", hidden: true }, "Cancel");
  const form = element(
    "form",
    {},
    element("p.muted", {}, description.split("\n\n")[0].replace(/\s+/g, " ")),
    inputs.map((input) => element("label", {}, input.name, input)),
    inputs.length > 0 && [element("p.hint", {}, HINT), preview],
  );

  /** Shows the call that the inputs describe, or their mistake. Returns the arguments unless there is a mistake. */
  const check = () => {
    try {
      const given = argumentsOf(inputs, schema, api.components.schemas);
      const parts = isList ? { args: given, kwargs: {} } : { args: [], kwargs: given };
      show(preview, element("code", {}, shownCall(title, parts)));
      return given;
    } catch (error) {
      if (!(error instanceof NotationError)) throw error;
      show(preview, element("span.bad", { role: "alert" }, error.message));
      return undefined;
    }
  };
  const run = async (given) => {
    const controller = new AbortController();
    Object.assign(cancel, { hidden: false, onclick: () => controller.abort() });
    report("muted", "waiting…");
    try {
      const { result } = await send(path, JSON.stringify(given), controller.signal);
      const json = JSON.stringify(result);
      if (creates) report("", result ? "created" : "The object exists already, and is unchanged.");
      else report("", "→ ", json.length > RESULT_CHARS_MAX ? `${json.slice(0, RESULT_CHARS_MAX)}…` : value(result));
    } catch (error) {
      // The hash of a class does not cover the types that its annotations name.
      if (error.errors) forgetApi();
      report("bad", controller.signal.aborted ? "cancelled; the call may have run" : explainCall(error));
    }
    if (document.activeElement === cancel) buttons[0].focus();
    cancel.hidden = true;
  };
  const labels = creates ? { first: "Create", again: "Try again" } : { first: `Call ${method}`, again: "Call again" };
  const buttons = sendOnce(form, labels, () => {
    const given = check();
    if (!given) report("bad", "Nothing was sent.");
    return given && run(given);
  });
  form.append(element("div.actions", {}, buttons, cancel), output);
  form.addEventListener("input", check);
  const names = inputs.map((input) => input.name).join(", ");
  const signature = element("code", {}, element("span.method", {}, title), `(${names})`);
  return element("details", {}, element("summary", {}, creates && "Create ", signature), form);
}

/** Returns the body of a call: a list, or the named arguments. An empty field passes no argument. */
function argumentsOf(inputs, schema, components) {
  if (schema.type === "array") {
    const text = inputs[0].value || "[]";
    if (!Array.isArray(read(text))) throw new NotationError("Write the arguments as a list, such as [1, 'a'].");
    return argumentOf(text, schema, components);
  }
  const named = ({ name, value: text }) => {
    try {
      return [name, argumentOf(text, schema.properties[name], components)];
    } catch (error) {
      throw error instanceof NotationError ? new NotationError(`${name}: ${error.message}`) : error;
    }
  };
  return Object.fromEntries(inputs.filter((input) => input.value).map(named));
}

async function call(path, name, body, signal) {
  const headers = session ? { "Concoord-Session": session.id } : {};
  try {
    return await request("POST", path, { query: { name }, headers, body, signal, hasValues: true });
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
