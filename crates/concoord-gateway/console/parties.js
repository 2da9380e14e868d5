// The holders, waiters and timers of an object.

import { element } from "./dom.js";
import { duration, moment, number, relative } from "./format.js";
import { badge, muted } from "./widgets.js";

export function describeParty({ program, host, process, since }) {
  const age = since && `, for ${duration(Date.now() / 1000 - since)}`;
  return [
    element("strong", {}, program || "a client"),
    muted(host && ` on ${host}`, process > 0 && `, pid ${process}`, age),
  ];
}

/** Returns the items of a list with the holders, and the waiters in their order. */
export function partyItems({ holders = [], waiters = [] }) {
  const item = (level, label, party) => {
    const details = [
      party.method && [" in ", element("code", {}, party.method)],
      party.since && muted(" since ", moment(party.since)),
    ];
    return element("li", {}, element("p", {}, badge(level, label), details), element("p", {}, describeParty(party)));
  };
  return [
    ...holders.map((party) => item("good", "holder", party)),
    ...waiters.map((party, at) => item("warn", `waiter #${at + 1}`, party)),
  ];
}

export function timerItems({ timers = [], timer_count: total = 0 }) {
  const item = ({ due, method }) =>
    element(
      "li",
      {},
      element("p", {}, method && [element("code.method", {}, method), " "], relative(due), muted(" at ", moment(due))),
    );
  const more = total > timers.length && element("li.muted", {}, `and ${number(total - timers.length)} more`);
  return [...timers.map(item), more].filter(Boolean);
}
