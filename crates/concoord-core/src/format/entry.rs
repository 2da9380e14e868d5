//! The content of log entries: commands with the time of the leader.
//!
//! In each turn the leader proposes the queued commands in as few entries as possible. A durable
//! leader may collect them for some milliseconds first.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::call::{Call, CallId, ConnectionId, Lack, ObjectName, Origin, SessionId};
use concoord_protocol::code::{Code, UpgradeError, UpgradeId};
use concoord_protocol::limits::ENTRY_FULL_BYTES;
use concoord_protocol::quota::{PerQuota, Refusing};
use concoord_protocol::unit::{Attempt, Culprit};
use concoord_protocol::view::ReplicaId;
use concoord_protocol::worker::Salt;
use serde::{Deserialize, Serialize};

use crate::error::PostcardError;

/// A change of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Open a session for a client that is connected to that replica.
    Open(ReplicaId, ConnectionId, Origin),
    /// Call a method of an object.
    Call(Call),
    /// Delete replies that the client has received.
    Acknowledge {
        /// The session of the client.
        session: SessionId,
        /// See [`Call::acked`].
        acked: u64,
        /// See [`Call::received`].
        received: Vec<u64>,
    },
    /// End a session, as its client asked.
    Close(SessionId),
    /// End a session whose client has been silent for the session timeout, or has too many
    /// unacknowledged replies.
    Expire(SessionId),
    /// Never run this step of version 1 or 2: it crashed the worker on a majority of the replicas.
    Skip(StepId),
    /// Create a checkpoint after this entry. The number is the index of the last one: if another
    /// one was created since, this command has no effect.
    Checkpoint(u64),
    /// Cancel a call whose caller has stopped waiting.
    Cancel(CallId),
    /// Fire the timers that are due at the time of the entry.
    Wake,
    /// Commit this upgrade, or abort it for this reason. No effect unless it is pending.
    EndUpgrade(UpgradeId, Result<(), UpgradeError>),
    /// Defer the steps of hosted objects until this upgrade ends. No effect unless it is pending.
    PauseForUpgrade(UpgradeId),
    /// Set the quotas of a state from version 1 or from a backup. No effect if it has some.
    FirstQuotas(PerQuota),
    /// Refuse calls by this usage, which the leader had at the checkpoint with that index.
    Usage(u64, PerQuota),
    /// Make this built-in or embedded object publish its changes as events, unless it does. The
    /// number is a hash of the name of the client that wants them.
    Publish(ObjectName, u64),
    /// Run the step without this unit. This and the following commands need version 3.
    SkipUnit(Attempt, Culprit),
    /// Never skip a further unit of this step: a replica has run it.
    Keep(Attempt),
    /// Penalize the method of a read that has hung, or has crashed workers.
    Penalize(Culprit),
    /// As [`Command::Wake`], but fires at most this many of the due hosted timers that earlier entries
    /// have not fired.
    Fire(u32),
    /// Refuse these calls from now on, because of the space on the disks.
    Disks(Refusing),
    /// Commit this upgrade, as [`Command::EndUpgrade`] does. These classes keep their tables.
    CommitSparing(UpgradeId, BTreeSet<String>),
    /// Cancel a call for which the worker has no time, unless a copy of it was applied.
    Refuse(CallId),
    /// Drop the events that are too old at the time of the entry. Any other step would do so, too.
    DropOldEvents,
    /// Create a checkpoint after this entry, at which the followers compare their copies with the
    /// leader's. This and the following commands need version 4.
    Compare,
    /// As [`Command::Penalize`]. A client may repeat a read at each replica, but it counts once.
    PenalizeRead(CallId, Culprit),
    /// End this attempt, which has exceeded a short time limit. The next one has the full limit.
    Retry(Attempt),
    /// As [`Command::Call`], for a client that gets no common values. Such a result fails the call.
    LimitedCall(Call, Lack),
    /// Replace the salt. A leader that has followed no other leader puts this before the first other
    /// command of its term, in the same entry. This and the following commands need version 5.
    Salt(Salt),
    /// End all readers of hosted events with an error. A new leader has a copy that differs from the old
    /// leader's, and its events may be in another order.
    EndReaders,
    /// Begin the upgrade that renews the ready-made classes. No effect while another upgrade is pending.
    /// This and the following commands need version 6.
    Renew {
        /// The [digest](Code::digest) of the code to replace. With other code, the command has no effect.
        replaces: u64,
        /// That code with the ready-made classes of the leader's release.
        code: Arc<Code>,
    },
    /// Set the wall clock time at which the log time in the entries would have been 0, or forget it.
    SetOrigin(Option<i64>),
}

/// Identifies a step of the worker on all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "CallId", into = "CallId")]
pub enum StepId {
    /// A step that no client waits for, such as the end of a session, by its number.
    Internal(u64),
    /// The call of a client.
    Call(CallId),
}

