//! Shows queues and jobs as tables. Their texts come from users, and the tables escape them.

use concoord_server::observe::escape;
use serde_json::Value as Json;

use crate::output::{grouped, table};
use crate::text::time::{ago, utc};

/// The states of a job, in the order of its life.
pub(super) const STATES: [&str; 7] =
    ["ready", "running", "sleeping", "waiting", "done", "dead", "cancelled"];

/// Maximum characters of an error in the list of jobs.
const ERROR_CHARS_MAX: usize = 60;

/// Returns a row for each queue.
pub(super) fn counts(queues: &[Json]) -> String {
    let head = ["queue"].into_iter().chain(STATES).chain(["ready since"]);
    let mut rows = vec![head.map(str::to_uppercase).collect()];
    for queue in queues {
        let count = |state: &str| queue.get("states")?.get(state)?.as_u64();
        let counts = STATES.map(|state| grouped(count(state).unwrap_or(0)));
        rows.push(
            [&[cell(&queue["queue"])], &counts[..], &[time(&queue["ready_since"], ago)]].concat(),
        );
    }
    table(&rows)
}

/// Returns a line for each task of a queue that has unfinished jobs, but no worker.
pub(super) fn unserved(queue: &Json) -> Vec<String> {
    let name = cell(&queue["queue"]);
    let tasks = queue["unserved"].as_object().into_iter().flatten();
    let line = |(task, jobs): (&String, &Json)| {
        format!("no worker of the queue {name:?} has the task {task:?} (unfinished jobs: {jobs})")
    };
    tasks.map(line).collect()
}

/// Returns a row for each job.
pub(super) fn list(jobs: &[Json]) -> String {
    rows(["QUEUE", "ID", "TASK", "STATE", "ATTEMPT", "CHANGED", "ERROR"], jobs, |job| {
        let [queue, id, task, state, attempt, error] =
            ["queue", "id", "task", "state", "attempt", "error"].map(|key| cell(&job[key]));
        let error = format!("{error:.ERROR_CHARS_MAX$}");
        let state = if job["unserved"] == true { format!("{state} (no worker)") } else { state };
        [queue, id, task, state, attempt, time(&job["changed"], ago), error]
    })
}

/// Returns a row for each worker.
pub(super) fn workers(workers: &Json) -> String {
    rows(["WORKER", "RUNNING", "STARTED", "TASKS"], items(workers), |worker| {
        let tasks: Vec<_> = items(&worker["tasks"]).iter().map(cell).collect();
        let [name, running] = ["name", "running"].map(|key| cell(&worker[key]));
        [name, running, time(&worker["since"], ago), tasks.join(", ")]
    })
}

/// Returns the fields of a job, its steps, its attempts, and the traceback of its last failure.
pub(super) fn job(job: &Json) -> String {
    let keys =
        ["id", "queue", "task", "state", "arguments", "priority", "key", "per_key", "attempt"];
    let texts = keys.map(|key| (key, cell(&job[key])));
    let times = ["created", "changed", "due"].map(|key| (key, time(&job[key], utc)));
    let signals = items(&job["signals"]).iter().map(|name| ("signal", cell(name)));
    let outcome = ["worker", "waits_for", "result", "error"].map(|key| (key, cell(&job[key])));
    let warnings = items(&job["warnings"]).iter().map(|text| ("warning", cell(text)));
    let fields = texts.into_iter().chain(times).chain(signals).chain(outcome).chain(warnings);
    let fields: Vec<_> = fields.map(|(key, text)| vec![key.to_owned(), text]).collect();
    let mut parts = vec![table(&fields)];

    let (steps, attempts) = (items(&job["steps"]), items(&job["attempts"]));
    if !steps.is_empty() {
        parts.push(rows(["STEP", "KIND", "ATTEMPT", "STARTED", "TOOK", "RESULT"], steps, |step| {
            let [name, kind, attempt, result] =
                ["name", "kind", "attempt", "result"].map(|key| cell(&step[key]));
            [name, kind, attempt, time(&step["started"], utc), took(step), result]
        }));
    }
    if !attempts.is_empty() {
        let head = ["ATTEMPT", "WORKER", "STARTED", "TOOK", "OUTCOME", "ERROR"];
        parts.push(rows(head, attempts, |attempt| {
            let [number, worker, outcome, error] =
                ["attempt", "worker", "outcome", "error"].map(|key| cell(&attempt[key]));
            [number, worker, time(&attempt["started"], utc), took(attempt), outcome, error]
        }));
    }
    if let Some(traceback) = attempts.iter().rev().find_map(|it| it["traceback"].as_str()) {
        // Indent the traceback, so that its lines can't be mistaken for this program's own output.
        let lines = traceback.lines().map(|line| format!("  {}", escape::line(line)));
        parts.push(lines.collect::<Vec<_>>().join("\n"));
    }
    parts.join("\n\n")
}

fn rows<const N: usize>(
    head: [&str; N],
    items: &[Json],
    row: impl Fn(&Json) -> [String; N],
) -> String {
    let rows = [head.map(str::to_owned)].into_iter().chain(items.iter().map(row));
    table(&rows.map(Vec::from).collect::<Vec<_>>())
}

fn items(list: &Json) -> &[Json] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn cell(value: &Json) -> String {
    if value.is_null() {
        return "-".into();
    }
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Formats seconds since 1970.
fn time(seconds: &Json, format: fn(u64) -> String) -> String {
    seconds.as_f64().map_or_else(|| "-".into(), |seconds| format((seconds * 1000.0) as u64))
}

/// Formats the duration of a step or an attempt that has ended.
fn took(span: &Json) -> String {
    let times = span["started"].as_f64().zip(span["ended"].as_f64());
    times.map_or_else(|| "-".into(), |(started, ended)| format!("{:.3} s", ended - started))
}
