// The health of the cluster or the folder: a badge on each page, and cards in the overview.

import { $, element, show } from "./dom.js";
import { duration, moment, number } from "./format.js";
import { poll, request } from "./gateway.js";
import { plot } from "./plots.js";
import { HAS_LINK, IS_FOLDER } from "./setting.js";
import { badge } from "./widgets.js";

/** Members answer at slightly different times, so a smaller lag means nothing under load. */
const LAG_MIN = 100;
const STATUS_TIMEOUT_MS = 8000;
/** How long a member stays dead or paused. */
const FAULT_MS = 5000;

/** The last answer of each member: its applied index, and the time. */
const lastAnswers = new Map();
/** When the cluster last served calls, in seconds since 1970. */
let servedAt;
/** The last answer of the gateway. */
let lastStatus;
/** When each fault was last requested, by its path. */
const faultTimes = new Map();

export function followMembers(signal) {
  const refresh = async () => {
    lastStatus = await request("GET", "status", { signal: AbortSignal.timeout(STATUS_TIMEOUT_MS) });
    if (IS_FOLDER) showFolderHealth(lastStatus.members[0].status);
    else showClusterHealth(lastStatus.members);
    showCards(lastStatus);
    $("#cluster").classList.remove("stale");
    plot(lastStatus.members);
  };
  poll(signal, 1000, refresh, showProblem);
}

function showClusterHealth(members) {
  const ready = members.filter((member) => member.status?.ready).length;
  const voters = members.filter((member) => member.role !== "learner");
  const serves = ready > 0 && 2 * voters.filter((member) => member.status).length > voters.length;
  const health = [`${ready} of ${members.length} `, element("span.optional", {}, "members "), "ready"];
  const hasWarning = members.some(({ status }) => status?.ready && status.reason);
  if (serves && hasWarning) showHealth("warn", ["Serving with warnings"]);
  else if (serves) showHealth(ready === members.length ? "good" : "warn", ["Serving: ", health]);
  else showHealth("bad", ["Calls wait: ", health], "Too few members are ready.");
}

function showFolderHealth(status) {
  if (!status?.ready) showHealth("bad", "Calls wait", "The folder is not ready.");
  else if (status.reason) showHealth("warn", "Folder open, with a warning");
  else showHealth("good", "Folder open");
}

function showCards(status) {
  show($("#cluster-id"), !IS_FOLDER && `cluster ${status.cluster}`);
  show($("#members"), status.members.map((member) => (IS_FOLDER ? folderCard(member, status) : card(member, status))));
}

function showProblem(problem) {
  if (problem.kind === "no-answer") {
    showHealth("bad", HAS_LINK ? "No connection" : "No gateway", problem.message);
    $("#cluster").classList.add("stale");
    return;
  }
  if (IS_FOLDER) showHealth("bad", "Folder closed", problem.message);
  else showHealth("bad", "No cluster", `The cluster can't be reached: ${problem.message}.`);
  if (lastStatus) showCards({ ...lastStatus, members: lastStatus.members.map((it) => ({ ...it, status: null })) });
}

function showHealth(level, text, outage) {
  if (!outage) servedAt = Date.now() / 1000;
  show($("#health"), badge(level, text));
  show($("#outage"), outage && [outage, servedAt && [" This page shows the data of ", moment(servedAt), "."]]);
}

function folderCard({ status }, { folder }) {
  const [level, state] = describeFolder(status);
  return element(
    "li.card",
    {},
    element("div.heading", {}, element("h2.verbatim", {}, folder), badge("muted", "folder")),
    element(`p.state.${level}`, {}, state),
    element("p.muted", {}, status && `for ${duration(status.uptime_ms / 1000)}`),
  );
}

function describeFolder(status) {
  if (!status) return ["bad", "No answer"];
  if (!status.ready) return ["warn", `Not ready: ${status.reason}`];
  return status.reason ? ["warn", `Warning: ${status.reason}`] : ["good", "Open"];
}

function card(member, { committed, faults }) {
  const { id, address, role, status } = member;
  const [level, state, details] = describe(member, committed);
  const button = (label) => {
    const onclick = () => status && inject(`members/${encodeURIComponent(address)}/${label.toLowerCase()}`);
    return element("button", { onclick, ariaLabel: `${label} ${address}`, ariaDisabled: !status }, `${label} for 5 s`);
  };
  // A member that does not answer has not confirmed that it still leads.
  const shownRole = role === "leader" && !status ? "last leader" : role;
  return element(
    "li.card",
    { key: id + address },
    element("div.heading", {}, element("h2", {}, address), badge(shownRole === "leader" ? "accent" : "muted", shownRole)),
    element(`p.state.${level}`, {}, state),
    element("p.muted", {}, details),
    faults && element("div.actions", {}, button("Kill"), button("Pause")),
  );
}

/** Kills or pauses a member, unless that fault lasts already. */
function inject(path) {
  if (performance.now() - (faultTimes.get(path) ?? -Infinity) < FAULT_MS) return;
  faultTimes.set(path, performance.now());
  // The request fails if the member is dead already, or if the gateway is gone. The next status shows both.
  request("POST", path).catch(() => {});
}

/** Returns the level of a member's state, the state, and details. */
function describe({ id, status }, committed) {
  if (!status) {
    const last = lastAnswers.get(id);
    if (!last) return ["bad", "No answer", ""];
    const silence = `no answer for ${duration((performance.now() - last.at) / 1000)}`;
    const missed = committed - last.applied;
    return ["bad", "Down or paused", [silence, missed >= LAG_MIN && ` · ${number(missed)} new log entries since`]];
  }
  lastAnswers.set(id, { applied: status.applied, at: performance.now() });
  const details = `at log entry ${number(status.applied)} · running for ${duration(status.uptime_ms / 1000)}`;
  if (!status.ready) return ["warn", `Not ready: ${status.reason}`, details];
  if (status.reason) return ["warn", `Warning: ${status.reason}`, details];
  if (status.lag >= LAG_MIN) return ["warn", `Lags: ${number(status.lag)} log entries behind`, details];
  return ["good", "Up to date", details];
}
