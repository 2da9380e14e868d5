// The page with the objects of one class or of all, and a search by the start of the name.

import { address, here, shortName } from "./addresses.js";
import { classEvents, findClass } from "./classes.js";
import { element, show } from "./dom.js";
import { count } from "./format.js";
import { ObjectTable } from "./table.js";
import { muted, pageHeading, Panel } from "./widgets.js";

/** How long the search waits for the next key. */
const TYPING_MS = 150;

export function searchPage({ class: className, prefix = "" }, signal) {
  const panel = new Panel(null);
  const total = muted();
  const input = element("input", {
    id: "search",
    type: "search",
    value: prefix,
    placeholder: "Start of the name",
    ariaLabel: "Find objects by the start of their name",
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: false,
  });
  const toHistory =
    className && element("a.button", { href: address("history", { class: className }) }, "History of the class");
  const form = element("form.tools", { role: "search" }, input, toHistory);

  let [table, typing] = [];
  const list = () => {
    table?.stop();
    table = new ObjectTable(panel, here().parameters, signal);
  };
  const search = () => {
    clearTimeout(typing);
    typing = undefined;
    if (signal.aborted) return;
    history.replaceState(null, "", address("objects", { class: className, prefix: input.value || null }));
    list();
  };
  input.oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(search, TYPING_MS);
  };
  // Enter moves to the first match, where another Enter opens it.
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (typing) search();
    await table.listed;
    panel.node.querySelector("td a, .empty a")?.focus();
  };
  const showTotal = () => {
    const found = findClass(className);
    show(total, found && [found.objects !== null && `${count(found.objects, "object")} · `, found.class]);
  };
  classEvents.addEventListener("change", showTotal, { signal });
  showTotal();
  list();
  return [
    element("div.title", {}, pageHeading([], className ? shortName(className) : "Find an object"), total),
    form,
    panel.node,
  ];
}
