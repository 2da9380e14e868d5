//! `concoord jobs`: shows and manages the queues of the class `Jobs`, and their jobs.

mod job_text;

use std::time::Duration;

use concoord::{
    Arguments, CallOptions, Client, Error, ObjectName, Options as ClientOptions, Value,
};
use concoord_json::to_json;
use concoord_server::observe::escape;
use serde_json::{Value as Json, json};

use self::job_text::STATES;
use crate::cluster_calls::call;
use crate::exit::{EXIT_CODES, Exit, Failure, unexpected_answer};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::seconds;
use crate::output::{IntegerOptions, note, say, say_json, say_result};

pub(crate) const CLASS: &str = concoord_server::node::restored_jobs::JOBS;

/// The most jobs that the method `find` returns.
const PAGE_JOBS_MAX: usize = 1000;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    integers: IntegerOptions,
    /// How long to wait for each reply
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "10s", global = true)]
    timeout: Duration,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Count the jobs of each queue by state (the default)
    Queues,
    /// List jobs
    List(Selection),
    /// Show a job with its steps, its attempts and their errors
    Show {
        /// Name of the queue
        queue: String,
        /// Id of the job
        id: String,
    },
    /// Run dead or cancelled jobs again; they keep their stored steps
    Retry(Retry),
    /// Cancel jobs that have not ended
    Cancel(Targets),
    /// Delete jobs that are done, dead or cancelled
    Delete(Targets),
    /// Give no further job of a queue to its workers; running jobs continue
    Pause(Queue),
    /// End the pause of a queue
    Resume(Queue),
    /// List the workers of a queue
    Workers(Queue),
}

#[derive(Debug, clap::Args)]
struct Queue {
    /// Name of the queue
    queue: String,
}

#[derive(Debug, clap::Args)]
struct Selection {
    /// Name of the queue [default: all queues]
    queue: Option<String>,
    /// List only jobs in this state
    #[arg(long, value_parser = STATES)]
    state: Option<String>,
    /// List only jobs of this task
    #[arg(long, value_name = "NAME")]
    task: Option<String>,
    /// List at most this many jobs
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    limit: usize,
}

#[derive(Debug, clap::Args)]
struct Retry {
    #[command(flatten)]
    targets: Targets,
    /// Also run a failed step again after which another step has begun, such as a refund
    #[arg(long)]
    failed_steps: bool,
}

#[derive(Debug, clap::Args)]
struct Targets {
    /// Name of the queue
    queue: String,
    /// Ids of the jobs
    #[arg(value_name = "ID", required_unless_present = "state")]
    ids: Vec<String>,
    /// Instead of ids: all jobs in this state
    #[arg(long, value_parser = STATES, conflicts_with = "ids")]
    state: Option<String>,
    /// With --state: only the jobs of this task
    #[arg(long, value_name = "NAME", conflicts_with = "ids")]
    task: Option<String>,
}

/// What an operator does with a job.
#[derive(Clone, Copy)]
enum Change {
    Retry,
    RetryFailedSteps,
    Cancel,
    Delete,
}

impl Change {
    /// Returns the method, the word for its success, and the reason for its refusal.
    const fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Retry => ("retry", "retried", "it is neither dead nor cancelled"),
            Self::RetryFailedSteps => {
                ("retry_failed_steps", "retried", "it is neither dead nor cancelled")
            }
            Self::Cancel => ("cancel", "cancelled", "it has ended"),
            Self::Delete => ("delete", "deleted", "it has not ended, so cancel it first"),
        }
    }
}

