// Numbers, sizes and times as texts.

import { element } from "./dom.js";

const CLOCK = { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" };

export const number = (value) => Math.round(value).toLocaleString("en");

export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${(bytes / 1024 ** power).toFixed(power ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function duration(seconds) {
  const whole = Math.max(0, Math.floor(seconds));
  if (whole < 120) return `${whole} s`;
  if (whole < 7200) return `${Math.round(whole / 60)} min`;
  return whole < 2 * 86_400 ? `${Math.round(whole / 3600)} h` : `${number(whole / 86_400)} days`;
}

/** Takes a time in ISO 8601, or in seconds since 1970. */
export const dateOf = (time) => new Date(typeof time === "number" ? time * 1000 : time);

/** The time zone of the browser, in which all times are shown. */
export const ZONE = new Intl.DateTimeFormat("en", { timeZoneName: "short" }).formatToParts().at(-1).value;

/** Returns a time of day, with its date unless that is today. */
export function moment(time) {
  const date = dateOf(time);
  const isToday = date.toDateString() === new Date().toDateString();
  const day = isToday ? "" : `${date.toLocaleDateString("sv")} `;
  return timeElement(date, day + date.toLocaleTimeString("en", CLOCK));
}

/** Returns a time as in "3 min ago" or "in 2 h". */
export function relative(time) {
  const date = dateOf(time);
  const seconds = (Date.now() - date) / 1000;
  return timeElement(date, seconds > -1 ? `${duration(seconds)} ago` : `in ${duration(-seconds)}`);
}

function timeElement(date, text) {
  // A timer may be due after the last date that JavaScript has.
  if (Number.isNaN(date.getTime())) return element("time", {}, "never");
  return element("time", { dateTime: date.toISOString(), title: date.toISOString() }, text);
}
