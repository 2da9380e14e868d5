// Announces dead jobs in the menu and in the overview. They stay dead until somebody acts.

import { address, nameOf } from "./addresses.js";
import { classesLoaded, findClass } from "./classes.js";
import { $, show } from "./dom.js";
import { count, number } from "./format.js";
import { poll, Problem, read } from "./gateway.js";
import { ask, CLASS } from "./job.js";
import { badge, link } from "./widgets.js";

const PAUSE_MS = 5000;
/** Each queue costs one request. With many queues, counts begin this many times their duration apart. */
const PAUSE_FACTOR = 10;
const PAGE_QUEUES = 50;
/** The overview names at most this many queues. */
const NAMED_MAX = 10;

/** @typedef {{ name: string, dead: number }} Queue */

/** @param {AbortSignal} signal */
export function followDeadJobs(signal) {
  /** The replicas log each denial, so these queues are not asked again. */
  const denied = new Set();
  /** @type {(name: string) => Promise<number>} */
  const countIn = async (name) => {
    try {
      return denied.has(name) ? 0 : (await ask(name, "counts", {}, signal)).states.dead;
    } catch (problem) {
      if (!(problem instanceof Problem) || problem.isOutage) throw problem;
      if (problem.kind === "missing-right") denied.add(name);
      // One broken queue must not hide the others. Its own page shows the error.
      return 0;
    }
  };
  let nextAt = 0;
  const refresh = async () => {
    await classesLoaded;
    const startedAt = performance.now();
    if (startedAt < nextAt) return;
    /** @type {Queue[]} */
    const queues = [];
    // One request at a time leaves the other connections to the page.
    for await (const name of namesOfQueues(signal)) queues.push({ name, dead: await countIn(name) });
    if (queues.length > PAGE_QUEUES) nextAt = startedAt + PAUSE_FACTOR * (performance.now() - startedAt);
    announce(queues.filter((queue) => queue.dead > 0));
  };
  announce([]);
  // The badge of the health reports an outage.
  poll(signal, PAUSE_MS, refresh, () => {});
}

/**
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<string>}
 */
async function* namesOfQueues(signal) {
  let hasMore = findClass(CLASS) !== undefined && findClass(CLASS).objects !== 0;
  let after;
  while (hasMore) {
    /** @type {{ name: string }[]} */
    const page = await read("objects", { class: CLASS, after, limit: PAGE_QUEUES }, signal);
    yield* page.map((queue) => queue.name);
    after = page.at(-1)?.name;
    hasMore = page.length === PAGE_QUEUES;
  }
}

/** @param {Queue[]} queues */
function announce(queues) {
  const total = queues.reduce((sum, queue) => sum + queue.dead, 0);
  for (const place of document.querySelectorAll(".dead-count")) show(place, total > 0 && badge("bad", `${number(total)} dead`));
  const links = queues.slice(0, NAMED_MAX).map(({ name, dead }, at) => [
    at > 0 && ", ",
    link(address("jobs", { queue: name, state: "dead" }), count(dead, "dead job"), name && [" in ", nameOf(name)]),
  ]);
  const more = queues.length > NAMED_MAX && `, and others in ${count(queues.length - NAMED_MAX, "more queue")}`;
  show($("#dead-jobs"), total > 0 && [links, more, ". A dead job does not run again until you retry it."]);
}
