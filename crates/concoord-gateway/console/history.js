// The history of an object, a class, a token or the cluster: live, or one page of the past.

import { changed, fullObjectLink, here, objectLink } from "./addresses.js";
import { element, show } from "./dom.js";
import { explain, followPage, readPage } from "./feed.js";
import { moment, ZONE } from "./format.js";
import { poll } from "./gateway.js";
import { actOf, callerOf, causeOf, detailsOf, isInsideQueue, outcomeOf } from "./records.js";
import { HAS_ALL_RIGHTS } from "./setting.js";
import { badge, empty, needs, Panel, table } from "./widgets.js";

/** The address selects a page of the past. This is empty for the newest records. */
function past() {
  const { before = "", until = "" } = here().parameters;
  return before + until;
}

export class History extends Panel {
  #filter;
  /** The page with the newest records, the page that is shown, and which part of the past the shown page covers. */
  #newest;
  #shown;
  #shownPast = "";
  #isPaused = false;
  #isFolded = true;
  /** Tells which records of the shown page have a row. */
  #counts;
  /** The positions of the records whose details are open. */
  #opened = new Set();
  #controls;
  #jump;

  /** `filter` has the class, name and token. `onRecords` gets the newest records when they change. */
  constructor(title, filter, signal, { limit = 25, onRecords = () => {} } = {}) {
    const controls = element("span.tools", {});
    const jump = element("input", { type: "datetime-local", step: 1 });
    const tools = [element("label", { hidden: !here().parameters.until }, "Up to", jump), controls];
    super(title, { tools, denial: needs("The history", "--admin") });
    [this.#filter, this.#controls, this.#jump] = [filter, controls, jump];

    const chosen = new Date(here().parameters.until);
    if (chosen.getTime()) jump.value = chosen.toLocaleString("sv").replace(" ", "T");
    jump.onchange = () => this.#go({ until: jump.value ? new Date(Date.parse(jump.value) + 999).toISOString() : null });

    let wasFolded = this.#isFolded;
    const refresh = async () => {
      const isFolded = this.#isFolded;
      // The history of a job itself has little else than inner calls.
      const counts = (record) => !(isFolded && !filter.class && isInsideQueue(record));
      const isSameView = isFolded === wasFolded;
      const last = isSameView ? this.#newest : undefined;
      const page = await (last ? followPage(last, filter, limit, signal, counts) : readPage(filter, limit, signal, counts));
      this.#newest = await explain(page, signal, counts);
      if (page.records[0] !== last?.records[0]) onRecords(page.records);

      const [wanted, { before, until }] = [past(), here().parameters];
      if (wanted && (wanted !== this.#shownPast || !isSameView)) {
        this.#shown = await explain(await readPage({ ...filter, before, until }, limit, signal, counts), signal, counts);
      }
      if (!wanted && (!this.#isPaused || this.#shownPast || !isSameView)) this.#shown = page;
      this.#counts = counts;
      wasFolded = isFolded;
      this.#shownPast = wanted;
      this.#draw();
    };
    this.refresh = poll(signal, 1000, refresh, this.showProblem);
  }

  #go({ before, until }) {
    history.pushState(null, "", changed({ before, until }));
    this.#isPaused = false;
    this.#opened.clear();
    this.refresh();
  }

  #draw() {
    const isCurrent = !this.#shownPast;
    const { records, older: before, completeSince, completeUntil } = this.#shown;
    const button = (onclick, text, key = text) => element("button", { onclick, key }, text);
    const pause = () => {
      this.#isPaused = !this.#isPaused;
      this.refresh();
      this.#draw();
    };
    const label = this.#jump.parentNode;
    const chooseTime = () => {
      label.hidden = false;
      this.#jump.focus();
      this.#draw();
    };
    const showNewest = () => {
      [label.hidden, this.#jump.value] = [true, ""];
      this.#go({});
    };
    const unfolded = records.filter(this.#counts);
    const hidden = records.length - unfolded.length;
    const fold = () => {
      this.#isFolded = !this.#isFolded;
      this.refresh();
    };
    show(
      this.#controls,
      hidden > 0 && button(fold, `Show inner calls of jobs (${hidden})`, "fold"),
      hidden === 0 && !this.#isFolded && button(fold, "Hide inner calls of jobs", "fold"),
      isCurrent && (this.#isPaused ? badge("warn", "paused") : badge("good", "live")),
      isCurrent ? button(pause, this.#isPaused ? "Resume" : "Pause", "live") : button(showNewest, "Newest", "live"),
      label.hidden && button(chooseTime, "Go to a time"),
    );

    const titles = [`Time (${ZONE})`, "Caller", this.#filter.name === undefined && "Object", "Call and outcome"];
    const rows = unfolded.flatMap((record) => this.#rows(record, titles.filter(Boolean).length));
    const older = before && button(() => this.#go({ before, until: here().parameters.until }), "Older");
    const none =
      this.#filter.name === undefined && !HAS_ALL_RIGHTS
        ? ["No calls of objects for which this token has ", element("code", {}, "--admin"), "."]
        : "No calls.";
    const since = completeSince && ["Complete since ", moment(completeSince), ". "];
    const until = completeUntil && ["Calls from ", moment(completeUntil), " on wait for a slow method. "];
    this.show(
      rows.length
        ? table("stacked.history", titles, rows)
        : empty(older || hidden > 0 ? "Nothing else in this part of the history." : none),
      element("div.foot", {}, element("span", {}, since, until, "Reads are not recorded."), older),
    );
  }

  #rows(record, colSpan) {
    const { position } = record;
    const isOpen = this.#opened.has(position);
    const onclick = () => {
      if (!this.#opened.delete(position)) this.#opened.add(position);
      // Otherwise new records would push this one off the page.
      this.#isPaused ||= !isOpen;
      this.#draw();
    };
    const text = (...content) => element(isOpen ? "div" : "div.clamped", {}, content);
    const object = record.class && (this.#filter.class ? objectLink(record) : fullObjectLink(record));
    const act = element("div.act", {}, text(actOf(record)), " ", element("div.outcome", {}, text(outcomeOf(record, !isOpen))));
    const row = element(
      "tr",
      { key: position },
      element("td.narrow", {}, element("button.toggle", { onclick, ariaExpanded: isOpen }, moment(record.time))),
      element("td.short", {}, callerOf(record)),
      this.#filter.name === undefined && element("td.short", {}, object),
      element("td.wide", {}, act, record.cause && element("div.cause", {}, text(causeOf(record.cause)))),
    );
    return [
      row,
      isOpen && element("tr.more", { key: `${position} more` }, element("td.wide", { colSpan }, detailsOf(record))),
    ];
  }
}
