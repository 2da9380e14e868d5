// The page of an object.

import { classLink, nameOf } from "./addresses.js";
import { element, show } from "./dom.js";
import { EditPanel } from "./edit.js";
import { moment, relative } from "./format.js";
import { methodsPanel } from "./forms.js";
import { nullFor, poll, read } from "./gateway.js";
import { History } from "./history.js";
import { partyItems, timerItems } from "./parties.js";
import { actOf, callerOf, causeOf, isChange, outcomeOf } from "./records.js";
import { childrenPanel } from "./related.js";
import { StateTree } from "./tree.js";
import { muted, needs, pageHeading, Panel } from "./widgets.js";

/** Returns what `/v1/objects/CLASS` tells about an object; null if that does not exist. */
export const describe = (object, signal) =>
  read(`objects/${encodeURIComponent(object.class)}`, { name: object.name }, signal).catch(nullFor("not-found"));

export function objectPage({ class: className = "", name = "" }, signal) {
  const object = { class: className, name };
  const summary = element("p.muted", {});
  const lastChange = element("p.lead", {});
  const [parties, timers] = ["Holders and waiters", "Timers"].map((title) => new Panel(title));
  const tree = new StateTree(object, signal, (choice) => editor.choose(choice));
  let record;
  const onRecords = (records) => {
    record = records.find(isChange);
    tree.refresh();
    showLastChange();
  };
  const history = new History("History", object, signal, { onRecords });

  function showLastChange() {
    if (!record) return show(lastChange);
    const host = record.caller?.host && muted(" on ", record.caller.host);
    const when = [
      element("strong", {}, "Last change ", relative(record.time)),
      muted(" at ", moment(record.time), " by "),
      callerOf(record),
      host,
    ];
    const what = [actOf(record), " ", record.outcome.value !== null && outcomeOf(record, true), " ", causeOf(record.cause)];
    show(lastChange, element("span.line", {}, when), element("span.clamped", {}, what));
  }

  function showList(panel, items) {
    panel.node.hidden = items.length === 0;
    panel.show(element("ul.parties", {}, items));
  }

  async function refresh() {
    const description = await describe(object, signal);
    show(summary, description ? description.state : "does not exist");
    showList(parties, partyItems(description ?? {}));
    showList(timers, timerItems(description ?? {}));
    showLastChange();
  }

  parties.node.hidden = timers.node.hidden = true;
  const refreshNow = poll(signal, 1000, refresh, (problem) => {
    if (problem.kind === "missing-right") show(summary, needs("This object", "--read"));
    else if (!problem.isOutage) show(summary, problem.message);
  });
  const refreshAll = () => [refreshNow, tree.refresh, history.refresh].forEach((wake) => wake());
  const methods = methodsPanel(object, signal, refreshAll);
  const editor = new EditPanel(object, signal, refreshAll, (path) => tree.nodeAt(path));
  for (const node of [history.node, methods, editor.node]) node.classList.add("late");
  return [
    element("div.title", {}, pageHeading([classLink(className)], nameOf(name)), summary),
    lastChange,
    element(
      "div.sides",
      {},
      element("div.stack", {}, tree.node, history.node),
      element("div.stack", {}, childrenPanel(object, signal), parties.node, timers.node, methods, editor.node),
    ),
  ];
}
