// The pages about the whole cluster: the overview below the members, and the history.

import { classLink, fullObjectLink } from "./addresses.js";
import { element } from "./dom.js";
import { poll, read } from "./gateway.js";
import { History } from "./history.js";
import { describeParty } from "./parties.js";
import { muted, pageHeading, Panel, table } from "./widgets.js";

/** Maximum number of holders of an object that the overview names, and of waiters. */
const NAMED_MAX = 2;
/** The size of a page of `/v1/locks`. */
const HELD_MAX = 50;
/** For this list, the worker looks at each object that a session concerns. So it is read less often. */
const HOSTED_PAUSE_MS = 5000;

export function overviewPage(_, signal) {
  document.title = "ConCoord";
  return [heldPanel(signal), new History("Latest calls", {}, signal, { limit: 10 }).node];
}

export function historyPage({ class: className, token }, signal) {
  const title = token === undefined ? "History" : ["History of the token ", element("span.verbatim", {}, token)];
  const heading = pageHeading(className ? [classLink(className)] : [], title);
  return [heading, new History("Calls", { class: className, token }, signal, { limit: 50 }).node];
}

function heldPanel(signal) {
  const panel = new Panel("Held objects");
  const cell = (title, parties, total = parties.length) => {
    const named = parties
      .slice(0, NAMED_MAX)
      .map((party) => element("p", {}, element("span.label.muted", {}, title), describeParty(party)));
    return element("td.wide", {}, named, total > NAMED_MAX && muted(`and ${total - NAMED_MAX} more`));
  };
  const row = (it) =>
    element(
      "tr",
      { key: `${it.class} ${it.name}` },
      element("td", {}, fullObjectLink(it)),
      cell("held by ", it.holders),
      cell("waiting: ", it.waiters, it.waiting),
    );
  const lists = { locks: [], "locks/hosted": [] };
  const refresh = async (path) => {
    lists[path] = await read(path, {}, signal);
    const held = Object.values(lists).flat();
    const isCut = Object.values(lists).some((list) => list.length >= HELD_MAX);
    const rest = ["There may be more. ", element("code", {}, "concoord locks"), " lists all."];
    panel.node.hidden = held.length === 0;
    panel.show(
      table("stacked", ["Object", "Held by", "Waiting"], held.map(row)),
      isCut && element("p.foot", {}, element("span", {}, rest)),
    );
  };
  panel.node.hidden = true;
  poll(signal, 1000, () => refresh("locks"), panel.showProblem);
  poll(signal, HOSTED_PAUSE_MS, () => refresh("locks/hosted"), panel.showProblem);
  return panel.node;
}
