// The attempts and steps of a job on a time line.

import { element } from "./dom.js";
import { dateOf, duration, moment } from "./format.js";
import { badge, empty, lines, muted, table } from "./widgets.js";

/** The greatest width of a time without a worker, as a share of all attempts together. */
const GAP_SHARE_MAX = 0.4;

/** The level and the text for each outcome of a stay on a worker. */
const OUTCOMES = {
  null: ["accent", "running"],
  done: ["good", "done"],
  failed: ["bad", "failed"],
  lost: ["bad", "worker lost"],
  timed_out: ["bad", "timed out"],
  suspended: ["muted", "suspended"],
  handed_back: ["muted", "handed back"],
  declined: ["warn", "declined"],
  cancelled: ["muted", "cancelled"],
};

/** The kinds of steps that are no waits. */
const LOOKS = { step: "good", retry: "warn", failure: "bad", cancellation: "muted" };

export function timeline({ state, created, changed, steps, attempts }) {
  const isOver = ["done", "dead", "cancelled"].includes(state);
  const end = isOver ? changed : Math.max(changed, Date.now() / 1000);
  const { share, isShortened } = scale(created, end, attempts);
  const row = ({ started, ended }, look, title, note) => {
    const style = `left: min(${share(started)}%, 100% - 3px); width: ${share(ended ?? end) - share(started)}%`;
    const bar = element(`div.bar.${look}`, { style, title: dateOf(started).toISOString() });
    const cells = [
      title,
      element("td.narrow.muted", {}, length((ended ?? end) - started)),
      element("td.lane.wide", {}, element("div.track", {}, bar)),
    ];
    return { started, node: element("tr", {}, cells, element("td.wide", {}, note)) };
  };

  const stays = attempts.map((stay, at) => {
    const [level, text] = OUTCOMES[stay.outcome] ?? ["muted", stay.outcome];
    const resumed = attempts[at - 1]?.attempt === stay.attempt && " resumed";
    const title = element("td.short", {}, element("strong", {}, `Attempt ${stay.attempt}`), muted(resumed));
    const error = stay.error && element("code.bad", {}, stay.error);
    const traceback =
      stay.traceback &&
      element("details", {}, element("summary", {}, error), element("code", {}, lines(stay.traceback.trimEnd())));
    return row(stay, level, title, [badge(level, text), muted(" on ", stay.worker), " ", traceback || error]);
  });
  const parts = steps.map((step) => {
    const isStep = step.kind === "step";
    const title = element("td.short.inner", {}, !isStep && muted(step.kind, " "), step.name);
    const result = step.result !== null && element("code.clamped", {}, muted("→ "), step.result);
    return row(
      step,
      LOOKS[step.kind] ?? "warn.idle",
      title,
      step.ended === null ? badge("warn", isOver ? "not finished" : "waiting") : result,
    );
  });
  // The sort is stable, so an attempt comes before a step that began with it.
  const rows = [...stays, ...parts].sort((one, other) => one.started - other.started).map(({ node }) => node);
  const axis = element("span.axis", {}, moment(created), isOver ? moment(end) : element("span", {}, "now"));
  if (rows.length === 0) return empty("No worker has taken the job yet.");
  const note = isShortened && element("p.foot", {}, "Long times without a worker are drawn shorter.");
  return [table("stacked.timeline", ["Attempt or step", "Took", axis, "Outcome"], rows), note];
}

/**
 * Returns `share`, which gives the place of a time in percent. The times between attempts are
 * shortened: beside a sleep of days, all steps would be dots.
 */
function scale(start, end, attempts) {
  const busy = attempts.reduce((sum, { started, ended }) => sum + (ended ?? end) - started, 0);
  const gapMax = Math.max(busy * GAP_SHARE_MAX, 0.001);
  const edges = [start, ...attempts.flatMap(({ started, ended }) => [started, ended ?? end]), end];
  const spans = edges.slice(1).map((to, at) => {
    const seconds = Math.max(to - edges[at], 1e-6);
    return { from: edges[at], seconds, width: at % 2 ? seconds : Math.min(seconds, gapMax) };
  });
  const passed = (time, { from, seconds, width }) => width * Math.min(1, Math.max(0, (time - from) / seconds));
  const place = (time) => spans.reduce((sum, span) => sum + passed(time, span), 0);
  const whole = place(Infinity);
  return { share: (time) => (100 * place(time)) / whole, isShortened: spans.some((span) => span.width < span.seconds) };
}

function length(seconds) {
  if (seconds >= 10) return duration(seconds);
  return seconds < 1 ? `${Math.max(0, Math.round(seconds * 1000))} ms` : `${seconds.toFixed(1)} s`;
}
