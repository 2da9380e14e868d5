//! The metrics of jobs, in the text format of Prometheus. `docs/reference/metrics.md` lists them.
//!
//! The names of queues and tasks are data of users, so they need a token. That is why the gateway
//! has these metrics, and the open endpoint of a replica does not.

use std::time::{Duration, SystemTime};

use concoord::{Arguments, CallOptions, Error, Value};
use concoord_http::Exposition;
use concoord_json::to_json;
use concoord_protocol::search::Search;
use serde_json::Value as Json;

use crate::problem::Problem;
use crate::tokens::TokenClient;

const CLASS: &str = "concoord.object.jobs.Jobs";

/// Maximum number of queues in a scrape, each of which takes a read.
const QUEUES_MAX: usize = 1000;

/// The name of a queue, and the result of its method `counts`; null if that has failed.
type Queue = (String, Json);

/// Returns the metrics of the queues that the token may read.
pub(crate) async fn read(token_client: &TokenClient, timeout: Duration) -> Result<String, Problem> {
    let (client, mut queues) = (&token_client.client, Vec::new());
    let search = Search { limit: QUEUES_MAX, ..Search::new(CLASS, "", None) };
    let mut found = client.search(search, timeout);
    while let Some(object) = found.next().await.transpose()? {
        let options = CallOptions { object: Some(object.clone()), ..CallOptions::default() };
        let counts = client.call_as(&options, "counts", &Arguments::default(), timeout).await;
        queues.push((object.name, or_null(counts)?));
    }
    Ok(text(&queues, SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()))
}

/// A failure of one queue must not hide the others. One of the cluster fails the scrape.
fn or_null(counts: Result<Value, Error>) -> Result<Json, Error> {
    match counts {
        Err(Error::Raised(_) | Error::Refusal(_) | Error::Decode(_)) => Ok(Json::Null),
        counts => Ok(to_json(&counts?)),
    }
}

fn text(queues: &[Queue], now: f64) -> String {
    let mut to = Exposition::default();

    let help = "Whether the metrics of a queue could be read.";
    let metric = to.gauges("concoord_job_queue_up", help);
    for (queue, counts) in queues {
        metric.sample(&[("queue", queue)], u8::from(!counts.is_null()));
    }

    let metric = to.gauges("concoord_jobs", "Jobs of a queue in a state.");
    for (queue, counts) in queues {
        for (state, count) in numbers(&counts["states"]) {
            metric.sample(&[("queue", queue), ("state", state)], count);
        }
    }

    let metric = to.gauges("concoord_task_jobs", "Jobs of a task in a state.");
    for (queue, counts) in queues {
        for (task, states) in entries(&counts["tasks"]) {
            for (state, count) in numbers(states) {
                metric.sample(&[("queue", queue), ("task", task), ("state", state)], count);
            }
        }
    }

    let help = "Starts and ends of jobs, and failed attempts.";
    let metric = to.counters("concoord_job_events_total", help);
    for (queue, counts) in queues {
        for (event, count) in numbers(&counts["totals"]) {
            metric.sample(&[("queue", queue), ("event", event)], count);
        }
    }

    let help = "The longest time for which the next job of a task has been ready.";
    let metric = to.gauges("concoord_job_ready_seconds", help);
    for (queue, counts) in queues.iter().filter(|(_, counts)| !counts.is_null()) {
        // The clocks of the leader and of this host may differ.
        let seconds = counts["ready_since"].as_f64().map_or(0.0, |since| (now - since).max(0.0));
        metric.sample(&[("queue", queue)], (seconds * 1000.0).round() / 1000.0);
    }
    to.into_text()
}

fn entries(dict: &Json) -> impl Iterator<Item = (&String, &Json)> {
    dict.as_object().into_iter().flatten()
}

/// Returns the entries of a dict of numbers.
fn numbers(dict: &Json) -> impl Iterator<Item = (&String, f64)> {
    entries(dict).filter_map(|(key, value)| Some((key, value.as_f64()?)))
}

#[cfg(test)]
mod tests {
    use concoord_protocol::value::Exception;
    use serde_json::json;

    use super::*;

    #[test]
    fn queue_that_fails_is_down_and_the_others_are_reported() {
        let raised = Error::Raised(Exception::builtin("KeyError", "ready"));
        let good = json!({ "states": { "dead": 2 } });
        let queues = [("bad".into(), or_null(Err(raised)).unwrap()), ("good".into(), good)];
        let text = text(&queues, 0.0);
        let samples: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            r#"concoord_job_queue_up{queue="bad"} 0"#,
            r#"concoord_job_queue_up{queue="good"} 1"#,
            r#"concoord_jobs{queue="good",state="dead"} 2"#,
            r#"concoord_job_ready_seconds{queue="good"} 0"#,
        ];
        assert_eq!(samples, expected);
        assert_eq!(or_null(Err(Error::Closed)), Err(Error::Closed));
    }
}
