//! Converts the messages and entries of the library to our own encoding, and back.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use concoord_protocol::version::Version;
use concoord_protocol::view::{Change, ReplicaId};
use protobuf::Message as _;
use raft_rs::eraftpb::{
    ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType, Message, MessageType,
};
use serde::{Deserialize, Serialize};

use crate::error::ReplayError;
use crate::format::durable::{Content, Record, RecordKind, Snapshot};
use crate::format::entry::EntryText;

/// A message of the consensus library in our own encoding. So its protobuf parser never processes
/// data from the network.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    kind: u8,
    to: u64,
    from: u64,
    term: u64,
    log_term: u64,
    index: u64,
    entries: Vec<WireEntry>,
    commit: u64,
    commit_term: u64,
    snapshot: Option<Box<WireSnapshot>>,
    request_snapshot: u64,
    reject: bool,
    reject_hint: u64,
    context: Bytes,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct WireEntry {
    term: u64,
    index: u64,
    payload: Payload,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Payload {
    Normal(Bytes),
    Change(Change),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct WireSnapshot {
    index: u64,
    term: u64,
    voters: Vec<u64>,
    learners: Vec<u64>,
    state: Bytes,
    /// Version 1 has this field. It is empty in each message that is encoded.
    unused: Option<Bytes>,
    #[serde(skip)]
    content: Content,
}

/// The types of message that are sent between replicas. The position is the number on the wire.
pub(super) const KINDS: [MessageType; 13] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// Maximum term or index in a message. No cluster reaches it, and adding to it does not overflow.
const NUMBER_MAX: u64 = u64::MAX / 2;

impl Envelope {
    /// Returns the receiver.
    #[must_use]
    pub const fn to(&self) -> ReplicaId {
        ReplicaId(self.to)
    }

    /// Returns the sender.
    #[must_use]
    pub const fn from(&self) -> ReplicaId {
        ReplicaId(self.from)
    }

    /// Whether this is a request for a vote or a pre-vote.
    pub(super) fn is_vote_request(&self) -> bool {
        matches!(
            KINDS.get(usize::from(self.kind)),
            Some(MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
        )
    }

    /// Whether this is a heartbeat, concerns a vote, or concerns a read index. The library relies only on
    /// the order among the other messages.
    pub(crate) fn is_urgent(&self) -> bool {
        matches!(
            KINDS.get(usize::from(self.kind)),
            Some(
                MessageType::MsgHeartbeat
                    | MessageType::MsgHeartbeatResponse
                    | MessageType::MsgRequestPreVote
                    | MessageType::MsgRequestPreVoteResponse
                    | MessageType::MsgRequestVote
                    | MessageType::MsgRequestVoteResponse
                    | MessageType::MsgReadIndex
                    | MessageType::MsgReadIndexResp
            )
        )
    }

    /// Whether this requests a read index.
    pub(crate) fn asks_to_read(&self) -> bool {
        KINDS.get(usize::from(self.kind)) == Some(&MessageType::MsgReadIndex)
    }

    /// Whether this contains a snapshot.
    #[must_use]
    pub const fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Returns the [version](Snapshot::version) of the snapshot, if there is one.
    pub(crate) fn snapshot_version(&self) -> Option<Version> {
        self.snapshot.as_ref()?.state.first().copied().map(Version)
    }

    /// Whether this reports or needs data that the sender must persist first: its term, its vote,
    /// or new entries.
    pub(super) fn needs_persistence(&self) -> bool {
        matches!(
            KINDS.get(usize::from(self.kind)),
            Some(
                MessageType::MsgAppendResponse
                    | MessageType::MsgRequestVote
                    | MessageType::MsgRequestVoteResponse
            )
        )
    }

    /// Removes the state from a snapshot, to send it on a connection of its own. Returns `None` for
    /// all other messages. [`Envelope::put_snapshot`] adds it again at the receiver.
    pub fn take_snapshot(&mut self) -> Option<Snapshot> {
        self.snapshot.as_mut().map(|snapshot| Snapshot {
            index: snapshot.index,
            term: snapshot.term,
            state: std::mem::take(&mut snapshot.state),
            content: std::mem::take(&mut snapshot.content),
        })
    }

    /// Adds the state to a snapshot.
    pub fn put_snapshot(&mut self, state: Bytes, content: Content) {
        if let Some(snapshot) = self.snapshot.as_mut() {
            snapshot.state = state;
            snapshot.content = content;
        }
    }

    pub(super) fn pack(mut message: Message) -> Self {
        let message_type = message.get_msg_type();
        let kind = KINDS
            .iter()
            .position(|known| *known == message_type)
            .and_then(|position| u8::try_from(position).ok());
        let snapshot =
            message.has_snapshot().then(|| Box::new(WireSnapshot::pack(message.take_snapshot())));
        Self {
            kind: kind.expect("the library sends peers only these types"),
            to: message.to,
            from: message.from,
            term: message.term,
            log_term: message.log_term,
            index: message.index,
            entries: message.take_entries().into_iter().map(WireEntry::pack).collect(),
            commit: message.commit,
            commit_term: message.commit_term,
            snapshot,
            request_snapshot: message.request_snapshot,
            reject: message.reject,
            reject_hint: message.reject_hint,
            context: message.take_context(),
        }
    }

    /// Returns the message of the library; `None` for an unknown type.
    pub(super) fn unpack(self) -> Option<Message> {
        let mut message = Message::default();
        message.set_msg_type(*KINDS.get(usize::from(self.kind))?);
        message.to = self.to;
        message.from = self.from;
        message.term = self.term;
        message.log_term = self.log_term;
        message.index = self.index;
        message.set_entries(self.entries.into_iter().map(WireEntry::unpack).collect());
        message.commit = self.commit;
        message.commit_term = self.commit_term;
        if let Some(snapshot) = self.snapshot {
            message.set_snapshot(snapshot.unpack());
        }
        message.request_snapshot = self.request_snapshot;
        message.reject = self.reject;
        message.reject_hint = self.reject_hint;
        message.context = self.context;
        Some(message)
    }
}

/// Describes the message with the words of Raft, without its sender and receiver. `index@term`
/// names an entry.
impl fmt::Display for Envelope {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "most messages contain nothing but their type and term"
    )]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { term, log_term, index, commit, .. } = self;
        let Some(kind) = KINDS.get(usize::from(self.kind)) else {
            return f.write_str("unknown message");
        };
        f.write_str(format!("{kind:?}").trim_start_matches("Msg"))?;
        // The library sets no term in requests that a follower passes on.
        if *term > 0 {
            write!(f, " term={term}")?;
        }
        match kind {
            MessageType::MsgAppend => {
                write!(f, " prev={index}@{log_term} commit={commit}")?;
                self.entries.iter().try_for_each(|entry| write!(f, " [{entry}]"))
            }
            MessageType::MsgAppendResponse if self.reject => {
                write!(f, " rejected prev={index}, last={}", self.reject_hint)
            }
            MessageType::MsgAppendResponse => write!(f, " accepted up to {index}"),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                write!(f, " last={index}@{log_term}")
            }
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                f.write_str(if self.reject { " refused" } else { " granted" })
            }
            MessageType::MsgSnapshot => {
                let snapshot = self.snapshot.as_ref();
                write!(f, " index={}", snapshot.map_or(0, |snapshot| snapshot.index))
            }
            // A heartbeat with a context confirms the leader for a read index.
            MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse
                if !self.context.is_empty() =>
            {
                f.write_str(" for a read index")
            }
            MessageType::MsgReadIndexResp => write!(f, " index={index}"),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for WireEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.payload {
            Payload::Normal(data) => write!(f, "{} {}", self.index, EntryText(data)),
            Payload::Change(change) => write!(f, "{} {change}", self.index),
        }
    }
}

