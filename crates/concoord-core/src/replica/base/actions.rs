//! The output of a turn.

use concoord_protocol::call::ConnectionId;
use concoord_protocol::message::Answer;
use concoord_protocol::view::ReplicaId;
use tracing::Level;

use crate::peer::PeerMessage;
use crate::replica::events::Action;

/// The actions that this turn returns. Components add to them, and can't read them.
#[derive(Default)]
pub(crate) struct Actions(Vec<Action>);

impl Actions {
    pub(crate) fn push(&mut self, action: Action) {
        self.0.push(action);
    }

    pub(crate) fn extend(&mut self, actions: impl IntoIterator<Item = Action>) {
        self.0.extend(actions);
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

    /// Drops all actions but those for the worker.
    pub(crate) fn keep_for_worker(&mut self) {
        self.0.retain(|action| matches!(action, Action::Worker(_)));
    }

    /// Ends the turn.
    pub(crate) fn move_to(&mut self, output: &mut Vec<Action>) {
        output.append(&mut self.0);
    }
}
