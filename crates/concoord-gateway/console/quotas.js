// The size of the data against the quotas.

import { $, element, show } from "./dom.js";
import { size } from "./format.js";
import { poll, read } from "./gateway.js";
import { PLACE } from "./setting.js";
import { muted } from "./widgets.js";

const REFUSALS = {
  additions: "It refuses calls that add data or objects.",
  writes: "It refuses calls that add data, and all writes to your own classes.",
};

export function followQuotas(signal) {
  const refresh = async () => {
    const quotas = await read("quotas", {}, signal);
    const refusal = REFUSALS[quotas?.refusing];
    const advice = [" Delete data, or raise the quota with ", element("code", {}, "concoord quota"), "."];
    show(
      $("#quotas"),
      quotas && [element("h2", {}, "Quotas"), gauge("Store", quotas.stored), gauge("Memory", quotas.memory)],
    );
    show($("#full"), refusal && [`The ${PLACE} is above a quota. ${refusal}`, advice]);
  };
  // The badge reports an outage.
  poll(signal, 3000, refresh, () => {});
}

function gauge(title, { used, quota }) {
  const share = used / quota;
  const meter = element("meter", { low: 0.8, high: 0.999, optimum: 0, value: share, ariaLabel: title });
  return element("p.gauge", {}, element("span", {}, title), muted(`${size(used)} of ${size(quota)}`), meter);
}
