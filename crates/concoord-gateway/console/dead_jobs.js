// Announces dead jobs in the menu and in the overview. They stay dead until somebody acts.

import { address, nameOf } from "./addresses.js";
import { classesLoaded, findClass } from "./classes.js";
import { $, show } from "./dom.js";
import { count, number } from "./format.js";
import { poll, read } from "./gateway.js";
import { ask, CLASS } from "./job.js";
import { badge, link } from "./widgets.js";

const PAUSE_MS = 5000;
/** Each queue costs one request, so the console counts only in this many. */
const QUEUES_MAX = 50;

/** @typedef {{ name: string, dead: number }} Queue */

/** @param {AbortSignal} signal */
export function followDeadJobs(signal) {
  const refresh = async () => {
    await classesLoaded;
    const hasQueues = findClass(CLASS) !== undefined && findClass(CLASS).objects !== 0;
    /** @type {{ name: string }[]} */
    const listed = hasQueues ? await read("objects", { class: CLASS, limit: QUEUES_MAX }, signal) : [];
    /** @type {Queue[]} */
    const queues = [];
    // One request at a time leaves the other connections to the page.
    for (const { name } of listed) queues.push({ name, dead: (await ask(name, "counts", {}, signal)).states.dead });
    announce(queues.filter((queue) => queue.dead > 0));
  };
  announce([]);
  // The badge of the health reports an outage.
  poll(signal, PAUSE_MS, refresh, () => {});
}

/** @param {Queue[]} queues */
function announce(queues) {
  const total = queues.reduce((sum, queue) => sum + queue.dead, 0);
  for (const place of document.querySelectorAll(".dead-count")) show(place, total > 0 && badge("bad", `${number(total)} dead`));
  const links = queues.map(({ name, dead }, at) => [
    at > 0 && ", ",
    link(address("jobs", { queue: name, state: "dead" }), count(dead, "dead job"), name && [" in ", nameOf(name)]),
  ]);
  show($("#dead-jobs"), total > 0 && [links, ". A dead job does not run again until you retry it."]);
}