/// The queues of a cluster.
struct Queues {
    client: Client,
    timeout: Duration,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    options.integers.apply();
    let Options { timeout, json, .. } = *options;
    let client_options = ClientOptions { timeout, ..ClientOptions::default() };
    let client = Client::connect(&options.cluster.bootstrap(), client_options)?;
    let queues = Queues { client, timeout };
    match options.action.as_ref().unwrap_or(&Action::Queues) {
        Action::Queues => count(&queues, json),
        Action::List(selection) => list(&queues, selection, json),
        Action::Show { queue, id } => show(&queues, queue, id, json),
        Action::Retry(Retry { targets, failed_steps }) => {
            let retry = if *failed_steps { Change::RetryFailedSteps } else { Change::Retry };
            change(&queues, targets, retry, json)
        }
        Action::Cancel(targets) => change(&queues, targets, Change::Cancel, json),
        Action::Delete(targets) => change(&queues, targets, Change::Delete, json),
        Action::Pause(Queue { queue }) => switch(&queues, queue, "pause", json),
        Action::Resume(Queue { queue }) => switch(&queues, queue, "resume", json),
        Action::Workers(Queue { queue }) => workers(&queues, queue, json),
    }
}

/// Pauses or resumes a queue. It is no error if that changes nothing.
fn switch(queues: &Queues, queue: &str, method: &str, as_json: bool) -> Result<(), Failure> {
    let changed = queues.call(queues.existing(queue)?, method, vec![])?;
    let text = format!("{} is {method}d", escape::line(queue));
    say_result(as_json, &json!({ "queue": queue, "changed": changed }), &text);
    Ok(())
}

fn workers(queues: &Queues, queue: &str, as_json: bool) -> Result<(), Failure> {
    let workers = queues.call(queues.existing(queue)?, "workers", vec![])?;
    say_result(as_json, &workers, &job_text::workers(&workers));
    Ok(())
}

fn count(queues: &Queues, as_json: bool) -> Result<(), Failure> {
    let mut all = Vec::new();
    for queue in queues.names()? {
        all.push(with_queue(&queue, queues.call(&queue, "counts", vec![])?)?);
    }
    say_result(as_json, &json!(all), &job_text::counts(&all));
    for paused in all.iter().filter(|queue| queue["paused"] == true) {
        note(format!("the queue {:?} is paused", paused["queue"].as_str().unwrap_or_default()));
    }
    all.iter().flat_map(job_text::unserved).for_each(note);
    Ok(())
}

fn list(queues: &Queues, selection: &Selection, as_json: bool) -> Result<(), Failure> {
    let Selection { queue, state, task, limit } = selection;
    let names = match queue {
        Some(queue) => vec![queues.existing(queue)?.to_owned()],
        None => queues.names()?,
    };
    // One more tells whether the list is complete.
    let (mut jobs, wanted) = (Vec::new(), limit.saturating_add(1));
    for queue in &names {
        jobs.extend(queues.find(queue, state.as_deref(), task.as_deref(), wanted - jobs.len())?);
    }
    let has_more = jobs.len() > *limit;
    jobs.truncate(*limit);
    say_result(as_json, &json!(jobs), &job_text::list(&jobs));
    if has_more {
        note("there are more jobs: raise --limit, or select some with --state or --task");
    }
    Ok(())
}

fn show(queues: &Queues, queue: &str, id: &str, as_json: bool) -> Result<(), Failure> {
    let job = queues.call(queue, "show", vec![id.into()])?;
    if job.is_null() {
        return Err(no_job(queue, id));
    }
    let job = with_queue(queue, job)?;
    say_result(as_json, &job, &job_text::job(&job));
    Ok(())
}

