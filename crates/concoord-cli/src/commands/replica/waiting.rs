//! Waits for the cluster of `-b`, and says why it does not answer.

use std::cell::Cell;
use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, Instant};

use concoord::tokio::Client;
use concoord::{Bootstrap, Error, Options as ClientOptions};
use concoord_protocol::address::Address;
use concoord_protocol::version::STEPS_FROM_2_X;
use concoord_server::net::stand_in::StandIn;
use tokio::time::sleep;

use super::running_cluster::{ANSWER_TIMEOUT, RunningCluster};
use crate::exit::{Exit, Failure};
use crate::options::address::Endpoint;
use crate::output::note;

/// How often a replica that can't start yet asks its cluster.
const ASK_INTERVAL: Duration = Duration::from_millis(200);

/// How often a replica that has started, and finds no member to join, says so.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);

const KEY_ADVICE: &str = "Waiting for the key of the cluster. Run on a member: \
                          `concoord key show | ssh HOST concoord key add`";

const CREATION_ADVICE: &str = " If there is no cluster yet, omit -b to create one.";

const FOUNDING_ADVICE: &str = " If the replicas in -b are to found a cluster, start each of them with \
                               the same -o, also this one.";

/// The cluster of `-b`, for a replica that has not started yet.
pub(super) struct ClusterToJoin<'a> {
    pub(super) replicas: &'a Bootstrap,
    /// The same as text, with the key file.
    pub(super) boot: &'a str,
    pub(super) key_file: &'a Path,
    /// Whether the command names a class.
    pub(super) has_class: bool,
    /// Whether this replica would create a cluster without `-b`, given a class.
    pub(super) may_create: bool,
}

impl ClusterToJoin<'_> {
    /// Asks until a member answers. Replicas that connect in the meantime learn that this one has no data.
    pub(super) fn wait(&self, endpoint: &Endpoint) -> Result<RunningCluster, Failure> {
        let stand_in = endpoint.listener.as_ref().map(|it| StandIn::start(it, self.key_file));
        let _stand_in = stand_in.transpose().map_err(Failure::failed)?;
        let advice = if self.has_class && self.may_create {
            CREATION_ADVICE
        } else if !self.has_class && endpoint.is_in(Some(self.replicas)) {
            FOUNDING_ADVICE
        } else {
            ""
        };
        let mut last_text = String::new();
        loop {
            let text = match RunningCluster::ask(self.boot) {
                Ok(cluster) => return Ok(cluster),
                Err(failure) if failure.message.contains(STEPS_FROM_2_X) => return Err(failure),
                Err(Failure { exit: Exit::Refused, .. }) => KEY_ADVICE.into(),
                Err(Failure { message, .. }) => no_replica_yet(message, advice),
            };
            if text != last_text {
                note(&text);
                last_text = text;
            }
            std::thread::sleep(ASK_INTERVAL);
        }
    }
}

/// Prints regularly why the replica that has started at that address may not have joined, until it serves
/// calls. Never returns.
pub(super) async fn report_waiting(
    boot: Option<&str>,
    address: &Address,
    may_create: bool,
    may_await_upgrade: bool,
    is_serving: &Cell<bool>,
) {
    let started = Instant::now();
    while let Some(boot) = boot.filter(|_| !is_serving.get()) {
        let options = ClientOptions { timeout: ANSWER_TIMEOUT, ..ClientOptions::default() };
        let connected = Client::connect(boot, options).await;
        if is_serving.get() {
            break;
        }
        if let Err(Error::Unreachable { attempts, .. }) = connected {
            note(no_replica_yet(attempts, if may_create { CREATION_ADVICE } else { "" }));
        } else if let Err(Error::Denied(_)) = connected {
            note(KEY_ADVICE);
        } else if started.elapsed() >= REMINDER_INTERVAL && may_await_upgrade {
            note(format!(
                "Not ready yet; `concoord status` has the reason. If it does not list {address}, \
                 the leader can't connect to that address."
            ));
        } else if started.elapsed() >= REMINDER_INTERVAL {
            note(format!(
                "Still joining. The leader must be able to connect to {address}; its log says if it \
                 can't."
            ));
        }
        sleep(REMINDER_INTERVAL).await;
    }
    std::future::pending::<()>().await;
}

fn no_replica_yet(reason: impl Display, advice: &str) -> String {
    format!("No replica to join yet ({reason}); trying again.{advice}")
}
