//! What a worker gets next: the saved state, then the requests, and each suspect alone.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use concoord_protocol::message::{SnapshotId, ToWorker, write_frame};

use super::progress::Awaited;
use super::request_list::state_id;
use super::{Journal, StartingState};
use crate::replica::Event;

/// What to send next to the worker.
#[derive(Debug, PartialEq, Eq)]
pub enum NextMessage {
    /// Nothing for now.
    Nothing,
    /// A frame, which was written to the buffer.
    Frame,
    /// A request to save the state with that id, together with a pipe for the state.
    SaveState(ToWorker, SnapshotId),
    /// A request to restore this state, together with a pipe that contains it.
    RestoreState(Bytes),
}

impl Journal {
    /// Returns what to send next to the worker. Writes a frame to `to`.
    pub fn send(&mut self, now: Duration, to: &mut BytesMut) -> NextMessage {
        let next = self.next_message(now, to);
        self.is_used |= !self.progress.awaited.is_empty();
        next
    }

    fn next_message(&mut self, now: Duration, to: &mut BytesMut) -> NextMessage {
        // A suspect runs alone. If the worker crashes now, no other request can be the cause.
        let first = self.progress.awaited.front();
        if self.failed || matches!(first, Some(Awaited::Calls { alone: true, .. })) {
            return NextMessage::Nothing;
        }
        // Until the store has the last complete checkpoint, a new worker would read a mix of two.
        if !self.progress.has_saved_state && self.checkpoints.is_unstored() {
            return NextMessage::Nothing;
        }
        if !std::mem::replace(&mut self.progress.has_saved_state, true) {
            match &self.saved_state {
                StartingState::Loaded => {}
                StartingState::Block(block) => {
                    let block = block.clone();
                    self.progress.expect(Awaited::Restored, now);
                    return NextMessage::RestoreState(block);
                }
                StartingState::Store => {
                    self.progress.expect(Awaited::Restored, now);
                    write_frame(&ToWorker::Open, to);
                    return NextMessage::Frame;
                }
            }
        }
        let stored = self.checkpoints.stored;
        if std::mem::replace(&mut self.progress.stored, stored) < stored {
            write_frame(&ToWorker::Stored(stored), to);
            return NextMessage::Frame;
        }
        let Some(request) = self.requests.next() else { return NextMessage::Nothing };
        if let Some(id) = state_id(request) {
            let request = request.clone();
            self.requests.mark_next_sent();
            if matches!(request, ToWorker::Checkpoint(..) | ToWorker::SaveChanges(..)) {
                self.progress.expect(Awaited::Checkpointed(id), now);
            }
            return NextMessage::SaveState(request, id);
        }
        let read = matches!(request, ToWorker::Read { .. });
        let unsent = self.requests.unsent_calls().expect("all other requests have calls");
        let alone = self.suspects.as_ref().is_some_and(|suspects| suspects.start() <= unsent.end())
            || self.record.borrow().has_suspect(unsent);
        if alone && (!self.progress.awaited.is_empty() || self.next_with_all_strikes().is_some()) {
            return NextMessage::Nothing;
        }
        let (first, last) = self.requests.write_calls(alone, to);
        if alone && !self.requests.is_skipped(first) {
            self.record.borrow_mut().begin(first);
        }
        self.progress.expect(Awaited::Calls { first, last, read, alone }, now);
        NextMessage::Frame
    }

    /// Returns the next call if it must not run, because it has killed earlier processes.
    fn next_with_all_strikes(&self) -> Option<u64> {
        let next = *self.requests.unsent_calls()?.start();
        (self.record.borrow().has_all_strikes(next) && !self.requests.is_skipped(next))
            .then_some(next)
    }

    /// Returns an event for the replica if the worker is idle, and its next call must not run. Call it
    /// when there is nothing to send.
    pub fn report_suspect(&mut self) -> Option<Event> {
        let is_idle = self.progress.awaited.is_empty() && !self.failed;
        let number =
            self.next_with_all_strikes().filter(|number| is_idle && *number > self.reported)?;
        self.reported = number;
        self.blame(number)
    }
}
