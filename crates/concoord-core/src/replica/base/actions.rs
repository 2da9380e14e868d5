//! The output of a turn.

use concoord_protocol::call::ConnectionId;
use concoord_protocol::message::Answer;
use concoord_protocol::view::ReplicaId;
use tracing::Level;

use crate::peer::PeerMessage;
use crate::replica::events::{Action, WorkerAction};

/// The actions that this turn returns. Components add to them, and can't read them.
#[derive(Default)]
pub(crate) struct Actions {
    ready: Vec<Action>,
    held: Option<HeldRequests>,
}

/// Requests for the worker that wait until the store has the checkpoint at an index.
struct HeldRequests {
    index: u64,
    requests: Vec<WorkerAction>,
}

impl Actions {
    pub(crate) fn push(&mut self, action: Action) {
        match (action, &mut self.held) {
            (Action::Worker(request), Some(held)) => held.requests.push(request),
            (action, _) => self.ready.push(action),
        }
    }

    pub(crate) fn extend(&mut self, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            self.push(action);
        }
    }

    pub(crate) fn note(&mut self, level: Level, text: impl Into<String>) {
        self.push(Action::Note(level, text.into()));
    }

    pub(crate) fn send(&mut self, to: ReplicaId, message: PeerMessage) {
        self.push(Action::Send(to, message));
    }

    pub(crate) fn send_to_each(
        &mut self,
        to: impl Iterator<Item = ReplicaId>,
        message: &PeerMessage,
    ) {
        self.extend(to.map(|to| Action::Send(to, message.clone())));
    }

    pub(crate) fn answer(&mut self, connection: ConnectionId, answer: Answer) {
        self.push(Action::Answer(connection, answer));
    }

    /// Holds back all further requests for the worker, because the worker needs the checkpoint at that
    /// index in the store.
    pub(crate) fn hold_worker(&mut self, index: u64) {
        debug_assert!(self.held.is_none(), "earlier requests were released");
        self.held = Some(HeldRequests { index, requests: Vec::new() });
    }

    /// Returns the index that was given to [`Actions::hold_worker`], while requests are held back.
    pub(crate) fn worker_waits_for(&self) -> Option<u64> {
        self.held.as_ref().map(|held| held.index)
    }

    /// Passes on the requests that were held back, if there are any.
    pub(crate) fn release_worker(&mut self) {
        if let Some(held) = self.held.take() {
            self.ready.extend(held.requests.into_iter().map(Action::Worker));
        }
    }

    /// Drops all actions but those for the worker.
    pub(crate) fn keep_for_worker(&mut self) {
        self.ready.retain(|action| matches!(action, Action::Worker(_)));
    }

    /// Ends the turn.
    pub(crate) fn move_to(&mut self, output: &mut Vec<Action>) {
        output.append(&mut self.ready);
    }
}
