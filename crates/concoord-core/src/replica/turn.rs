//! What a replica does after a batch of events. [`super`] lists the steps.

use std::time::Duration;

use super::Replica;
use crate::peer::PeerMessage;
use crate::replica::base::Phase;
use crate::replica::events::Action;
use crate::replica::requests::Capacity;

impl Replica {
    /// Proposes or forwards what the events since the last turn have queued, processes the output
    /// of the consensus, and returns the actions. Calls go into as few log entries as possible.
    /// `now` is monotonic time from any start, `wall_ms` is milliseconds since 1970.
    pub fn turn(&mut self, now: Duration, wall_ms: u64, actions: &mut Vec<Action>) {
        if self.base.clock.advance(now, wall_ms, self.base.config().election_timeout) {
            // Disk and worker were not slow during the pause.
            self.health.reset(self.base.now());
            let now = self.base.now();
            self.base.liveness.end_fence(now);
            if self.base.consensus.is_leader() {
                // The members may have sent messages that this process could not receive.
                self.reset_liveness();
            }
        }
        if self.base.phase() != Phase::Stopped {
            self.handle_fenced();
        }
        if self.base.phase() != Phase::Stopped {
            self.advance();
        }
        if std::mem::take(&mut self.compares_contacts) && self.base.phase() != Phase::Stopped {
            self.peers.report_contacts(self.contacts(), &mut self.actions);
        }
        // These come first: the server must have them before it stores a checkpoint, or stops.
        actions.extend(self.base.machine.take_erasures().into_iter().map(Action::Erase));
        actions.extend(self.base.machine.take_history(self.applied_index).map(Action::History));
        self.actions.move_to(actions);
    }

    /// Returns the local time at which this leader needs a turn to fire the next timer of an
    /// object. Without that turn, the timer fires at the next tick.
    #[must_use]
    pub fn next_timer(&self) -> Option<Duration> {
        let due_ms = self.base.machine.due().filter(|_| self.base.facts().is_serving_leader())?;
        self.base.clock.local_time_of(due_ms)
    }

    fn advance(&mut self) {
        if self.snapshots.strains_disk() {
            self.requests.slow_down();
        }
        // Repeat if readers of events have queued requests, or if there is a new leader: all requests
        // are then queued again.
        loop {
            let has_capacity = !self.health.is_worker_full(self.base.facts())
                && !self.snapshots.is_full()
                && !self.snapshots.log_fills_disk()
                && !self.membership.is_leaving_voter_needed(self.base.facts());
            let capacity = if has_capacity { Capacity::Any } else { Capacity::Verdicts };
            let parts = &mut self.base.proposing(&mut self.actions);
            self.requests.propose(capacity, self.snapshots.unfinished_bytes_max(), parts);
            self.requests.request_read_index(parts);
            while let Some(output) = self.base.consensus.next_output() {
                // The disk works while this replica sends and applies.
                if let Some(persist) = output.persist {
                    self.persist(persist);
                }
                for message in output.messages {
                    self.actions.send(message.to(), PeerMessage::Consensus(message));
                }
                for committed in output.committed {
                    if let Err(reason) = self.apply(committed) {
                        self.stop(Err(reason));
                        return;
                    }
                }
                self.requests.confirm_reads(output.reads);
            }
            let applied = self.applied_index;
            assert_eq!(
                applied,
                self.base.consensus.applied_index(),
                "reads and snapshots see all that is applied"
            );
            let Self { base, actions, requests, .. } = self;
            // A backup is a read, too: it must contain all entries up to now.
            for connection in requests.run_confirmed_reads(applied, &base.machine, actions) {
                self.snapshots.request_backup(connection, applied);
            }
            if requests.dispatch_reads(applied, base.now(), &mut base.machine, actions) {
                // Those members wait for it.
                base.consensus.broadcast_commit_index();
                continue;
            }
            if self.requests.serve_readers(applied, self.base.facts(), &mut self.actions) {
                continue;
            }
            if !self.requests.follow_leader(self.base.facts(), &mut self.actions) {
                break;
            }
            self.reset_liveness();
            if matches!(self.base.phase(), Phase::Leaving { .. })
                && !self.base.facts().is_serving_leader()
            {
                self.request_leave();
            }
        }
        // Other replicas must not install a state that this one is about to discard.
        let is_rejoining = matches!(self.base.phase(), Phase::Leaving { rejoin: Some(_) });
        let is_valid = !is_rejoining && !self.health.has_diverged();
        self.snapshots.turn(is_valid, &mut self.base.capturing(&mut self.actions));
        if let Some(checkpoint) = self.snapshots.propose(self.base.facts()) {
            self.requests.enqueue_before_calls(checkpoint);
            return self.advance();
        }
        self.health.update_limits(self.base.facts(), &mut self.actions);
        self.health.report_serving(self.base.facts(), &mut self.actions);
    }

    /// Starts to count the silence of all members and clients now.
    fn reset_liveness(&mut self) {
        self.base.liveness.reset(self.base.now());
        self.membership.reset();
        self.requests.reset_activity(&self.base.machine.state().sessions, self.base.now());
    }
}
