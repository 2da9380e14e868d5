//! Keeps a lasting problem with a peer from filling the log.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::limits::MEMBERS_MAX;

/// How often the same problem is logged. The connection is tried again all the time: another replica
/// may use the address now.
const PROBLEM_LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PeerProblem {
    /// This replica refuses the peer.
    Refused,
    /// The peer refuses this replica.
    Refuses,
    /// The peer asks to join, and can't be reached.
    Unreachable,
}

/// The last problem of each kind with a peer that was logged: when, and for what reason.
#[derive(Default)]
pub(crate) struct LoggedProblems(BTreeMap<(Address, PeerProblem), (Duration, String)>);

impl LoggedProblems {
    /// Whether a problem with a peer must be logged now.
    pub(crate) fn is_due(
        &mut self,
        peer: &Address,
        problem: PeerProblem,
        reason: &str,
        now: Duration,
    ) -> bool {
        let logged = &mut self.0;
        logged.retain(|_, (since, _)| *since + PROBLEM_LOG_INTERVAL > now);
        let is_new = logged.get(&(peer.clone(), problem)).is_none_or(|(_, last)| last != reason);
        // Anybody may connect, from any address.
        let has_room = logged.len() < 4 * MEMBERS_MAX;
        if is_new && has_room {
            logged.insert((peer.clone(), problem), (now, reason.to_owned()));
        }
        is_new && has_room
    }
}
