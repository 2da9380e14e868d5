// Requests to the gateway.

import { HAS_LINK, IS_FOLDER } from "./setting.js";
import { dropToken, token } from "./token.js";

/** A browser opens six connections to a host. The others are left for the health and for calls. */
const READS_MAX = 4;
const READ_TIMEOUT_MS = 10_000;

const NO_ANSWER = HAS_LINK
  ? "The command `concoord console` does not answer. If it has ended, start it again, and open its new link."
  : "The gateway does not answer.";

const OUTAGES_OF_FOLDER = {
  unavailable: "The folder does not answer.",
  "unknown-outcome": "The folder has not answered in time. The call may have run.",
};

let reads = 0;
const waitingReads = [];

/** An error of the gateway (RFC 9457), or the lack of an answer. */
export class Problem extends Error {
  constructor({ type = "no-answer", detail = NO_ANSWER, exception, errors }) {
    const kind = type.split(":").pop();
    // The gateway's message would name the internal address of the folder.
    super(IS_FOLDER && Object.hasOwn(OUTAGES_OF_FOLDER, kind) ? OUTAGES_OF_FOLDER[kind] : detail);
    this.kind = kind;
    this.exception = exception;
    this.errors = errors;
    this.isOutage = ["no-answer", "unavailable", "unknown-outcome"].includes(this.kind);
  }
}

/** Returns the message for a call that has failed. */
export const explainCall = ({ kind, message }) =>
  kind === "no-answer" ? `${message} The call may have run.` : message;

/**
 * Sends a request with a token, `sent`. Returns the JSON of the reply, or throws a Problem. Integers that
 * JavaScript would round have the form with `$int`. A list in the query repeats its parameter.
 * `hasValues` is for replies with values of users, in which the float `1.0` must differ from the integer `1`.
 */
export async function request(method, path, { query = {}, headers = {}, sent = token(), hasValues = false, ...options } = {}) {
  const given = Object.entries({ ...query, ints: "safe" }).flatMap(([name, values]) =>
    [values ?? []].flat().map((value) => [name, value]),
  );
  let response, json;
  try {
    const authorized = { method, headers: { Authorization: `Bearer ${sent}`, ...headers }, ...options };
    response = await fetch(`v1/${path}?${new URLSearchParams(given)}`, authorized);
    json = JSON.parse(await response.text(), hasValues ? keepWholeFloat : undefined);
  } catch {
    throw new Problem({});
  }
  if (response.ok) return json;
  const problem = new Problem(json);
  if (problem.kind === "invalid-token" && sent === token()) dropToken(problem.message);
  throw problem;
}

const keepWholeFloat = (_, value, { source } = {}) =>
  Number.isInteger(value) && /[.e]/.test(source ?? "") ? { $float: source } : value;

/** Sends a GET request, as soon as few others are open. `options` are those of `request`. */
export async function read(path, query, signal, options = {}) {
  while (reads >= READS_MAX) await new Promise((resume) => waitingReads.push(resume));
  reads += 1;
  try {
    return await request("GET", path, {
      ...options,
      query,
      signal: AbortSignal.any([signal, AbortSignal.timeout(READ_TIMEOUT_MS)]),
    });
  } finally {
    reads -= 1;
    waitingReads.shift()?.();
  }
}

/** Returns a handler for `catch` that turns problems of these kinds into null. */
export const nullFor =
  (...kinds) =>
  (problem) => {
    if (!kinds.includes(problem.kind)) throw problem;
    return null;
  };

/**
 * Runs `refresh` again and again while the tab is visible, until the signal aborts. It also ends if
 * the token lacks a right, since the replicas log each denial. Returns a function that cuts the next
 * pause short.
 */
export function poll(signal, pauseMs, refresh, showProblem) {
  let endPause;
  (async () => {
    while (!signal.aborted) {
      const woken = new Promise((resolve) => (endPause = resolve));
      try {
        await refresh();
      } catch (problem) {
        if (!(problem instanceof Problem)) throw problem;
        if (!signal.aborted) showProblem(problem);
        if (problem.kind === "missing-right") return;
      }
      await Promise.race([woken, new Promise((resolve) => setTimeout(resolve, pauseMs))]);
      if (document.hidden)
        await new Promise((resolve) => addEventListener("visibilitychange", resolve, { once: true }));
    }
  })();
  return () => endPause?.();
}