/// In messages, an internal step is a call of the session 0, which no client has.
impl From<StepId> for CallId {
    fn from(step: StepId) -> Self {
        match step {
            StepId::Internal(sequence) => Self { session: SessionId(0), sequence },
            StepId::Call(call) => call,
        }
    }
}

impl From<CallId> for StepId {
    fn from(call: CallId) -> Self {
        if call.session == SessionId(0) { Self::Internal(call.sequence) } else { Self::Call(call) }
    }
}

impl fmt::Display for StepId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Internal(number) => write!(f, "step {number}"),
            Self::Call(CallId { session, sequence }) => write!(f, "call {session}.{sequence}"),
        }
    }
}

impl Command {
    /// Returns the call, if this is one.
    pub(crate) const fn call(&self) -> Option<&Call> {
        if let Self::Call(call) | Self::LimitedCall(call, _) = self { Some(call) } else { None }
    }

    /// The first command after an outage, which fires all timers that are due.
    pub(crate) const END_OUTAGE: Self = Self::Fire(u32::MAX);

    /// Whether this is [`Command::END_OUTAGE`].
    pub(crate) const fn ends_outage(&self) -> bool {
        matches!(self, Self::Fire(u32::MAX))
    }

    /// Whether this command changes neither an object nor a session. Its entry still advances the time.
    pub(crate) const fn only_advances_time(&self) -> bool {
        matches!(self, Self::Fire(0) | Self::Salt(_) | Self::Checkpoint(_) | Self::SetOrigin(_))
    }

    /// Whether a worker may wait for this command: for a verdict on its step, or for its repair. A
    /// diverged leader repairs nobody before it has ended the readers of events.
    pub(crate) const fn may_free_a_worker(&self) -> bool {
        matches!(
            self,
            Self::Skip(_)
                | Self::SkipUnit(..)
                | Self::Keep(_)
                | Self::Retry(_)
                | Self::Compare
                | Self::EndReaders
        )
    }

    /// Returns the approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Call(call) | Self::LimitedCall(call, _) => call.size(),
            Self::Acknowledge { received, .. } => 8 * received.len() + 32,
            Self::Open(_, _, origin) => 64 + origin.host.len() + origin.program.len(),
            Self::Publish(object, _) => 32 + object.class.len() + object.name.len(),
            Self::Renew { code, .. } => code.sources.values().map(Bytes::len).sum(),
            Self::Close(_)
            | Self::Expire(_)
            | Self::Skip(..)
            | Self::Checkpoint(_)
            | Self::Cancel(_)
            | Self::EndUpgrade(..)
            | Self::CommitSparing(..)
            | Self::PauseForUpgrade(_)
            | Self::FirstQuotas(_)
            | Self::Usage(..)
            | Self::Disks(_)
            | Self::SkipUnit(..)
            | Self::Keep(_)
            | Self::Penalize(_)
            | Self::PenalizeRead(..)
            | Self::Refuse(_)
            | Self::DropOldEvents
            | Self::Compare
            | Self::Retry(_)
            | Self::Salt(_)
            | Self::SetOrigin(_)
            | Self::EndReaders
            | Self::Fire(_)
            | Self::Wake => 32,
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open(..) => f.write_str("open a session"),
            Self::Call(call) | Self::LimitedCall(call, _) => {
                let Call { session, sequence, method, .. } = call;
                write!(f, "call {session}.{sequence} {method}")
            }
            Self::Acknowledge { session, acked, .. } => {
                write!(f, "acknowledge replies below {session}.{acked}")
            }
            Self::Close(session) => write!(f, "close session {session}"),
            Self::Expire(session) => write!(f, "expire session {session}"),
            Self::Skip(step) => write!(f, "skip {step}"),
            Self::Checkpoint(_) => f.write_str("checkpoint"),
            Self::Cancel(call) => write!(f, "cancel call {}.{}", call.session, call.sequence),
            Self::FirstQuotas(_) => f.write_str("set the first quotas"),
            Self::Publish(object, _) => write!(f, "publish the changes of {object}"),
            Self::Disks(refusing) => write!(f, "refuse {} for the disks", refusing.name()),
            Self::Usage(checkpoint, _) => write!(f, "report the usage at {checkpoint}"),
            Self::Wake | Self::Fire(_) => f.write_str("fire timers"),
            Self::SkipUnit(attempt, _) => write!(f, "skip a unit of step {}", attempt.step),
            Self::Keep(attempt) => write!(f, "keep step {}", attempt.step),
            Self::Refuse(call) => write!(f, "refuse call {}.{}", call.session, call.sequence),
            Self::DropOldEvents => f.write_str("drop old events"),
            Self::Renew { .. } => f.write_str("renew the ready-made classes"),
            Self::Salt(_) => f.write_str("salt"),
            Self::SetOrigin(_) => f.write_str("set the origin of log time"),
            Self::EndReaders => f.write_str("end the readers of events"),
            Self::Compare => f.write_str("compare the copies"),
            Self::Retry(attempt) => write!(f, "retry step {}", attempt.step),
            Self::Penalize(_) | Self::PenalizeRead(..) => f.write_str("penalize a method"),
            Self::PauseForUpgrade(_) => f.write_str("pause for the upgrade"),
            Self::EndUpgrade(_, Ok(())) | Self::CommitSparing(..) => {
                f.write_str("commit the upgrade")
            }
            Self::EndUpgrade(_, Err(_)) => f.write_str("abort the upgrade"),
        }
    }
}