impl WireEntry {
    fn pack(mut entry: Entry) -> Self {
        let payload = match change_of(&entry) {
            Some(change) => Payload::Change(change),
            None => Payload::Normal(entry.take_data()),
        };
        Self { term: entry.term, index: entry.index, payload }
    }

    fn unpack(self) -> Entry {
        let mut entry = match self.payload {
            Payload::Normal(data) => Entry { data, ..Entry::default() },
            Payload::Change(change) => change_entry(&change),
        };
        entry.term = self.term;
        entry.index = self.index;
        entry
    }
}

impl WireSnapshot {
    /// Converts the metadata. The library has no state.
    fn pack(snapshot: raft_rs::eraftpb::Snapshot) -> Self {
        let metadata = snapshot.get_metadata();
        let members = metadata.get_conf_state();
        Self {
            index: metadata.index,
            term: metadata.term,
            voters: members.get_voters().to_vec(),
            learners: members.get_learners().to_vec(),
            state: Bytes::new(),
            unused: None,
            content: Content::Nothing,
        }
    }

    fn unpack(self) -> raft_rs::eraftpb::Snapshot {
        let mut snapshot = raft_rs::eraftpb::Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = self.index;
        metadata.term = self.term;
        metadata.mut_conf_state().voters = self.voters;
        metadata.mut_conf_state().learners = self.learners;
        snapshot
    }
}

