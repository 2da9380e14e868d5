//! What a worker gets next: the saved state, then the requests up to a barred step.

use bytes::{Bytes, BytesMut};
use concoord_protocol::message::{MethodCall, SnapshotId, ToWorker, write_frame};
use concoord_protocol::unit::Culprit;
use concoord_protocol::version::Version;

use super::crash_record::WorkId;
use super::progress::Awaited;
use super::request_list::state_id;
use super::{Journal, StartingState};
use crate::peer::StepReport;
use crate::replica::Event;

/// What to send next to the worker.
#[derive(Debug, PartialEq, Eq)]
pub enum NextMessage {
    /// Nothing for now.
    Nothing,
    /// Frames, which were written to the buffer.
    Frame,
    /// A request to save the state with that id, together with a pipe for the state.
    SaveState(ToWorker, SnapshotId),
    /// A request to restore this state, together with a pipe that contains it.
    RestoreState(Bytes),
}

impl Journal {
    /// Returns what to send next to the worker. Writes a frame to `to`.
    pub fn send(&mut self, to: &mut BytesMut) -> NextMessage {
        let next = self.next_message(to);
        self.is_used |= !self.progress.awaited.is_empty();
        next
    }

    fn next_message(&mut self, to: &mut BytesMut) -> NextMessage {
        if self.failed || self.progress.is_invalid {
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
                    self.progress.awaited.push_back(Awaited::Restored);
                    return NextMessage::RestoreState(block);
                }
                StartingState::Store => {
                    self.progress.awaited.push_back(Awaited::Restored);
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
            if let ToWorker::SaveChanges(number, _) = request {
                self.requests.write_skips(number..=number, to);
            }
            self.requests.mark_next_sent();
            if matches!(request, ToWorker::Checkpoint(..) | ToWorker::SaveChanges(..)) {
                self.progress.awaited.push_back(Awaited::Checkpointed(id));
            }
            return NextMessage::SaveState(request, id);
        }
        let read = matches!(request, ToWorker::Read { .. });
        let record = self.record.borrow();
        self.requests.refuse_reads(|MethodCall { object, method, .. }| {
            record.restrictions().is_blocked(&object.class, &object.name, method)
        });
        drop(record);
        let count = self.first_barred().map_or(usize::MAX, |(at, ..)| at);
        let Some((first, last)) = self.requests.write_calls(count, to) else {
            return NextMessage::Nothing;
        };
        self.progress.awaited.push_back(Awaited::Calls { first, last, read });
        NextMessage::Frame
    }

    /// Returns the first unsent call of the next request that must not run, and its position among these.
    fn first_barred(&self) -> Option<(usize, WorkId, Culprit)> {
        let is_read = matches!(self.requests.next()?, ToWorker::Read { .. });
        let (calls, mut record) = (self.requests.unsent_calls(), self.record.borrow_mut());
        if !record.has_suspects(Some(calls.first()?.first_token).filter(|_| !is_read)) {
            return None;
        }
        calls.iter().enumerate().find_map(|(at, call)| {
            let step = WorkId::Step(self.requests.attempt(call));
            let id = if is_read { WorkId::Read(call.step.call()?.id) } else { step };
            record.check(id, call.number).map(|culprit| (at, id, culprit))
        })
    }

    /// Returns an event for the replica if the worker is idle, and its next call must not run. Call it
    /// when there is nothing to send.
    pub fn report_barred(&mut self) -> Option<Event> {
        if !self.progress.awaited.is_empty() || self.failed {
            return None;
        }
        let (0, id, culprit) = self.first_barred()? else { return None };
        let number = self.requests.unsent_calls().first()?.number;
        match id {
            // A read does not change the state, so this replica can refuse it alone.
            WorkId::Read(read) => {
                self.requests.refuse_reads(|call| call.id == read);
                self.record.borrow_mut().forget_read(read);
                Some(Event::ReadFailed(culprit))
            }
            WorkId::Step(attempt) if self.progress.reported.replace(attempt) == Some(attempt) => {
                None
            }
            WorkId::Step(_) if self.requests.attempt_at(number)?.1 < Version::V3 => {
                Some(Event::CallCrashed(number))
            }
            WorkId::Step(attempt) => {
                Some(Event::VerdictNeeded(number, StepReport { attempt, culprit: Some(culprit) }))
            }
        }
    }
}
