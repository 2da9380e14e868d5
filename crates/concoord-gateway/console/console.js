// The console: signs in, and refreshes members and objects once a second.

import { $, duration, element, number, request, set, showList } from "./common.js";
import { loadForms, ownClasses, select } from "./forms.js";
import { plot } from "./plots.js";

/** Each shown object costs two reads per refresh. */
const OBJECTS_MAX = 20;

/** Members answer at slightly different times, so a smaller lag means nothing under load. */
const LAG_MIN = 100;
/** Maximum number of classes in the heading. */
const CLASSES_MAX = 3;

/** The last answer of each member: its applied index, and the time. */
const lastAnswers = new Map();
let isStarted = false;

async function refreshMembers() {
  const status = await request("GET", "status");
  $("#sign-in").hidden = true;
  $("main").hidden = false;
  if (!isStarted) {
    isStarted = true;
    repeat(refreshObjects, 1000, showObjectsError);
    repeat(() => loadForms(status.class), 3000, showObjectsError);
  }
  const classes = [...new Set([status.class, ...ownClasses()])].filter(Boolean);
  const more = classes.length > CLASSES_MAX ? ` and ${classes.length - CLASSES_MAX} more` : "";
  const title = classes.slice(0, CLASSES_MAX).join(", ") || "only built-in classes";
  set($("#cluster"), `${title}${more} · cluster ${status.cluster}`);
  const ready = status.members.filter((member) => member.status?.ready).length;
  const voters = status.members.filter((member) => member.role !== "learner");
  const serves = ready > 0 && 2 * voters.filter((member) => member.status).length > voters.length;
  const level = ready === status.members.length ? "good" : serves ? "warn" : "bad";
  const health = `${serves ? "Serving" : "Calls wait"}: ${ready} of ${status.members.length} members ready`;
  set($("#health"), health, `badge ${level}`);
  $("main").className = "";
  const create = (member) => createMember(member, status.faults);
  const update = (card, member) => updateMember(card, member, status.committed);
  showList($("#members"), status.members, (member) => member.id + member.address, create, update);
  plot(status.members);
}

function showMembersError(error) {
  if (error.kind === "invalid-token") return signOut(error.message);
  set($("#health"), error.kind ? error.message : "the gateway does not answer", "badge bad");
  $("main").className = "stale";
}

function createMember({ address }, hasFaults) {
  const button = (label) => {
    const path = `members/${encodeURIComponent(address)}/${label.toLowerCase()}`;
    const onclick = () => request("POST", path).catch(showMembersError);
    return element("button", { onclick, ariaLabel: `${label} ${address}` }, `${label} for 5 s`);
  };
  return element(
    "li.card",
    {},
    element("div.heading", {}, element("h3", {}, address), element("span.badge", {})),
    element("p.state", {}),
    element("p.details.muted", {}),
    element("div.actions", { hidden: !hasFaults }, button("Kill"), button("Pause")),
  );
}

function updateMember(card, { id, role, status }, committed) {
  const show = (level, state, details) => {
    set(card.querySelector(".state"), state, `state ${level}`);
    set(card.querySelector(".details"), details);
  };
  const behind = (entries) => `${number(entries)} log entries behind`;
  set(card.querySelector(".badge"), role, `badge ${role === "leader" ? "leader" : "muted"}`);
  for (const button of card.querySelectorAll("button")) button.ariaDisabled = !status;
  if (!status) {
    const last = lastAnswers.get(id);
    if (!last) return show("bad", "No answer", "");
    const lag = committed - last.applied >= LAG_MIN ? `Lags: ${behind(committed - last.applied)}` : "Down or paused";
    return show("bad", lag, `no answer for ${duration((performance.now() - last.at) / 1000)}`);
  }
  lastAnswers.set(id, { applied: status.applied, at: performance.now() });
  const details = `at log entry ${number(status.applied)} · running for ${duration(status.uptime_ms / 1000)}`;
  if (!status.ready) show("warn", `Not ready: ${status.reason}`, details);
  else if (status.lag >= LAG_MIN) show("warn", `Lags: ${behind(status.lag)}`, details);
  else show("good", "Up to date", details);
}

