// The pages with the queues of jobs, and with the jobs of a queue by state.

import { address, changed, nameOf } from "./addresses.js";
import { findClass } from "./classes.js";
import { $, element, plain, show } from "./dom.js";
import { count, number, relative } from "./format.js";
import { poll, read } from "./gateway.js";
import { actionOf, ask, CLASS, stateBadge, STATES } from "./job.js";
import { pager } from "./pager.js";
import { HAS_ALL_RIGHTS } from "./setting.js";
import { badge, empty, link, muted, needs, pageHeading, Panel, table } from "./widgets.js";

const PAGE_ROWS = 25;
const QUEUES_MAX = 50;
/** A queue limits the work for one request, so a page may take several. */
const REQUESTS_MAX = 10;

export const showJobsLink = () => ($("#jobs").hidden = !findClass(CLASS));

export function jobsPage({ queue, state, task, after }, signal) {
  if (queue === undefined) return queuesPage(signal);
  const tabs = element("div.tabs", {});
  const notice = element("p.bad", { role: "alert" });
  const panel = new Panel(null, { denial: needs("This queue", "--read") });
  const input = element("input", {
    id: "search",
    type: "search",
    required: true,
    placeholder: "Id of a job",
    ariaLabel: "Id of a job",
  });
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = address("job", { queue, id: input.value });
  };

  const row = (job) =>
    element(
      "tr",
      { key: job.id },
      element("td.short", {}, link(address("job", { queue, id: job.id }), job.id)),
      element(
        "td.short",
        {},
        element("a", { href: changed({ task: job.task, after: null }), title: "Only this task" }, job.task),
      ),
      element("td.narrow", {}, stateBadge(job.state)),
      element("td.narrow", {}, element("span.label.muted", {}, "attempt "), job.attempt),
      element("td.narrow.muted", {}, relative(job.changed)),
      element("td.wide", {}, element("div.clamped", {}, noteOf(job))),
      element("td.narrow", {}, actionOf(queue, job, notice, refreshNow)),
    );

  async function refresh() {
    const counts = await ask(queue, "counts", {}, signal);
    const jobs = [];
    let next = after;
    for (let requests = 0; next !== null && jobs.length < PAGE_ROWS && requests < REQUESTS_MAX; requests++) {
      const page = await ask(queue, "find", { state, task, after: next, limit: PAGE_ROWS - jobs.length }, signal);
      jobs.push(...page.jobs);
      next = page.next;
    }
    const byState = task === undefined ? counts.states : (counts.tasks[task] ?? {});
    const tab = (name, total) => {
      const properties = { href: changed({ state: name, after: null }), ariaCurrent: name === state ? "page" : null };
      return element(
        "a.button",
        properties,
        name ?? "all",
        " ",
        element(`strong.${name === "dead" && total ? "bad" : ""}`, {}, number(total)),
      );
    };
    const allTasks =
      task !== undefined &&
      element(
        "a.button",
        { href: changed({ task: null, after: null }), title: "Show all tasks" },
        muted("task "),
        task,
        " ✕",
      );
    const sum = Object.values(byState).reduce((one, other) => one + other, 0);
    show(
      tabs,
      tab(undefined, sum),
      Object.keys(STATES).map((name) => tab(name, byState[name] ?? 0)),
      allTasks,
    );
    const links = pager({
      first: Boolean(after) && changed({ after: null }),
      next: Boolean(next) && changed({ after: next }),
    });
    panel.show(
      links && element("div.heading", { key: "pager" }, muted(count(jobs.length, "job"), " on this page"), links),
      jobs.length
        ? table("stacked.jobs", ["Id", "Task", "State", "Attempt", "Changed", "Note", "Action"], jobs.map(row))
        : empty("No jobs."),
    );
  }

  const refreshNow = poll(signal, 2000, refresh, panel.showProblem);
  const form = element("form", { onsubmit, role: "search" }, input);
  return [
    element("div.heading", {}, pageHeading([link(address("jobs"), "Jobs")], nameOf(queue)), form),
    tabs,
    notice,
    panel.node,
  ];
}

function queuesPage(signal) {
  const panel = new Panel(null);
  const row = async ({ name }) => {
    const { states, unserved = {}, ready_since: since } = await ask(name, "counts", {}, signal);
    const cell = (state) =>
      element(
        "td",
        {},
        states[state] ? link(address("jobs", { queue: name, state }), number(states[state])) : muted(0),
      );
    const tasks = Object.keys(unserved);
    const warning = tasks.length > 0 && [" ", badge("warn", "no worker"), muted(" for ", tasks.join(", "))];
    // On a phone, the column of the dead jobs is out of sight.
    const dead = states.dead > 0 && [" ", link(address("jobs", { queue: name, state: "dead" }), badge("bad", `${number(states.dead)} dead`))];
    const cells = [
      element("td.queue", {}, link(address("jobs", { queue: name }), nameOf(name)), dead, warning),
      Object.keys(STATES).map(cell),
    ];
    return element("tr", { key: name }, cells, element("td.muted", {}, since && relative(since)));
  };
  const refresh = async () => {
    const queues = await read("objects", { class: CLASS, limit: QUEUES_MAX }, signal);
    const rows = await Promise.all(queues.map(row));
    const more =
      rows.length === QUEUES_MAX && element("p.foot", {}, link(address("objects", { class: CLASS }), "All queues"));
    panel.show(
      rows.length
        ? table("dense", ["Queue", ...Object.keys(STATES), "Oldest ready job"], rows)
        : empty(HAS_ALL_RIGHTS ? "There are no queues." : "There are no queues that this token may read."),
      more,
    );
  };
  poll(signal, 2000, refresh, panel.showProblem);
  return [pageHeading([], "Jobs"), panel.node];
}

function noteOf({ state, worker, due, error, unserved }) {
  const parts = [
    unserved && badge("warn", "no worker has this task"),
    state === "running" && worker,
    due && muted(STATES[state].due, " ", relative(due)),
    state !== "done" && error && element("code.bad", { title: plain(error) }, withoutModule(error)),
  ];
  return parts.filter(Boolean).map((part, at) => [at > 0 && muted(" · "), part]);
}

/** Shortens `concoord.exception.FatalJobError: …` to `FatalJobError: …`, which leaves room for the message. */
const withoutModule = (error) => error.replace(/^(?:[\w<>]+\.)+(?=\w+(?:: |$))/, "");
