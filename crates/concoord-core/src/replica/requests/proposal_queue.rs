//! The commands that wait to be proposed or forwarded, in the order of their arrival.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use concoord_protocol::call::ConnectionId;
use concoord_protocol::limits::{ENTRY_FULL_BYTES, FORWARDED_WAITING_BYTES_MAX};
use concoord_protocol::view::ReplicaId;

use crate::format::entry::Command;

#[derive(Default)]
pub(super) struct ProposalQueue {
    waiting: VecDeque<Queued>,
    /// Bytes of the commands that each other replica has forwarded.
    received: BTreeMap<ReplicaId, usize>,
    /// The connections for which the queue opens a session.
    opens: BTreeSet<(ReplicaId, ConnectionId)>,
    /// The number of [`Command::Expire`] in the queue.
    expirations: usize,
}

pub(super) struct Queued {
    /// `PendingRequests` shares the commands of clients.
    pub(super) command: Arc<Command>,
    /// The replica that has forwarded the command; `None` for commands of this replica.
    pub(super) from: Option<ReplicaId>,
}

impl ProposalQueue {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Command> {
        self.waiting.iter().map(|queued| &*queued.command)
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) const fn has_expirations(&self) -> bool {
        self.expirations > 0
    }

    /// Whether the queue has more commands than one entry takes.
    pub(super) fn fills_entry(&self) -> bool {
        let mut bytes = 0;
        for command in self.iter() {
            if bytes >= ENTRY_FULL_BYTES {
                return true;
            }
            bytes += command.size();
        }
        false
    }

    pub(super) fn push(&mut self, command: impl Into<Arc<Command>>) {
        let command = command.into();
        if self.register(&command) {
            self.waiting.push_back(Queued { command, from: None });
        }
    }

    pub(super) fn push_first(&mut self, command: impl Into<Arc<Command>>) {
        let command = command.into();
        if self.register(&command) {
            self.waiting.push_front(Queued { command, from: None });
        }
    }

    pub(super) fn push_before_calls(&mut self, command: Command) {
        let at = self.iter().take_while(|it| it.call().is_none()).count();
        if self.register(&command) {
            self.waiting.insert(at, Queued { command: command.into(), from: None });
        }
    }

    /// Adds the command of a client. Drops a forwarded one if its replica already has too many here:
    /// that replica forwards the command again later.
    pub(super) fn push_queued(&mut self, Queued { command, from }: Queued) {
        let Some(from) = from else { return self.push(command) };
        let bytes = self.received.get(&from).copied().unwrap_or_default();
        if bytes < FORWARDED_WAITING_BYTES_MAX && self.register(&command) {
            self.received.insert(from, bytes + command.size());
            self.waiting.push_back(Queued { command, from: Some(from) });
        }
    }

    /// Removes the first commands and passes each to `handle`.
    pub(super) fn take(&mut self, commands: usize, mut handle: impl FnMut(Arc<Command>)) {
        for _ in 0..commands {
            let Some(Queued { command, from }) = self.waiting.pop_front() else { break };
            self.unregister(&command);
            if let Some(from) = from
                && let Some(bytes) = self.received.get_mut(&from)
            {
                *bytes -= command.size();
            }
            handle(command);
        }
        self.received.retain(|_, bytes| *bytes > 0);
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Removes commands of this replica, unless `stays` returns true. Forwarded commands stay.
    pub(super) fn retain_own(&mut self, mut stays: impl FnMut(&Command) -> bool) {
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|Queued { command, from }| {
            let stays = from.is_some() || stays(command);
            if !stays {
                self.unregister(command);
            }
            stays
        });
        self.waiting = waiting;
    }

    /// Counts a command. Returns false if the queue already opens a session for that connection: a
    /// second one would be superfluous.
    fn register(&mut self, command: &Command) -> bool {
        if let Command::Expire(_) = command {
            self.expirations += 1;
        }
        let Command::Open(replica, connection, _) = command else { return true };
        self.opens.insert((*replica, *connection))
    }

    fn unregister(&mut self, command: &Command) {
        if let Command::Expire(_) = command {
            self.expirations -= 1;
        }
        if let Command::Open(replica, connection, _) = command {
            self.opens.remove(&(*replica, *connection));
        }
    }
}

impl<C: Into<Arc<Command>>> Extend<C> for ProposalQueue {
    fn extend<T: IntoIterator<Item = C>>(&mut self, commands: T) {
        for command in commands {
            self.push(command);
        }
    }
}