const keyOf = (object) => `${object.class} ${object.name}`;

async function refreshObjects() {
  // Objects with holders or waiters come first.
  const listed = (await Promise.all([request("GET", "locks"), request("GET", "objects")])).flat();
  const filter = $("#filter").value.toLowerCase();
  const all = [...new Map(listed.map((object) => [keyOf(object), object])).values()];
  const matches = all.filter((object) => keyOf(object).toLowerCase().includes(filter));
  const describe = (object) =>
    request("GET", `objects/${object.class}`, { query: { name: object.name } }).catch((error) => ({
      ...object,
      state: error.message,
    }));
  const shown = await Promise.all(matches.slice(0, OBJECTS_MAX).map(describe));
  showList($("#objects"), shown, keyOf, createObject, updateObject);
  const note = `${shown.length} of the first ${number(all.length)} objects. \`concoord objects\` lists all.`;
  set($("#objects-note"), shown.length < all.length ? note : "", "muted");
  $("#objects").classList.remove("stale");
}

function showObjectsError(error) {
  set($("#objects-note"), error.kind ? error.message : "", "error");
  $("#objects").classList.add("stale");
}

function createObject(object) {
  const title = `${object.class.split(".").pop()} ${object.name && JSON.stringify(object.name)}`.trim();
  const onclick = () => select(object.class, object.name);
  const button = element("button", { onclick, ariaLabel: `Methods of ${title}` }, "Methods");
  const heading = element("div.heading", {}, element("h3", {}, title), button);
  return element("li.card", {}, heading, element("code", {}), element("ul", {}));
}

function updateObject(card, { state, holders = [], waiters = [] }) {
  const parties = [
    ...holders.map((party) => ({ ...party, label: "held by", level: "good" })),
    ...waiters.map((party, at) => ({ ...party, label: `waiting #${at + 1}`, level: "warn" })),
  ];
  set(card.querySelector("code"), state ?? "no state to show: the class has no read-only __str__");
  const create = ({ label, level, program }) => {
    const who = element("p", {}, element("strong", {}, program), element("span.since.muted", {}));
    return element("li.party", {}, element(`span.badge.${level}`, {}, label), who);
  };
  const update = (row, { host, process, since }) => {
    const time = new Date(since * 1000).toLocaleTimeString();
    const text = ` on ${host}${process ? `, pid ${process}` : ""}, since ${time}`;
    set(row.querySelector(".since"), `${text} (${duration(Date.now() / 1000 - since)})`);
  };
  showList(card.querySelector("ul"), parties, (party) => JSON.stringify(party), create, update);
}

/** Runs `refresh` again and again, while the page is visible and has a token. */
async function repeat(refresh, pauseMs, showError) {
  if (sessionStorage.token && !document.hidden) await refresh().catch(showError);
  setTimeout(repeat, pauseMs, refresh, pauseMs, showError);
}

function signOut(reason) {
  delete sessionStorage.token;
  $("main").hidden = true;
  $("#sign-in").hidden = false;
  set($("#health"), "", "");
  set($("#sign-in-error"), reason);
  $("#token").focus();
}

/** `concoord dev` prints an address with the token. Take it out of the address bar. */
function takeTokenFromAddress() {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (!token) return;
  sessionStorage.token = token;
  history.replaceState(null, "", location.pathname);
}

$("#sign-in").onsubmit = (event) => {
  event.preventDefault();
  sessionStorage.token = $("#token").value.replace(/[^!-~]/g, "");
  $("#token").value = "";
};
addEventListener("hashchange", takeTokenFromAddress);
takeTokenFromAddress();
if (!sessionStorage.token) signOut("");
repeat(refreshMembers, 1000, showMembersError);
