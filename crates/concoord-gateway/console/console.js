// Starts the console, and opens the page that the address names.

import { address, here } from "./addresses.js";
import { classEvents, followClasses, showClasses } from "./classes.js";
import { followDeadJobs } from "./dead_jobs.js";
import { $ } from "./dom.js";
import { jobPage } from "./job.js";
import { followMembers } from "./members.js";
import { objectPage } from "./object.js";
import { historyPage, overviewPage } from "./overview.js";
import { keepPositions, restorePosition } from "./position.js";
import { jobsPage, showJobsLink } from "./queues.js";
import { followQuotas } from "./quotas.js";
import { searchPage } from "./search.js";
import { HAS_LINK, IS_FOLDER } from "./setting.js";
import { takeTokenFromAddress, token, tokenEvents } from "./token.js";
import { empty, pageHeading } from "./widgets.js";
import { workerPage } from "./worker.js";

/** A page takes the parameters of its address, and a signal for its end. It returns its elements. */
const PAGES = new Map([
  ["", overviewPage],
  ["objects", searchPage],
  ["object", objectPage],
  ["history", historyPage],
  ["worker", workerPage],
  ["jobs", jobsPage],
  ["job", jobPage],
]);

const unknownPage = () => [pageHeading([], "No such page"), empty("The console has no page at this address.")];

let signedIn = new AbortController();
let opened = new AbortController();

function start() {
  signedIn.abort();
  signedIn = new AbortController();
  $("#sign-in").hidden = Boolean(token());
  for (const node of document.querySelectorAll(".signed-in")) node.hidden = !token();
  if (token()) for (const follow of [followMembers, followClasses, followQuotas, followDeadJobs]) follow(signedIn.signal);
  else $("#token").focus();
  openPage();
  restorePosition();
}

function openPage() {
  opened.abort();
  opened = new AbortController();
  const { page, parameters } = here();
  const content = token() ? (PAGES.get(page) ?? unknownPage)(parameters, opened.signal) : [];
  $("#page").replaceChildren(...content.filter(Boolean));
  $("#cluster").hidden = page !== "";
  $("#menu").ariaExpanded = false;
  const section = parameters.class ? null : address(page === "job" ? "jobs" : page);
  for (const link of document.querySelectorAll("#pages a")) link.ariaCurrent = link.hash === section ? "page" : null;
  showClasses();
}

/** Moves the keyboard to the start of the page, or to the search among all objects. */
function focusPage() {
  const heading = [...document.querySelectorAll("main h1")].find((it) => it.checkVisibility());
  (location.hash === address("objects") ? $("#search") : heading)?.focus();
}

keepPositions();
// "popstate" fires at once. "hashchange" is queued, so keys typed before it would reach the old page.
addEventListener("popstate", () => {
  takeTokenFromAddress();
  openPage();
  focusPage();
  restorePosition();
});
addEventListener("keydown", (event) => {
  // A key that is held down must not repeat a call.
  if (event.key === "Enter" && event.repeat) event.preventDefault();
  if (event.key === "Escape" && $("#menu").ariaExpanded === "true") {
    $("#menu").ariaExpanded = false;
    $("#menu").focus();
  }
  const isTyping = event.target.matches("input, textarea");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || isTyping || !token()) return;
  event.preventDefault();
  if ($("#search")) $("#search").focus();
  else location.hash = address("objects");
});
$("#skip").onclick = focusPage;
$("#menu").onclick = () => ($("#menu").ariaExpanded = $("#menu").ariaExpanded !== "true");

$("#with-link").hidden = !HAS_LINK;
$("#with-token").hidden = HAS_LINK;
if (IS_FOLDER) $("#members").ariaLabel = "Folder";
classEvents.addEventListener("change", showJobsLink);
takeTokenFromAddress();
tokenEvents.addEventListener("change", start);
start();