/// Displays the commands of an encoded entry, which may be invalid.
pub(crate) struct EntryText<'a>(pub(crate) &'a [u8]);

impl fmt::Display for EntryText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("no-op");
        }
        let Ok((_, mut rest)) = postcard::take_from_bytes::<Times>(self.0) else {
            return f.write_str("invalid");
        };
        let mut separator = "";
        while !rest.is_empty() {
            let Ok((command, left)) = postcard::take_from_bytes::<Command>(rest) else {
                return write!(f, "{separator}invalid");
            };
            write!(f, "{separator}{command}")?;
            rest = left;
            separator = ", ";
        }
        Ok(())
    }
}

/// About the size of a small call in an entry.
const CALL_BYTES_MIN: usize = 16;

/// For more commands of an entry, memory is taken only once they are decoded.
const RESERVED_COMMANDS_MAX: usize = 256;

/// The times at which the leader proposed an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Times {
    /// See [`Step::time_ms`](crate::object::Step::time_ms).
    pub(crate) time_ms: u64,
    /// See [`Step::clock_ms`](crate::object::Step::clock_ms).
    pub(crate) clock_ms: u64,
}

/// Encodes commands as entries. Returns each entry with its number of commands. An entry is full as
/// soon as it exceeds [`ENTRY_FULL_BYTES`]. The iterator is lazy.
pub(crate) fn pack<'a>(
    times: Times,
    mut commands: impl Iterator<Item = &'a Command>,
) -> impl Iterator<Item = (Vec<u8>, usize)> {
    std::iter::from_fn(move || {
        let mut packed = 0;
        let mut entry = postcard::to_vec(&times).expect("encoding into memory can't fail");
        while entry.len() <= ENTRY_FULL_BYTES
            && let Some(command) = commands.next()
        {
            entry = postcard::serialize_with_flavor(command, entry)
                .expect("encoding into memory can't fail");
            packed += 1;
        }
        (packed > 0).then_some((entry, packed))
    })
}

/// Splits commands that another replica is to propose into parts of about one entry each. All
/// commands together may be larger than a frame.
pub(crate) fn in_parts(commands: Vec<Command>) -> impl Iterator<Item = Vec<Command>> {
    let mut commands = commands.into_iter().peekable();
    std::iter::from_fn(move || {
        let mut part = Vec::new();
        let mut bytes = 0;
        while let Some(command) = commands.next_if(|_| bytes <= ENTRY_FULL_BYTES) {
            bytes += command.size();
            part.push(command);
        }
        (!part.is_empty()).then_some(part)
    })
}

/// Decodes an entry: its times, and its commands in order.
///
/// # Errors
/// If [`pack`] did not encode the entry. A replica that can't decode an entry which others can must
/// stop, or its state would differ.
pub(crate) fn unpack(entry: &[u8]) -> Result<(Times, Vec<Command>), PostcardError> {
    let (times, mut rest) = postcard::take_from_bytes(entry)?;
    // Commands are large, so growing the list would copy much.
    let mut commands = Vec::with_capacity(RESERVED_COMMANDS_MAX.min(entry.len() / CALL_BYTES_MIN));
    while !rest.is_empty() {
        let command;
        (command, rest) = postcard::take_from_bytes(rest)?;
        commands.push(command);
    }
    Ok((times, commands))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMES: Times = Times { time_ms: 7, clock_ms: 3 };

    #[test]
    fn commands_are_decoded_in_order_across_entries() {
        let commands: Vec<Command> =
            (0..100_000).map(|number| Command::Close(SessionId(number))).collect();
        let entries: Vec<_> = pack(TIMES, commands.iter()).collect();
        assert!(entries.len() > 1);
        let mut back = Vec::new();
        for (entry, _) in &entries {
            assert!(entry.len() <= ENTRY_FULL_BYTES + 16);
            let (times, commands) = unpack(entry).unwrap();
            assert_eq!(times, TIMES);
            back.extend(commands);
        }
        assert_eq!(back, commands);
    }
}
