// The page about the leader's worker: what takes its time, what is blocked, and which timers have failed.

import { classLink, fullObjectLink, nameOf } from "./addresses.js";
import { element } from "./dom.js";
import { count, duration, number, relative, size } from "./format.js";
import { poll, read } from "./gateway.js";
import { IS_FOLDER } from "./setting.js";
import { badge, empty, facts, needs, pageHeading, Panel, table } from "./widgets.js";

const ROWS_MAX = 50;
/** Rates are averaged over this many of the latest answers. */
const SAMPLES = 5;

export function workerPage(_, signal) {
  const denial = needs("This", "--read '*'");
  const views = { Now: now, Methods: methods, "Blocks and short limits": restrictions, "Stored data": sizes, Archive: archive };
  const panels = Object.entries(views).map(([title, view]) => [new Panel(title, { denial }), view]);
  let samples = [];
  const refresh = async () => {
    const last = await read("worker", {}, signal);
    const isEarlier = (it) => it.replica === last.replica && it.uptime_seconds < last.uptime_seconds;
    samples = [...samples.filter(isEarlier), last].slice(-SAMPLES);
    const seconds = last.uptime_seconds - samples[0].uptime_seconds;
    const rate = (of) => (seconds ? Math.max(0, of(last) - of(samples[0])) / seconds : 0);
    for (const [panel, view] of panels) panel.show(view(last, rate));
  };
  poll(signal, 1000, refresh, (problem) => panels.forEach(([panel]) => panel.showProblem(problem)));
  return [pageHeading([], "Worker"), ...panels.map(([panel]) => panel.node), failedTimers(signal)];
}

const row = (...cells) => element("tr", {}, ...cells.map((cell) => element("td", {}, cell)));
const list = (titles, rows, none) => (rows.length ? table("", titles, rows.slice(0, ROWS_MAX)) : empty(none));
const percent = (share) => `${Math.min(100, Math.round(100 * share))}%`;
const time = (seconds) => (seconds < 1 ? `${(1000 * seconds).toFixed(2)} ms` : `${seconds.toFixed(1)} s`);
const method = (it) => [classLink(it.class), `.${it.method}`];

function now({ replica, running, waiting_calls, refused_calls }, rate) {
  const long = running?.seconds >= 1 && running;
  const caller = long?.caller;
  const all = facts({
    Replica: !IS_FOLDER && replica,
    Busy: percent(rate((it) => it.busy_seconds)),
    Running: long && [badge("warn", duration(long.seconds)), ` ${long.kind} ${long.method} `, long.class && fullObjectLink(long)],
    Caller: caller && `${caller.program} on ${caller.host}${caller.token ? `, token ${caller.token}` : ""}`,
    Waiting: count(waiting_calls, "call"),
    "Refused for overload": count(refused_calls, "call"),
  });
  return element("div.padded", {}, all);
}

function methods(activity, rate) {
  const measured = activity.methods.map((it) => {
    const same = (sample) => sample.methods.find((other) => other.class === it.class && other.method === it.method);
    return { ...it, share: rate((at) => same(at)?.seconds ?? 0), perSecond: rate((at) => same(at)?.calls ?? 0) };
  });
  const rows = measured
    .sort((one, other) => Math.round(100 * other.share) - Math.round(100 * one.share))
    .map((it) => {
      const times = [it.seconds, it.seconds / it.calls, it.longest_seconds].map(time);
      return row(method(it), percent(it.share), number(it.perSecond), number(it.calls), ...times);
    });
  return list(["Method", "Busy", "Calls/s", "Calls", "Total", "Mean", "Longest"], rows, "No method has run yet.");
}

function restrictions(activity) {
  const rows = activity.restrictions.map((it) => {
    const end = it.seconds_left === null ? "until it is unblocked" : duration(it.seconds_left);
    return row(method(it), it.name === null ? "all" : nameOf(it.name), badge("warn", it.state), end);
  });
  return list(["Method", "Object", "State", "For"], rows, "None.");
}

function sizes({ class_bytes, largest_objects }) {
  const classes = Object.entries(class_bytes)
    .sort((one, other) => other[1] - one[1])
    .map(([name, bytes]) => row(classLink(name), size(bytes)));
  const objects = (largest_objects ?? []).map((it) => row(fullObjectLink(it), size(it.bytes)));
  return [
    list(["Class", "Size"], classes, "No hosted classes."),
    list(["Largest objects", "Size"], objects, largest_objects ? "No object is stored yet." : "Searching…"),
  ];
}

function archive({ archive: it }) {
  if (!it) return empty(IS_FOLDER ? "This folder has no archive." : "This replica has no --archive.");
  const lag = it.lag_seconds ? duration(it.lag_seconds) : it.lag_seconds === 0 && "none";
  const all = facts({
    URL: it.url,
    "Age of the oldest change that it lacks": it.lag_seconds > 3 * it.interval_seconds ? badge("warn", lag) : lag,
    Problem: it.problem && [badge("warn", "failing"), ` ${it.problem}`],
  });
  return element("div.padded", {}, all);
}

function failedTimers(signal) {
  const panel = new Panel("Failed timers", { denial: needs("This", "--admin '*'") });
  const refresh = async () => {
    const timers = await read("timers/failed", {}, signal);
    const rows = timers.map((it) => row(fullObjectLink(it), it.method, relative(it.failed_at), it.error));
    const advice = [element("code", {}, "concoord timers"), " lists all of them, and retries or deletes them."];
    panel.show(
      list(["Object", "Method", "Failed", "Error"], rows, "None."),
      rows.length > 0 && element("p.foot", {}, element("span", {}, advice)),
    );
  };
  poll(signal, 3000, refresh, panel.showProblem);
  return panel.node;
}
