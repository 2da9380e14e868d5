// The page of a job, and what the lists of jobs share with it.

import { address, nameOf } from "./addresses.js";
import { element, plain, show } from "./dom.js";
import { moment, relative } from "./format.js";
import { explainCall, poll, read, request } from "./gateway.js";
import { timeline } from "./timeline.js";
import { separated } from "./values.js";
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
  const offer = element("div.card", { hidden: true });
  steps.node.hidden = true;

  async function refresh() {
    const job = await ask(queue, "show", { id }, signal);
    steps.node.hidden = !job;
    show(state, job && [stateBadge(job.state), actionOf(queue, job, notice, refreshNow)]);
    const failures = STATES[job?.state]?.method === "retry" ? job.steps.filter((step) => step.kind === "failure") : [];
    offer.hidden = failures.length === 0;
    show(offer, !offer.hidden && offerOf(queue, job, failures, notice, refreshNow));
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
  return [element("div.title", {}, pageHeading(trail, nameOf(id)), state), notice, offer, summary.node, steps.node];
}

/** The addresses of the jobs whose retry or cancel has no answer yet. */
const pending = new Set();

/** Returns the button that retries or cancels a job. `notice` gets an error. */
export function actionOf(queue, job, notice, onDone) {
  const { method } = STATES[job.state];
  const question = method === "cancel" && `Cancel the job ${plain(job.id)}? A step that is running may still take effect.`;
  const label = method === "retry" ? "Retry" : "Cancel";
  const onclick = changeOf(queue, job, { method, question }, notice, onDone);
  return method && element("button", { onclick, ariaLabel: `${label} ${job.id}` }, label);
}

/** Returns the explanation and the button of the retry that also repeats the steps whose failure is final. */
function offerOf(queue, job, failures, notice, onDone) {
  const names = [...new Set(failures.map((step) => step.name))];
  const list = separated(names.map((name) => element("code", {}, name)));
  const risk = "The other steps keep their results, and nothing is undone: the job may ship an order that it has refunded.";
  const question = `Run ${plain(names.join(", "))} again? ${risk}`;
  const onclick = changeOf(queue, job, { method: "retry_failed_steps", question }, notice, onDone);
  return [
    element("p", {}, "Retry repeats a failed step only if no other step has begun since its failure."),
    element("p", {}, "This button retries the job, and repeats ", list, " in any case. ", risk),
    element("div.actions", {}, element("button", { onclick }, "Run failed steps again")),
  ];
}

/** Returns the handler of a button that calls a method of the queue for a job, after an optional question. */
function changeOf(queue, { id, state }, { method, question }, notice, onDone) {
  const page = address("job", { queue, id });
  return async (click) => {
    if (isRepeated(click) || pending.has(page) || (question && !confirm(question))) return;
    pending.add(page);
    try {
      const { result } = await request("POST", `call/${CLASS}/${method}`, {
        query: { name: queue },
        body: JSON.stringify({ id }),
      });
      show(notice, !result && `The job is no longer ${state}.`);
    } catch (problem) {
      show(notice, explainRefusal(problem, page));
    }
    pending.delete(page);
    onDone();
  };
}

function explainRefusal(problem, page) {
  if (problem.kind === "missing-right") return needs("This", "--call");
  if (problem.exception?.name !== "RefusedError") return explainCall(problem);
  // The last sentence of the message names an option of Python and of the command.
  const reason = String(problem.exception.args[0]).replace(/ To run the failed step again.*$/, "");
  const place = location.hash === page ? "below" : ["on ", link(page, "the page of the job")];
  return ["Not retried: ", reason, " Use “Run failed steps again” ", place, "."];
}
