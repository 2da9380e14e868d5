// The plots of calls per second and latency, from the histograms of all members.

import { $, element, show } from "./dom.js";
import { number } from "./format.js";

const WINDOW_MS = 60_000;

/** The last status of each member, with its time. */
const last = new Map();
let samples = [];

/** Adds a sample, and draws both plots. */
export function plot(members) {
  const now = performance.now();
  const buckets = [];
  let rate = 0;
  for (const { id, status } of members.filter((member) => member.status)) {
    const before = last.get(id);
    last.set(id, { ...status, at: now });
    if (!before) continue;
    // A restarted replica counts from zero.
    const hasRestarted = status.uptime_ms < before.uptime_ms;
    status.latencies.forEach(({ up_to_us, calls }, at) => {
      const added = Math.max(0, calls - (hasRestarted ? 0 : before.latencies[at].calls));
      buckets[at] = { bound: up_to_us, calls: added + (buckets[at]?.calls ?? 0) };
      rate += (added * 1000) / (now - before.at);
    });
  }
  const [median, p99] = [0.5, 0.99].map((share) => quantile(buckets, share));
  samples = samples.filter((sample) => sample.at > now - WINDOW_MS);
  if (buckets.length) samples.push({ at: now, rate, median, p99 });

  draw($("#rate"), ["rate"], number, 10, now);
  show($("#rate strong"), number(rate));
  draw($("#latency"), ["median", "p99"], milliseconds, 1000, now);
  const summary = `— median ${milliseconds(median)} ┄ p99 ${milliseconds(p99)}`;
  show($("#latency strong"), median === null ? "no calls" : summary);
}

const milliseconds = (us) => `${Number((us / 1000).toPrecision(2))} ms`;

/** Interpolates within a bucket, as Prometheus does. Returns microseconds, or null without calls. */
function quantile(buckets, share) {
  let rank = share * buckets.reduce((sum, bucket) => sum + bucket.calls, 0);
  let lower = 0;
  for (const { bound, calls } of buckets) {
    if (calls > 0 && rank <= calls) return lower + ((bound ?? lower) - lower) * (rank / calls);
    rank -= calls;
    lower = bound;
  }
  return null;
}

function draw(figure, series, format, least, now) {
  if (!figure.querySelector("svg")) addCanvas(figure, series);
  const greatest = Math.max(least, ...samples.flatMap((sample) => series.map((name) => sample[name])));
  const unit = 10 ** Math.floor(Math.log10(greatest));
  const top = unit * [1, 2, 5, 10].find((factor) => factor * unit >= greatest);
  show(figure.querySelector(".axis"), format(top));
  figure.querySelectorAll("path").forEach((path, at) => {
    // A second without calls has no latency, and interrupts the line.
    let command = "M";
    const steps = samples.map((sample) => {
      const value = sample[series[at]];
      const step = `${command}${100 - (100 * (now - sample.at)) / WINDOW_MS},${100 - (100 * value) / top}h0`;
      command = value === null ? "M" : "L";
      return value === null ? "" : step;
    });
    path.setAttribute("d", steps.join(""));
  });
}

function addCanvas(figure, series) {
  const create = (tag) => document.createElementNS("http://www.w3.org/2000/svg", tag);
  const svg = create("svg");
  svg.setAttribute("viewBox", "0 -2 100 104");
  svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("aria-hidden", "true");
  svg.append(...series.map(() => create("path")));
  const times = ["1 minute ago", "now"].map((text) => element("span", {}, text));
  figure.append(element("div", {}, element("p.axis", {}), svg, element("p.axis", {}, ...times)));
}
