//! When the replica of a folder may do without ticks, so that its process can sleep.
//!
//! A member of a cluster needs its ticks for heartbeats and elections. A folder has no peers. While no
//! request and no write is under way, it needs a turn only for its next timer, checkpoint or reader.

use std::time::Duration;

use super::Replica;
use crate::replica::snapshots::CheckpointStage;

/// How long the ticks continue after a write. In this time, the server passes the records of the write
/// to the history, and notes the progress in the crash record.
const AFTER_WRITE: Duration = Duration::from_millis(200);

impl Replica {
    /// Returns the local time until which this replica needs no tick, unless an event arrives; `None` if it
    /// needs the next tick. Call this after a turn.
    ///
    /// After such a sleep, the server must first take a turn without events. Events are handled with the
    /// time of the last turn, and a session must not seem older than it is. The server then passes the
    /// events, followed by the ticks that it has left out.
    #[must_use]
    pub fn idle_until(&self) -> Option<Duration> {
        if !self.serves_folder() || !self.is_idle() {
            return None;
        }
        let now = self.base.now();
        let config = self.base.config();
        // More than an election timeout between two turns counts as a pause of the process. So a sleep
        // must be shorter. Periodic work, such as the expiry of sessions, then also runs often enough.
        let latest = now + config.election_timeout / 2;
        let timer =
            self.base.machine.due_in_entry_time().map(|due| self.base.clock.local_time_of(due));
        let timer = timer.map(|at| at.unwrap_or(now));
        let deadlines = [timer, self.snapshots.folder_due_at(), self.requests.next_reader_end()];
        let until = deadlines.into_iter().flatten().fold(latest, Duration::min);
        if until > now + config.tick { Some(until) } else { None }
    }

    fn is_idle(&self) -> bool {
        let facts = self.base.facts();
        !self.snapshots.is_closing()
            && self.base.applied_index == facts.consensus.last_index()
            && facts.consensus.oldest_unpersisted().is_none()
            && facts.machine.steps().count() == 0
            && facts.machine.pending_upgrade().is_none()
            && self.requests.is_idle()
            && self.snapshots.stage(facts) == CheckpointStage::Ended
            && !self.snapshots.has_write_since(facts.now().saturating_sub(AFTER_WRITE))
            && self.not_ready().is_none()
    }
}
