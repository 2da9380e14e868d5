//! Keeps a replica that starts from a backup from running the jobs in it, which may have finished since.
//!
//! Only a call can pause a queue, and the replica persists the backup before it takes calls. So the backup
//! first gets a block of the method by which workers take jobs. If the replica is killed before it has paused
//! the queues, that block stays until an operator ends it, and `concoord calls list` advises to pause first.

use std::collections::BTreeSet;
use std::time::Duration;

use concoord::{Arguments, Bootstrap, CallOptions, Client, Error, ObjectName, Options, Value};
use concoord_protocol::operation::Operation;
use concoord_protocol::unit::MethodName;
use tokio::sync::watch;

use crate::fail_point::maybe_abort;
use crate::node::config::ReplicaConfig;

/// The class of the queues.
pub const JOBS: &str = "concoord.object.jobs.Jobs";

const SCHEDULE: &str = "concoord.object.schedule.Schedule";

/// The method by which workers take jobs.
pub const TAKE: &str = "take";

/// The states from which a job does not run again by itself.
const FINISHED: [&str; 3] = ["done", "dead", "cancelled"];

/// How long a call may take. The worker may still be loading the classes.
const TIMEOUT: Duration = Duration::from_mins(2);

/// When a restore pauses the queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pausing {
    /// If the backup has an unfinished job, or a schedule that starts jobs.
    IfNeeded,
    /// Whatever the backup has.
    Always,
    /// Not at all.
    Never,
}

/// The jobs of a backup, which no worker can take yet.
#[derive(Debug)]
pub struct HeldJobs {
    pausing: Pausing,
    /// Whether the backup has got the block. A backup of an old release can't have one.
    has_block: bool,
    has_schedules: bool,
    is_public: watch::Sender<bool>,
}

impl HeldJobs {
    /// Holds the jobs of the backup in `config`, and keeps other processes from connecting. Returns `None` if
    /// there is nothing to pause.
    pub fn hold(config: &mut ReplicaConfig, pausing: Pausing) -> Option<Self> {
        let snapshot = &mut config.restore.as_mut()?.snapshot;
        // The replica refuses a backup that it can't decode.
        let code = snapshot.summary().ok()?.code;
        if pausing == Pausing::Never || !code.has(JOBS) {
            return None;
        }
        let has_block =
            snapshot.block(MethodName { class: JOBS.into(), method: TAKE.into() }).ok()?;
        let is_public = watch::Sender::new(false);
        config.is_public = Some(is_public.subscribe());
        Some(Self { pausing, has_block, has_schedules: code.has(SCHEDULE), is_public })
    }

    /// Pauses the queues if need be, and lets workers connect. `own` must reach the serving replica from
    /// within its process. Returns the names of the queues that were not paused before.
    ///
    /// # Errors
    /// If a call fails. The jobs then stay held.
    pub fn pause(self, own: Bootstrap) -> Result<Vec<String>, Error> {
        maybe_abort("restore::pause");
        let client = Client::of(own, Options { timeout: TIMEOUT, ..Options::default() });
        let mut queues =
            if self.has_schedules { scheduled_queues(&client)? } else { BTreeSet::new() };
        let mut is_needed = self.pausing == Pausing::Always || !queues.is_empty();
        for queue in client.objects(JOBS, "", None) {
            let name = queue?.name;
            is_needed = is_needed || has_unfinished_jobs(&client, &name)?;
            queues.insert(name);
        }
        let mut paused = Vec::new();
        for name in queues.into_iter().filter(|_| is_needed) {
            if call(&client, (JOBS, &name), "pause", Vec::new())? == Value::Bool(true) {
                paused.push(name);
            }
        }
        if self.has_block {
            call(&client, (JOBS, ""), Operation::Unblock.method(), vec![TAKE.into(), Value::None])?;
        }
        self.is_public.send_replace(true);
        Ok(paused)
    }
}

/// Returns the queues in which schedules start jobs. A due time since the backup comes again.
fn scheduled_queues(client: &Client) -> Result<BTreeSet<String>, Error> {
    let mut queues = BTreeSet::new();
    for schedule in client.objects(SCHEDULE, "", None) {
        let status = call(client, (SCHEDULE, &schedule?.name), "status", Vec::new())?;
        let queue = field(&status, "task").and_then(|task| field(task, "queue"));
        queues.extend(queue.and_then(Value::to::<String>));
    }
    Ok(queues)
}

fn has_unfinished_jobs(client: &Client, queue: &str) -> Result<bool, Error> {
    let counts = call(client, (JOBS, queue), "counts", Vec::new())?;
    let Some(Value::Map(states)) = field(&counts, "states") else { return Ok(true) };
    let is_finished = |state: &Value| FINISHED.iter().any(|it| *state == Value::from(*it));
    Ok(states.iter().any(|(state, count)| !is_finished(state) && *count != Value::Int(0)))
}

fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Map(fields) = map else { return None };
    let name = Value::from(name);
    fields.iter().find(|(key, _)| *key == name).map(|(_, value)| value)
}

fn call(
    client: &Client,
    (class, name): (&str, &str),
    method: &str,
    positional: Vec<Value>,
) -> Result<Value, Error> {
    let object = Some(ObjectName { class: class.into(), name: name.into() });
    let options = CallOptions { object, ..CallOptions::default() };
    let arguments = Arguments { positional, keyword: Vec::new() };
    client.call_as(&options, method, &arguments, TIMEOUT, &mut || false)
}
