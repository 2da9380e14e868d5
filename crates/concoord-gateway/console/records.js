// Shows the records of the history: who has done what, and how it has ended.

import { address, fullObjectLink, shortName } from "./addresses.js";
import { CREATE, parametersOf, returnsFencingToken } from "./classes.js";
import { element, plain } from "./dom.js";
import { count } from "./format.js";
import { IS_FOLDER, PLACE } from "./setting.js";
import { call, separated, value } from "./values.js";
import { badge, facts, link, muted } from "./widgets.js";

/** What happened, for the kinds of records that are no plain calls. */
const KINDS = {
  creation: "created",
  removal: "removed",
  transaction: "transaction",
  timer: "timer",
  hook: "hook",
  wait_end: "end of wait",
  timeout: "timeout",
  lease_end: "end of lease",
  session_end: "end of session",
  upgrade: "upgrade",
  omission: "inner calls that are not recorded",
};

/** Whether a record has taken effect. A method that raises may also have changed its object. */
export const isChange = ({ undone, outcome }) => !undone && !["raised", "refused", "waiting"].includes(outcome.status);

const EDIT = "__concoordedit__";

/** The methods of a queue that programs and people call. Only its workers and its jobs call the others. */
const METHODS_OF_USERS = [
  "start",
  "start_for",
  "signal",
  "cancel",
  "retry",
  "retry_failed_steps",
  "delete",
  "keep_finished",
  "pause",
  "resume",
];

/** Whether a record is a call that a job queue, its jobs and its workers make among themselves. */
export const isInsideQueue = ({ kind, class: className, method }) =>
  ["concoord.object.storedjob.StoredJob", "concoord.object.jobpage.JobPage"].includes(className) ||
  (className === "concoord.object.jobs.Jobs" && kind !== "removal" && !METHODS_OF_USERS.includes(method));

export function callerOf({ caller }) {
  if (!caller) return muted(`the ${PLACE}`);
  const { token, program } = caller;
  const name = token && element("a", { href: address("history", { token }), title: "What this token has done" }, token);
  return [name, " ", program && element("span.verbatim", {}, program)];
}

export function actOf({ kind, class: className, method, arguments: given, unrecorded, outcome }) {
  if (method === EDIT) return editOf(outcome);
  const name = [element("span.method", {}, method), unrecorded && muted("(…)")];
  // A creation has arguments, but no method.
  const written = given && call(method || shortName(className), given, parametersOf(className, method || CREATE));
  const isCall = method || (kind === "creation" && given);
  const label = kind === "creation" && outcome.error ? "not created" : KINDS[kind];
  return [label && [badge("muted", label), " "], isCall && element("code", {}, written || name)];
}

const code = (text) => element("code", {}, text);

/** Says which paths an edit has changed, with their values if the class is recorded. A long list is cut. */
function editOf({ value: changes }) {
  if (!Array.isArray(changes) || changes.length === 0) return "edit";
  return separated(changes.map((change) => (change.path ? describeChange(change) : "…")));
}

const describeChange = ({ path, old, new: replacement, deleted }) => [
  deleted ? "deleted " : "edited ",
  element("code.method", {}, path),
  old !== undefined && [": ", code(old)],
  !deleted && replacement !== undefined && [" → ", code(replacement)],
];

/** A longer result is folded. */
const RESULT_CHARS_MAX = 60;

export const outcomeOf = (record, isFolded) => [describe(record, isFolded), record.undone && [" ", badge("warn", "undone")]];

function describe({ class: className, method, outcome }, isFolded) {
  const { status, error } = outcome;
  switch (status) {
    case "returned": {
      // The result of an edit lists its changes, which `actOf` shows.
      if (method === EDIT) return null;
      const isToken = outcome.value && returnsFencingToken(className, method);
      if (!("value" in outcome)) return badge("muted", status);
      const result = value(outcome.value);
      const isLong = isFolded && plain(result).length > RESULT_CHARS_MAX;
      return element("code", {}, muted("→ ", isToken && "fencing token "), isLong ? folded(outcome.value) : result);
    }
    case "raised":
      return [badge("bad", status), " ", element("code.bad", {}, value({ $exception: error }))];
    case "refused":
      return [badge("bad", status), " ", error];
    case "done":
      return null;
    default:
      return badge(status === "closed" ? "muted" : "warn", status);
  }
}

/** Says what kind of value a result is. */
function folded(json) {
  if (typeof json === "string") return muted(`a text of ${count(json.length, "character")}`);
  if (json.$instance) return muted(`${json.$instance.name}(…)`);
  const items = Array.isArray(json) ? json : (json.$tuple ?? json.$set ?? json.$frozenset ?? json.$map);
  if (items) return muted(count(items.length, "item"));
  const names = Object.keys(json);
  return muted(names[0]?.startsWith("$") ? "…" : count(names.length, "field"));
}

/** Names the record that encloses another one. */
export function causeOf(parent) {
  if (!parent) return null;
  return [muted("in "), parent.class ? [fullObjectLink(parent), " ", actOf(parent)] : actOf(parent)];
}

/** Returns all that is known about a record. */
export function detailsOf(record) {
  const { position, time, caller, class: className, name } = record;
  const before = address("history", { until: new Date(Date.parse(time) + 1).toISOString() });
  return facts({
    Time: [time, " · ", link(before, "all calls up to here")],
    Position: position,
    Object: className && [className, " ", element("code", {}, value(name))],
    Token: caller && (caller.token ?? (!IS_FOLDER && muted("none: the caller has the cluster key"))),
    Program: caller && [caller.program, caller.host && ` on ${caller.host}`],
    Session: caller && value(caller.session),
    Values: record.cut && "Long ones were cut at “…”.",
  });
}
