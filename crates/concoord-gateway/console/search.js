// The page with the objects of one class or of all, and a search by a name, by a unique value or in an index.

import { address, here, shortName } from "./addresses.js";
import { classEvents, findClass, indexesOf, loadApi } from "./classes.js";
import { element, plain, show } from "./dom.js";
import { count } from "./format.js";
import { poll } from "./gateway.js";
import { filterForm, indexChoice } from "./indexes.js";
import { matchesOf, uniqueIndexesOf } from "./related.js";
import { ObjectTable } from "./table.js";
import { muted, needs, pageHeading, Panel } from "./widgets.js";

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
  const [choice, filter] = [element("span", { hidden: true }), element("div", { hidden: true })];
  const form = element("form.tools", { role: "search" }, input, choice, toHistory);

  const matches = new Panel("Unique values");
  matches.node.hidden = true;

  let [table, typing, matched] = [];
  /** Returns whether there may be a match. */
  const showMatches = async () => {
    const text = input.value;
    const items = className && text ? await loadApi().then(() => matchesOf(className, text, signal)) : [];
    if (text !== input.value) return true;
    matches.node.hidden = items.length === 0;
    matches.show(element("ul.matches", {}, items));
    return items.length > 0;
  };
  const list = () => {
    table?.stop();
    // The table reports an outage.
    matched = showMatches().catch(() => true);
    table = new ObjectTable(panel, here().parameters, signal, matched);
  };
  const search = () => {
    clearTimeout(typing);
    typing = undefined;
    if (signal.aborted) return;
    const target = address("objects", { class: className, prefix: input.value || null });
    // Back returns to a search in an index or to a later page, but not to each typed letter.
    const isWorthKeeping = Object.keys(here().parameters).some((name) => name !== "class" && name !== "prefix");
    if (isWorthKeeping) history.pushState(null, "", target);
    else history.replaceState(null, "", target);
    showIndexes();
    list();
  };
  const find = (parameters) => {
    clearTimeout(typing);
    [typing, input.value] = [undefined, ""];
    const target = address("objects", { class: className, ...parameters });
    if (target !== location.hash) history.pushState(null, "", target);
    list();
  };
  const showFilter = () => {
    const { parameters } = here();
    const attributes = indexesOf(className)[parameters.index]?.attributes;
    filter.hidden = !attributes;
    filter.replaceChildren(attributes ? filterForm(attributes, parameters, find) : "");
  };
  const showIndexes = () => {
    const indexes = indexesOf(className);
    const onChoice = (index) => {
      find({ index });
      showFilter();
    };
    const unique = [...new Set(uniqueIndexesOf(className).map((it) => it.attribute))];
    input.placeholder = plain(["Start of the name", ...unique].join(" or "));
    choice.hidden = Object.keys(indexes).length === 0;
    choice.replaceChildren(indexChoice(indexes, here().parameters.index, onChoice));
    showFilter();
  };
  // The filter keeps its inputs until an upgrade changes the indexes.
  let shown;
  const followIndexes = async () => {
    await loadApi();
    const key = JSON.stringify(indexesOf(className));
    if (key !== shown) showIndexes();
    shown = key;
  };
  // The table reports an outage.
  if (className) poll(signal, 2000, followIndexes, () => {});
  input.oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(search, TYPING_MS);
  };
  // Enter moves to the first match, where another Enter opens it.
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (typing) search();
    await Promise.all([table.listed, matched]);
    const first = panel.node.querySelector("td a") ?? matches.node.querySelector("li a");
    (first ?? panel.node.querySelector(".empty a"))?.focus();
  };
  const showClass = () => {
    const found = findClass(className);
    // The gateway lists the full name as `short_name` if the last part alone means another class.
    panel.denial = className && needs("This search", `--read '${found?.short_name ?? className}/*'`);
    show(total, found && [found.objects !== null && `${count(found.objects, "object")} · `, found.class]);
  };
  classEvents.addEventListener("change", showClass, { signal });
  showClass();
  list();
  return [
    element("div.title", {}, pageHeading([], className ? shortName(className) : "Find an object"), total),
    form,
    filter,
    matches.node,
    panel.node,
  ];
}
