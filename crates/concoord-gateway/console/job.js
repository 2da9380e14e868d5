// The page of a job, and what the lists of jobs share with it.

import { address, nameOf } from "./addresses.js";
import { element, plain, show } from "./dom.js";
import { moment, relative } from "./format.js";
import { explainCall, poll, read, request } from "./gateway.js";
import { timeline } from "./timeline.js";
import { badge, empty, facts, isRepeated, link, muted, needs, pageHeading, Panel } from "./widgets.js";

export const CLASS = "concoord.object.jobs.Jobs";

/** For each state: its level, what happens when the job is due, and the method that applies. */
export const STATES = {
  ready: { level: "muted", method: "cancel" },
  running: { level: "accent", due: "times out", method: "cancel" },
  sleeping: { level: "muted", due: "wakes", method: "cancel" },
  waiting: { level: "warn", due: "stops waiting", method: "cancel" },
  done: { level: "good", due: "is deleted" },
  dead: { level: "bad", method: "retry" },
  cancelled: { level: "muted", due: "is deleted", method: "retry" },
};

export const stateBadge = (state) => badge(STATES[state].level, state);

/** Calls a read-only method of a queue. */
export async function ask(queue, method, args, signal) {
  return (await read(`call/${CLASS}/${method}`, { name: queue, args: JSON.stringify(args) }, signal)).result;
}

export function jobPage({ queue = "", id = "" }, signal) {
  const state = element("span.tools", {});
  const notice = element("p.bad", { role: "alert" });
  const summary = new Panel(null, { denial: needs("This queue", "--read") });
  const steps = new Panel("Time line");
  steps.node.hidden = true;

  async function refresh() {
    const job = await ask(queue, "show", { id }, signal);
    steps.node.hidden = !job;
    show(state, job && [stateBadge(job.state), actionOf(queue, job, notice, refreshNow)]);
    if (!job) return summary.show(empty("The queue has no job with this id. Finished jobs are deleted after a while."));
    const code = (text) => text !== null && element("code", {}, text);
    const all = facts({
      Task: link(address("jobs", { queue, task: job.task }), job.task),
      "Waits for": job.waits_for,
      Arguments: code(job.arguments),
      Result: code(job.result),
      "Last error": job.error && element("code.bad", {}, job.error),
      Warnings: job.warnings?.length > 0 && job.warnings.map((text) => element("div", {}, text)),
      Created: [relative(job.created), muted(" at ", moment(job.created))],
      Next: job.due && [STATES[job.state].due, " ", relative(job.due), muted(" at ", moment(job.due))],
      Priority: job.priority,
      Key: job.key && [job.key, muted(` (per_key=${job.per_key})`)],
      Signals: job.signals.join(", "),
    });
    summary.show(element("div.padded", {}, all));
    steps.show(timeline(job));
  }

  const refreshNow = poll(signal, 1000, refresh, summary.showProblem);
  const trail = [link(address("jobs"), "Jobs"), link(address("jobs", { queue }), nameOf(queue))];
  return [element("div.title", {}, pageHeading(trail, nameOf(id)), state), notice, summary.node, steps.node];
}

/** The addresses of the jobs whose retry or cancel has no answer yet. */
const pending = new Set();

/** Returns the button that retries or cancels a job. `notice` gets an error. */
export function actionOf(queue, { id, state }, notice, onDone) {
  const { method } = STATES[state];
  const onclick = async (click) => {
    const job = address("job", { queue, id });
    if (isRepeated(click) || pending.has(job)) return;
    const question = `Cancel the job ${plain(id)}? A step that is running may still take effect.`;
    if (method === "cancel" && !confirm(question)) return;
    pending.add(job);
    try {
      const { result } = await request("POST", `call/${CLASS}/${method}`, {
        query: { name: queue },
        body: JSON.stringify({ id }),
      });
      show(notice, !result && `The job is no longer ${state}.`);
    } catch (problem) {
      show(notice, problem.kind === "missing-right" ? needs("This", "--call") : explainCall(problem));
    }
    pending.delete(job);
    onDone();
  };
  const label = method === "retry" ? "Retry" : "Cancel";
  return method && element("button", { onclick, ariaLabel: `${label} ${id}` }, label);
}