/// Changes each job, even if others are refused. The last refusal gives the exit code.
fn change(queues: &Queues, to: &Targets, change: Change, as_json: bool) -> Result<(), Failure> {
    let (queue, (method, done, reason)) = (queues.existing(&to.queue)?, change.words());
    let mut ids = to.ids.clone();
    if to.state.is_some() {
        let found = queues.find(queue, to.state.as_deref(), to.task.as_deref(), usize::MAX)?;
        ids.extend(found.iter().filter_map(|job| job["id"].as_str().map(str::to_owned)));
    }
    let (mut results, mut failure) = (Vec::new(), None);
    for id in &ids {
        let refused = |reason: &str| {
            let message = format!("{} is not {done}: {}", escape::line(id), escape::line(reason));
            Some(Failure::new(Exit::Refused, message))
        };
        let refusal = match queues.change(queue, method, id) {
            Ok(true) => None,
            Ok(false) => refused(reason),
            Err(Error::Raised(exception)) if exception.name == "NoSuchJobError" => {
                Some(no_job(queue, id))
            }
            Err(Error::Raised(exception)) if exception.name == "RefusedError" => refused(
                exception.args.first().map(to_json).unwrap_or_default().as_str().unwrap_or(reason),
            ),
            Err(error) => return Err(error.into()),
        };
        results.push(json!({ "id": id, done: refusal.is_none() }));
        match refusal.map(|refusal| failure.replace(refusal)) {
            None if !as_json => drop(say(format!("{} is {done}", escape::line(id)))),
            Some(Some(earlier)) => note(format!("concoord: {}", earlier.message)),
            None | Some(None) => {}
        }
    }
    if as_json {
        say_json(&json!(results));
    } else if ids.is_empty() {
        note("no job is selected");
    }
    failure.map_or(Ok(()), Err)
}

impl Queues {
    fn call(&self, queue: &str, method: &str, arguments: Vec<Value>) -> Result<Json, Failure> {
        Ok(to_json(&call(&self.client, object(queue), method, arguments, self.timeout)?))
    }

    /// Returns whether a method has changed a job.
    fn change(&self, queue: &str, method: &str, id: &str) -> Result<bool, Error> {
        let arguments = Arguments { positional: vec![id.into()], keyword: vec![] };
        let options = CallOptions { object: Some(object(queue)), ..CallOptions::default() };
        let reply =
            self.client.call_as(&options, method, &arguments, self.timeout, &mut || false)?;
        Ok(reply == Value::Bool(true))
    }

    /// Returns the names of the queues that the token may read.
    fn names(&self) -> Result<Vec<String>, Error> {
        self.client.objects(CLASS, "", None).map(|object| Ok(object?.name)).collect()
    }

    /// Checks a name: a call with a misspelled one would find no jobs, or create that queue.
    fn existing<'a>(&self, queue: &'a str) -> Result<&'a str, Failure> {
        if self.client.exists(&object(queue))? {
            return Ok(queue);
        }
        let message = format!("there is no queue {queue:?}; `concoord jobs` lists the queues");
        Err(Failure::new(Exit::Missing, message))
    }

    /// Returns up to `limit` jobs.
    fn find(
        &self,
        queue: &str,
        state: Option<&str>,
        task: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Json>, Failure> {
        let optional = |text: Option<&str>| text.map_or(Value::None, Value::from);
        let (mut jobs, mut after) = (Vec::new(), None);
        while jobs.len() < limit {
            let count = PAGE_JOBS_MAX.min(limit - jobs.len()).into();
            let arguments =
                vec![optional(state), optional(task), optional(after.as_deref()), count];
            let mut page = self.call(queue, "find", arguments)?;
            let Some(Json::Array(found)) = page.get_mut("jobs").map(Json::take) else {
                return Err(unexpected_answer());
            };
            for job in found {
                jobs.push(with_queue(queue, job)?);
            }
            after = page.get("next").and_then(Json::as_str).map(str::to_owned);
            if after.is_none() {
                break;
            }
        }
        Ok(jobs)
    }
}

fn object(queue: &str) -> ObjectName {
    ObjectName { class: CLASS.into(), name: queue.into() }
}

fn with_queue(queue: &str, mut fields: Json) -> Result<Json, Failure> {
    fields.as_object_mut().ok_or_else(unexpected_answer)?.insert("queue".into(), queue.into());
    Ok(fields)
}

fn no_job(queue: &str, id: &str) -> Failure {
    Failure::new(Exit::Missing, format!("the queue {queue:?} has no job {id:?}"))
}
