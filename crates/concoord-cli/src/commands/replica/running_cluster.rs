//! What a replica asks the cluster of `-b` before it starts.

use std::time::Duration;

use concoord_protocol::message::{Answer, Request, StorageMode};
use concoord_protocol::version::STEPS_FROM_2_X;
use concoord_protocol::view::ClusterId;

use crate::exit::{Exit, Failure};
use crate::output::note;
use crate::replica_connection::ReplicaConnection;

/// Timeout for looking up the names of `-b`, and for each answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a replica asks while no member answers.
const ASK_INTERVAL: Duration = Duration::from_millis(200);

/// What to do if the cluster has another key.
pub(super) const KEY_ADVICE: &str = "Waiting for the key of the cluster. Run on a member: \
                                     `concoord key show | ssh HOST concoord key add`";

/// A cluster of which a member has answered.
pub(super) struct RunningCluster {
    pub(super) id: ClusterId,
    /// The class of its default object.
    pub(super) class: String,
    pub(super) storage: StorageMode,
}

impl RunningCluster {
    /// Tries each address once.
    pub(super) fn ask(boot: &str) -> Result<Self, Failure> {
        let mut connection = ReplicaConnection::open(boot, ANSWER_TIMEOUT)?;
        connection.send(&Request::Storage).map_err(Failure::failed)?;
        loop {
            let answer = connection.receive(ANSWER_TIMEOUT).map_err(Failure::failed)?;
            if let Answer::Storage(storage) = answer {
                return Ok(Self { id: connection.cluster, class: connection.class, storage });
            }
        }
    }

    /// Asks until a member answers. `may_create`: without `-b`, this replica would create a cluster.
    pub(super) fn wait_for(boot: &str, may_create: bool) -> Result<Self, Failure> {
        let advice =
            if may_create { " If there is no cluster yet, omit -b to create one." } else { "" };
        let mut last_text = String::new();
        loop {
            let text = match Self::ask(boot) {
                Ok(cluster) => return Ok(cluster),
                Err(failure) if failure.message.contains(STEPS_FROM_2_X) => return Err(failure),
                Err(Failure { exit: Exit::Refused, .. }) => KEY_ADVICE.into(),
                Err(Failure { message, .. }) => {
                    format!("No replica to join yet: {message}. Trying again.{advice}")
                }
            };
            if text != last_text {
                note(&text);
                last_text = text;
            }
            std::thread::sleep(ASK_INTERVAL);
        }
    }
}