/// Whether the message is valid by itself, whatever the state of its receiver.
///
/// The library gives 0 special meanings: as an id it is no replica, as the term of a message it
/// skips all checks of the term, and as the term of an entry it matches every missing entry.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other types have no rules of their own")]
pub(super) fn is_well_formed(message: &Message) -> bool {
    let kind = message.get_msg_type();
    let snapshot = message.get_snapshot().get_metadata();
    let numbers = [message.term, message.index, message.reject_hint, snapshot.index];
    if numbers.iter().any(|number| *number > NUMBER_MAX)
        || [0, message.to].contains(&message.from)
        || (message.term == 0) != (kind == MessageType::MsgReadIndex)
        || message.has_snapshot() != (kind == MessageType::MsgSnapshot)
        || message.request_snapshot != 0
    {
        return false;
    }
    match kind {
        MessageType::MsgAppend => {
            let terms = message.entries.iter().map(|entry| entry.term);
            [1, message.log_term].into_iter().chain(terms).chain([message.term]).is_sorted()
        }
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => message.entries.len() == 1,
        MessageType::MsgSnapshot => {
            let members = snapshot.get_conf_state();
            let mut ids = BTreeSet::new();
            snapshot.index > 0
                && (1..=message.term).contains(&snapshot.term)
                && !members.voters.is_empty()
                && members
                    .voters
                    .iter()
                    .chain(&members.learners)
                    .all(|id| *id > 0 && ids.insert(id))
        }
        // Only the leader itself starts a transfer.
        MessageType::MsgTransferLeader => false,
        _ => true,
    }
}

/// Creates the entry for a change of the members. `data` contains it for the library, `context` for
/// us.
pub(super) fn change_entry(change: &Change) -> Entry {
    let (kind, id) = match change {
        Change::Add(member) => (ConfChangeType::AddLearnerNode, member.id),
        Change::Promote(id) => (ConfChangeType::AddNode, *id),
        Change::Remove { id, .. } => (ConfChangeType::RemoveNode, *id),
        // The library ignores a change of this id, but still allows only one change at a time.
        Change::Update(_) | Change::RaiseVersion(_) => {
            (ConfChangeType::AddNode, ReplicaId(raft_rs::INVALID_ID))
        }
    };
    let mut single = ConfChangeSingle::default();
    single.set_change_type(kind);
    single.node_id = id.0;
    let mut conf = ConfChangeV2::default();
    conf.set_changes(vec![single].into());
    let mut entry = Entry::default();
    entry.set_entry_type(EntryType::EntryConfChangeV2);
    entry.data = conf.write_to_bytes().expect("encoding into memory can't fail").into();
    entry.context = postcard::to_vec(change).expect("encoding into memory can't fail").into();
    entry
}

/// Returns the change of the members in an entry; `None` for any other entry.
pub(super) fn change_of(entry: &Entry) -> Option<Change> {
    if entry.get_entry_type() != EntryType::EntryConfChangeV2 {
        return None;
    }
    Some(
        postcard::from_bytes(&entry.context)
            .expect("all replicas create these entries with change_entry"),
    )
}

/// Returns the record that persists an entry.
pub(super) fn record_of(entry: &Entry) -> Record {
    let (kind, payload) = if entry.get_entry_type() == EntryType::EntryConfChangeV2 {
        (RecordKind::Change, entry.context.clone())
    } else {
        (RecordKind::Entry, entry.data.clone())
    };
    Record { kind, index: entry.index, term: entry.term, payload }
}

/// Returns the entry that a record contains.
///
/// # Errors
/// If the record can't be decoded.
pub(super) fn entry_of(record: Record) -> Result<Entry, ReplayError> {
    let mut entry = if record.kind == RecordKind::Change {
        let change = postcard::from_bytes(&record.payload)
            .map_err(|error| ReplayError::InvalidChange(record.index, error))?;
        change_entry(&change)
    } else {
        Entry { data: record.payload, ..Entry::default() }
    };
    entry.index = record.index;
    entry.term = record.term;
    Ok(entry)
}

/// Returns the change of the members in an entry for the library.
pub(super) fn conf_change(entry: &Entry) -> ConfChangeV2 {
    ConfChangeV2::parse_from_bytes(&entry.data)
        .expect("all replicas create these entries with change_entry")
}
