// The health of the cluster: a badge on each page, and the members in the overview.

import { $, element, show } from "./dom.js";
import { duration, moment, number } from "./format.js";
import { poll, request } from "./gateway.js";
import { plot } from "./plots.js";
import { badge } from "./widgets.js";

/** Members answer at slightly different times, so a smaller lag means nothing under load. */
const LAG_MIN = 100;
const STATUS_TIMEOUT_MS = 8000;

/** The last answer of each member: its applied index, and the time. */
const lastAnswers = new Map();
/** When the cluster last served calls, in seconds since 1970. */
let servedAt;

export function followMembers(signal) {
  const refresh = async () => {
    const status = await request("GET", "status", { signal: AbortSignal.timeout(STATUS_TIMEOUT_MS) });
    const { members } = status;
    const ready = members.filter((member) => member.status?.ready).length;
    const voters = members.filter((member) => member.role !== "learner");
    const serves = ready > 0 && 2 * voters.filter((member) => member.status).length > voters.length;
    const health = [`${ready} of ${members.length} `, element("span.optional", {}, "members "), "ready"];
    const hasWarning = members.some(({ status }) => status?.ready && status.reason);
    if (serves && hasWarning) showHealth("warn", ["Serving with warnings"]);
    else if (serves) showHealth(ready === members.length ? "good" : "warn", ["Serving: ", health]);
    else showHealth("bad", ["Calls wait: ", health], "Too few members are ready.");
    show($("#cluster-id"), `cluster ${status.cluster}`);
    show(
      $("#members"),
      members.map((member) => card(member, status)),
    );
    $("#cluster").classList.remove("stale");
    plot(members);
  };
  poll(signal, 1000, refresh, showProblem);
}

function showProblem(problem) {
  if (problem.kind === "no-answer") showHealth("bad", "No gateway", problem.message);
  else showHealth("bad", "No cluster", `The gateway can't reach the cluster: ${problem.message}.`);
  $("#cluster").classList.add("stale");
}

function showHealth(level, text, outage) {
  if (!outage) servedAt = Date.now() / 1000;
  show($("#health"), badge(level, text));
  show($("#outage"), outage && [outage, servedAt && [" This page shows the data of ", moment(servedAt), "."]]);
}

function card(member, { committed, faults }) {
  const { id, address, role, status } = member;
  const [level, state, details] = describe(member, committed);
  const button = (label) => {
    const path = `members/${encodeURIComponent(address)}/${label.toLowerCase()}`;
    const onclick = () => request("POST", path).catch(showProblem);
    return element("button", { onclick, ariaLabel: `${label} ${address}`, ariaDisabled: !status }, `${label} for 5 s`);
  };
  return element(
    "li.card",
    { key: id + address },
    element("div.heading", {}, element("h2", {}, address), badge(role === "leader" ? "accent" : "muted", role)),
    element(`p.state.${level}`, {}, state),
    element("p.muted", {}, details),
    faults && element("div.actions", {}, button("Kill"), button("Pause")),
  );
}

/** Returns the level of a member's state, the state, and details. */
function describe({ id, status }, committed) {
  const lags = (entries) => `Lags: ${number(entries)} log entries behind`;
  if (!status) {
    const last = lastAnswers.get(id);
    if (!last) return ["bad", "No answer", ""];
    const state = committed - last.applied >= LAG_MIN ? lags(committed - last.applied) : "Down or paused";
    return ["bad", state, `no answer for ${duration((performance.now() - last.at) / 1000)}`];
  }
  lastAnswers.set(id, { applied: status.applied, at: performance.now() });
  const details = `at log entry ${number(status.applied)} · running for ${duration(status.uptime_ms / 1000)}`;
  if (!status.ready) return ["warn", `Not ready: ${status.reason}`, details];
  if (status.reason) return ["warn", `Warning: ${status.reason}`, details];
  return status.lag >= LAG_MIN ? ["warn", lags(status.lag), details] : ["good", "Up to date", details];
}
