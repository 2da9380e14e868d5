//! Consensus: replicates the log with the library `raft`.
//!
//! This is the only module that uses the library, which is a port of etcd's. It does no I/O and has
//! no clock. `Consensus` drives it:
//!
//! 1. Input comes from the replica: peer messages, ticks, proposals,
//!    reads, and the confirmation that data is persisted (`Consensus::persisted`).
//! 2. After each batch of input the replica calls `Consensus::next_output` until it returns `None`.
//! 3. The replica processes each `RaftOutput` completely before it requests the next one: it starts
//!    to persist the records, sends the messages, applies the committed entries, and runs the
//!    confirmed reads.
//!
//! The log itself is in memory (`memory`). A durable replica also persists it, and holds back the
//! messages that depend on data which is not persisted yet (`persistence`). `disk_log` describes how a
//! follower gets entries that are no longer in memory, `snapshot_offers` how a follower that lags
//! behind the log gets a snapshot, and `elections` when a replica campaigns.
//!
//! A witness stores the log and hosts no objects. Replicas with objects can't install a snapshot from
//! it. They need its log to catch up, so a witness keeps all entries that one of them lacks.
//!
//! # Known problems of the library
//!
//! - Appends and their answers must stay in order (raft-rs #555). The server keeps one stream in each
//!   direction, on which only [urgent](crate::peer::PeerMessage::is_urgent) messages overtake others.
//! - The context of a read must not be used twice (etcd #20418). `Consensus::read` numbers them,
//!   from a random start in each process.
//! - The library draws election timeouts from a random number generator of the thread. They are
//!   replaced by timeouts that follow from the seed of the replica, so that a simulation can be
//!   repeated.
//! - Its protobuf parser has a vulnerability (RUSTSEC-2024-0437). It never parses data from the
//!   network: messages travel as [`Envelope`]s.
//! - It panics on messages that no correct replica sends. `is_plausible` drops them.
//! - A leader stays one after it has applied its own removal. It then panics at the next commit, and
//!   confirms reads alone if one voter is left. `step_down_if_removed` prevents both.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `replication.txt`: how an entry is replicated and committed
//! - `election.txt`: the process of the leader dies
//! - `election_partition.txt`: the leader is cut off
//! - `join.txt`: a new replica gets a snapshot and the log

mod disk_log;
mod elections;
mod envelope;
mod large_probes;
mod logging;
mod memory;
mod persistence;
mod random;
mod snapshot_offers;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::limits::ENTRY_FULL_BYTES;
use concoord_protocol::version::Version;
use concoord_protocol::view::{Change, ReplicaId, View};
use raft_rs::eraftpb::{ConfState, Entry, Message, MessageType};
use raft_rs::{ProgressState, RawNode, SnapshotStatus, StateRole, Storage};

pub(crate) use self::elections::Candidacy;
use self::elections::{EarlyElection, TIMEOUTS_MAX};
pub use self::envelope::Envelope;
use self::envelope::{change_entry, change_of, conf_change, is_well_formed, record_of};
use self::large_probes::LargeProbes;
use self::logging::ToTracing;
use self::memory::MemoryLog;
use self::persistence::Persistence;
pub(crate) use self::persistence::{Recovery, Replayed};
pub(crate) use self::random::Random;
use self::snapshot_offers::members_of;
pub(crate) use self::snapshot_offers::{Audience, SnapshotPosition};
use crate::format::durable::{Persist, Record, RecordKind, Snapshot};

/// The log of a cluster starts after the entry with this index. It is not 0, so that every new
/// member needs a snapshot: no entry contains the first member.
pub(crate) const GENESIS: u64 = 1;

/// Maximum bytes of uncommitted entries of a leader. Beyond it the leader proposes nothing, and
/// calls wait. The leader stores each such entry in its log and in the buffer for each follower.
const UNCOMMITTED_BYTES_MAX: u64 = 16 << 20;

/// Maximum appends that are in flight to one follower.
const INFLIGHT_MAX: usize = 256;

/// Replicates the log of one replica.
pub(crate) struct Consensus {
    node: RawNode<MemoryLog>,
    timing: Timing,
    random: Random,
    ticks: u64,
    early_election: Option<EarlyElection>,
    /// The number of the last read.
    reads: u64,
    /// The last commit index that was sent to the followers, with an append or alone.
    sent_commit_index: u64,
    /// Only at the leader: clients of followers wait, so each commit index is sent at once.
    do_followers_wait: bool,
    /// Data that is not persisted yet; `None` in memory mode.
    persistence: Option<Persistence>,
    /// The last entry that was returned to be applied, alone or as part of a snapshot.
    applied_index: u64,
    /// The committed entries after that one, as far as the library has returned them.
    unapplied: VecDeque<Entry>,
    /// Bytes of those entries.
    unapplied_bytes: usize,
    pace: Pace,
    /// The state of the snapshot whose metadata the library has received.
    received_snapshot: Option<Snapshot>,
    /// Only at a witness: all replicas with objects have the log up to this index, as the leader
    /// reported.
    replicated_index: u64,
    is_witness: bool,
    candidacy: Candidacy,
    large_probes: LargeProbes,
}

/// How many committed entries one output has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    Batches,
    /// One, so that the replica can pause after any entry.
    SingleEntries,
    /// None. The replica still takes entries and votes, but starts no election.
    Paused,
}

/// Timeouts, in ticks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) election: usize,
    pub(crate) heartbeat: usize,
}

impl Timing {
    pub(crate) fn new(tick: Duration, election: Duration, heartbeat: Duration) -> Self {
        // The library requires that the election timeout is longer than a heartbeat.
        let heartbeat = to_ticks(heartbeat, tick).max(1);
        let election = to_ticks(election, tick).max(heartbeat + 1);
        Self { election, heartbeat }
    }
}

fn to_ticks(time: Duration, tick: Duration) -> usize {
    usize::try_from(time.as_nanos() / tick.as_nanos().max(1)).unwrap_or(usize::MAX)
}

/// A committed part of the log.
pub(crate) enum Committed {
    /// The content of an entry. It is empty for the first entry of a new leader.
    Entry { index: u64, term: u64, data: Bytes },
    /// A change of the members; `None` if the library refused it.
    Change { index: u64, term: u64, change: Option<Change> },
    /// The state after all entries so far.
    Snapshot(Snapshot),
}

impl Committed {
    fn of(mut entry: Entry) -> Self {
        match change_of(&entry) {
            Some(change) => {
                Self::Change { index: entry.index, term: entry.term, change: Some(change) }
            }
            None => Self::Entry { index: entry.index, term: entry.term, data: entry.take_data() },
        }
    }
}

impl Consensus {
    /// Creates the consensus of the first replica of a cluster. The log starts after the entry with
    /// the index and term `start`.
    pub(crate) fn bootstrap(
        id: ReplicaId,
        timing: Timing,
        seed: u64,
        durable: bool,
        start: (u64, u64),
    ) -> Self {
        let members = ConfState { voters: vec![id.0], ..ConfState::default() };
        let log = MemoryLog::after(start.0, start.1, members);
        let persistence = durable.then(Persistence::default);
        let mut this = Self::with_log(log, id, timing, seed, start.0, persistence);
        this.campaign();
        this
    }

    /// Creates the consensus of a replica that is not a member yet.
    pub(crate) fn join(id: ReplicaId, timing: Timing, seed: u64, durable: bool) -> Self {
        Self::with_log(
            MemoryLog::default(),
            id,
            timing,
            seed,
            0,
            durable.then(Persistence::default),
        )
    }

    /// Creates the consensus of a durable replica that was restarted. `view` is the view after all
    /// entries that the replica knew to be committed; they must be applied already.
    pub(crate) fn recover(
        recovery: Recovery,
        view: &View,
        id: ReplicaId,
        timing: Timing,
        seed: u64,
    ) -> Self {
        let applied = recovery.commit_index();
        let log = recovery.into_log(members_of(view));
        let mut this = Self::with_log(log, id, timing, seed, applied, Some(Persistence::default()));
        // No other replica can lead, so there is nothing to wait for.
        if view.voters().all(|voter| voter.id == id) {
            this.campaign();
        }
        this
    }

    fn with_log(
        log: MemoryLog,
        id: ReplicaId,
        timing: Timing,
        seed: u64,
        applied: u64,
        persistence: Option<Persistence>,
    ) -> Self {
        let config = raft_rs::Config {
            id: id.0,
            election_tick: timing.election,
            max_election_tick: TIMEOUTS_MAX * timing.election,
            heartbeat_tick: timing.heartbeat,
            applied,
            max_size_per_msg: 4 * ENTRY_FULL_BYTES as u64,
            max_inflight_msgs: INFLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            // A batch would combine all entries of a turn in one message, which may exceed the size
            // of a frame.
            batch_append: false,
            // See `broadcast_commit_index`.
            skip_bcast_commit: true,
            max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
            max_committed_size_per_ready: 4 * ENTRY_FULL_BYTES as u64,
            ..raft_rs::Config::default()
        };
        let logger = slog::Logger::root(ToTracing, slog::o!());
        let node =
            RawNode::new(&config, log, &logger).expect("the configuration is valid for any timing");
        let mut this = Self {
            node,
            timing,
            random: Random(seed),
            ticks: 0,
            early_election: None,
            // A durable replica keeps its id after a restart. If it repeated a number, the index for
            // a read of its last process could confirm a later read.
            reads: Random(!seed).next() >> 1,
            sent_commit_index: 0,
            do_followers_wait: false,
            persistence,
            applied_index: applied,
            unapplied: VecDeque::new(),
            unapplied_bytes: 0,
            pace: Pace::Batches,
            received_snapshot: None,
            replicated_index: 0,
            is_witness: false,
            candidacy: Candidacy::default(),
            large_probes: LargeProbes::default(),
        };
        this.reset_election_timeout();
        this
    }

    /// Makes this replica the only voter, with its log as it is. The caller must have proof that
    /// the only other voter is dead. With two voters each committed entry is on both, so this
    /// replica has all of them. An operator may force it without proof; then committed entries may
    /// be lost. `view` is the view with this replica alone.
    ///
    /// A durable replica first persists the returned data. Until [`Consensus::persisted`] confirms
    /// it, the consensus processes no input.
    pub(crate) fn go_solo(&mut self, view: &View) -> Option<Persist> {
        debug_assert!(!self.is_witness && !self.is_going_solo(), "the replica has checked this");
        let index = self.applied_index();
        // This replica votes for itself, and may have voted for another one in the present term.
        let term = self.node.raft.term + 1;
        let Some(persistence) = self.persistence.as_mut() else {
            self.start_solo(term);
            return None;
        };
        let payload = postcard::to_vec(view).expect("encoding into memory can't fail").into();
        let record = Record { kind: RecordKind::Alone, index, term, payload };
        Some(persistence.request_solo(record, view.clone()))
    }

    fn start_solo(&mut self, term: u64) {
        let id = self.id();
        let applied = self.applied_index();
        let mut log = std::mem::take(self.node.mut_store());
        log.offers.withdraw(Audience::Replicas);
        log.members = ConfState { voters: vec![id.0], ..ConfState::default() };
        log.hard_state.term = term;
        log.hard_state.vote = id.0;
        let persistence = self.persistence.take();
        let reads = self.reads;
        *self = Self::with_log(log, id, self.timing, self.random.next(), applied, persistence);
        // The numbers of reads must stay unique.
        self.reads = reads;
        self.campaign();
    }

    /// Whether this replica is about to continue alone, and waits for the disk.
    pub(crate) fn is_going_solo(&self) -> bool {
        self.persistence.as_ref().is_some_and(|persistence| persistence.solo.is_some())
    }

    /// All data up to that [`Persist::number`] is persisted. If the replica continues alone from now
    /// on, returns the view that was given to [`Consensus::go_solo`].
    pub(crate) fn persisted(&mut self, number: u64) -> Option<View> {
        let persistence = self.persistence.as_mut()?;
        let ready = persistence.persisted(number);
        let solo = persistence.solo.take_if(|solo| solo.write <= number);
        if let Some(solo) = &solo {
            persistence.reset();
            self.start_solo(solo.term);
        } else if let Some(ready) = ready {
            // The library counts its own entries towards a quorum only from now on.
            self.node.on_persist_ready(ready);
            self.advance_apply();
        }
        self.reset_election_timeout();
        solo.map(|solo| solo.view)
    }

    /// Persists the snapshot after which the log of a new cluster starts.
    pub(crate) fn persist_initial_snapshot(&mut self, snapshot: Snapshot) -> Option<Persist> {
        Some(self.persistence.as_mut()?.request_initial(snapshot))
    }

    /// Returns the greatest [`Persist::number`] that is not confirmed.
    pub(crate) fn latest_unpersisted(&self) -> Option<u64> {
        self.persistence.as_ref()?.latest()
    }

    /// Returns the smallest [`Persist::number`] that is not confirmed.
    pub(crate) fn oldest_unpersisted(&self) -> Option<u64> {
        self.persistence.as_ref()?.oldest()
    }

    pub(crate) fn tick(&mut self) {
        if self.is_going_solo() {
            return;
        }
        self.ticks += 1;
        // A tick may start an election, so a voter that must not campaign now gets none. Learners need
        // ticks: the leader may have promoted a learner that does not know it yet. Without ticks it
        // would follow a leader that has stepped down for ever, and refuse its vote to others.
        if self.may_campaign() || !self.node.raft.promotable() {
            self.node.tick();
        }
        // This may send an offer to a witness, so it must come before the offers are withdrawn.
        self.tick_disk_log();
        // Only a leader sends snapshots, to peers that lag behind its log.
        if !self.is_leader() || !self.has_peer_behind_log() {
            self.node.mut_store().offers.withdraw(Audience::Replicas);
            self.node.mut_store().offers.withdraw(Audience::Witnesses);
        }
        self.tick_early_election();
        self.reset_election_timeout();
    }

    /// Proposes an entry. Returns false if that is not possible now.
    pub(crate) fn propose(&mut self, data: Vec<u8>) -> bool {
        debug_assert!(!self.is_witness, "a witness proposes no entries");
        let proposed = self.node.propose(Vec::new(), data).is_ok();
        if proposed {
            self.sent_commit_index = self.commit_index();
        }
        proposed
    }

    /// Proposes a change of the members. Only the leader may do so, and only one change at a time.
    pub(crate) fn propose_change(&mut self, change: &Change) {
        debug_assert!(self.is_established_leader() && !self.is_changing(), "one change at a time");
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![change_entry(change)].into());
        // If the library drops the proposal, the leader proposes the change again.
        drop(self.node.raft.step(message));
    }

    /// Requests a read index for the reads that start now. [`RaftOutput::reads`] returns it
    /// with the number that this function returns. The answer may be lost.
    pub(crate) fn read(&mut self) -> u64 {
        self.reads += 1;
        // The context must be unique among all replicas: the leader matches answers to requests by
        // it alone. With the same number, a late answer to another replica would confirm our read.
        self.node.read_index([self.id().0, self.reads].map(u64::to_le_bytes).concat());
        self.reads
    }

    /// Forgets the requests for a read index that this leader has not answered. Their senders repeat them.
    pub(crate) fn drop_read_requests(&mut self) {
        let requests = &mut self.node.raft.read_only;
        requests.pending_read_index.clear();
        requests.read_index_queue.clear();
    }

    /// Whether a peer needs a snapshot or is receiving one.
    fn has_peer_behind_log(&self) -> bool {
        let me = self.node.raft.id;
        let start = self.node.store().start();
        self.node.raft.prs().iter().any(|(id, peer)| {
            *id != me && (peer.state == ProgressState::Snapshot || peer.next_idx <= start)
        })
    }

    /// Messages to that peer were lost.
    pub(crate) fn unreachable(&mut self, id: ReplicaId) {
        self.large_probes.forget(id.0);
        self.node.report_unreachable(id.0);
    }

    /// Transfers leadership to that voter.
    pub(crate) fn transfer(&mut self, to: ReplicaId) {
        self.node.transfer_leader(to.0);
    }

    pub(crate) fn id(&self) -> ReplicaId {
        ReplicaId(self.node.raft.id)
    }

    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        Some(self.node.raft.leader_id).filter(|id| *id != raft_rs::INVALID_ID).map(ReplicaId)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Whether this leader has committed an entry of its term. Only then does it know which earlier
    /// entries are committed, and may answer reads and change the members.
    pub(crate) fn is_established_leader(&self) -> bool {
        self.is_leader() && self.node.raft.commit_to_current_term()
    }

    pub(crate) fn term(&self) -> u64 {
        self.node.raft.term
    }

    pub(crate) fn commit_index(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    pub(crate) fn applied_index(&self) -> u64 {
        self.applied_index
    }

    pub(crate) const fn set_pace(&mut self, pace: Pace) {
        self.pace = pace;
    }

    /// Returns the bytes of the committed entries that wait because of the pace.
    pub(crate) const fn unapplied_bytes(&self) -> usize {
        self.unapplied_bytes
    }

    /// Returns the content of that entry, if it is still in memory.
    pub(crate) fn entry(&self, index: u64) -> Option<&[u8]> {
        self.node.store().entry(index).map(|entry| &*entry.data)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// Returns the number of proposed entries that are not known to be committed.
    pub(crate) fn uncommitted(&self) -> u64 {
        self.last_index() - self.commit_index()
    }

    /// Returns the size of those entries. Only the leader knows.
    pub(crate) fn uncommitted_bytes(&self) -> usize {
        self.node.raft.uncommitted_size()
    }

    /// Whether a change of the members is proposed and not applied yet. Only the leader knows.
    pub(crate) fn is_changing(&self) -> bool {
        self.node.raft.has_pending_conf()
    }

    /// Whether other members may have committed entries that this replica lacks. With two voters
    /// every commit needs both. But if the log contains a change that promotes a learner or removes
    /// this replica, members that have applied it may have committed entries without this replica.
    pub(crate) fn may_lack_committed_entries(&self) -> bool {
        let me = self.id();
        self.node.store().tail(self.applied_index()).filter_map(change_of).any(
            |change| match change {
                Change::Promote(_) => true,
                Change::Remove { id, .. } => id == me,
                Change::Add(_) | Change::Update(_) | Change::RaiseVersion(_) => false,
            },
        )
    }

    /// Returns the highest cluster version in the entries that are not applied yet, if any raises it.
    pub(crate) fn pending_version(&self) -> Option<Version> {
        let changes = self.node.store().tail(self.applied_index()).filter_map(change_of);
        changes
            .filter_map(|change| {
                if let Change::RaiseVersion(version) = change { Some(version) } else { None }
            })
            .max()
    }

    /// Deletes uncommitted changes of the members from the log, with all entries after them. A
    /// replica that continues alone can't commit them. Returns false if a change is committed and
    /// not applied yet.
    pub(crate) fn drop_uncommitted_changes(&mut self) -> bool {
        let unapplied = self.node.store().tail(self.applied_index());
        let changes = unapplied.filter(|entry| change_of(entry).is_some());
        let Some(first) = changes.map(|entry| entry.index).min() else { return true };
        if first <= self.commit_index() {
            return false;
        }
        self.node.mut_store().truncate(first - 1);
        true
    }

    /// Returns the last index up to which the log of that peer is known to match that of this
    /// leader.
    pub(crate) fn matched(&self, id: ReplicaId) -> u64 {
        self.node.raft.prs().get(id.0).map_or(0, |progress| progress.matched)
    }

    /// Makes this replica a witness.
    pub(crate) fn become_witness(&mut self) {
        self.is_witness = true;
        self.reset_election_timeout();
    }

    /// The leader reports that all replicas with objects have the log up to this index.
    pub(crate) fn set_replicated_index(&mut self, index: u64) {
        self.replicated_index = index;
    }

    /// Returns the index up to which this witness may delete its log on disk. If the log in memory
    /// has exceeded its limit, that may include entries which a replica still lacks.
    pub(crate) fn deletable_index(&self) -> u64 {
        self.replicated_index.min(self.applied_index()).max(self.start())
    }

    /// Returns the index that the log starts after.
    pub(crate) fn start(&self) -> u64 {
        self.node.store().start()
    }

    /// Returns the term of an applied entry that is still in the log, or of the last deleted one.
    ///
    /// This reads the log directly. The library would return 0 for an entry that it does not know,
    /// and it knows none while a snapshot is being installed.
    pub(crate) fn term_at(&self, index: u64) -> u64 {
        self.node.store().term(index).expect("the log contains all applied entries after its start")
    }
}

/// Passes the messages of peers to the library, except those that it must not get.
impl Consensus {
    /// Processes a message of a peer. `is_log_full`: the worker has too many calls to run, so the
    /// replica accepts no more entries. It still accepts a snapshot, which replaces these calls.
    pub(crate) fn receive(&mut self, mut envelope: Envelope, is_log_full: bool) {
        if self.is_going_solo() {
            return;
        }
        let asks_vote = envelope.is_vote_request();
        let state = envelope.take_snapshot();
        let Some(message) = envelope.unpack() else { return };
        // Requests for a read index contain an entry, too.
        let brings_log =
            message.get_msg_type() == MessageType::MsgAppend && !message.entries.is_empty();
        // Drop data for which there is no room, as if it were lost. The peer repeats it.
        if brings_log && is_log_full {
            return;
        }
        let is_disk_full = self.persistence.as_ref().is_some_and(Persistence::is_full);
        if is_disk_full && (brings_log || message.has_snapshot()) {
            return;
        }
        // The leader does not know yet that this replica can't take over.
        if self.pace == Pace::Paused && message.get_msg_type() == MessageType::MsgTimeoutNow {
            return;
        }
        if !self.is_plausible(&message) {
            tracing::warn!(from = message.from, "dropped an invalid message");
            return;
        }
        if message.get_msg_type() == MessageType::MsgAppendResponse {
            self.large_probes.forget(message.from);
        }
        // A replica votes even if it does not know yet that it was promoted: the others may need
        // its vote. Only a replica without any log can't judge candidates.
        if !asks_vote || self.last_index() > 0 {
            // Errors only report an outdated message or a sender that is not a member.
            drop(self.node.step(message));
        }
        // The library has the metadata of the snapshot now. Keep the state that belongs to it.
        if let Some(state) = state
            && let Some(accepted) = self.node.raft.raft_log.unstable_snapshot()
            && accepted.get_metadata().index == state.index
        {
            self.received_snapshot = Some(state);
        }
        self.reset_election_timeout();
    }

    /// Whether a correct replica can have sent this message. The library panics on some that are
    /// impossible.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the library relies on nothing in the others"
    )]
    fn is_plausible(&self, message: &Message) -> bool {
        let log = &self.node.raft.raft_log;
        let role = self.node.raft.state;
        match message.get_msg_type() {
            _ if !is_well_formed(message) => false,
            // The sender no longer leads. The library answers with the new term and ignores the
            // entries.
            MessageType::MsgAppend if (1..self.term()).contains(&message.term) => true,
            MessageType::MsgAppend => {
                let committed_term = log.term(log.committed).unwrap_or(0);
                if message.index >= log.committed && message.log_term < committed_term {
                    return false;
                }
                // Entries are consecutive, and agree with the committed ones.
                (1..).zip(message.entries.iter()).all(|(at, entry)| {
                    message.index.checked_add(at) == Some(entry.index) && self.may_append(entry)
                })
            }
            MessageType::MsgAppendResponse => {
                !self.is_leader() || message.index <= log.last_index() || message.reject
            }
            // A candidate asks for votes only after it has persisted its log.
            MessageType::MsgRequestVoteResponse if role == StateRole::Candidate => {
                self.node.raft.promotable() && log.persisted == log.last_index()
            }
            MessageType::MsgRequestPreVoteResponse if role == StateRole::PreCandidate => {
                self.may_campaign()
            }
            MessageType::MsgTimeoutNow => !self.is_leader() && self.may_campaign(),
            MessageType::MsgHeartbeat => message.commit <= log.last_index(),
            _ => true,
        }
    }

    /// Whether the log accepts that entry: it replaces no committed one.
    fn may_append(&self, entry: &Entry) -> bool {
        let log = &self.node.raft.raft_log;
        entry.index > log.committed
            || log.term(entry.index).is_ok_and(|term| term == entry.term)
            // The committed entry is deleted, so nothing can be compared.
            || entry.index < log.first_index()
    }
}

/// The output of the library, in the order in which it must be processed.
#[derive(Default)]
pub(crate) struct RaftOutput {
    /// Data to persist. [`Consensus::persisted`] confirms it.
    pub(crate) persist: Option<Persist>,
    pub(crate) messages: Vec<Envelope>,
    pub(crate) committed: Vec<Committed>,
    pub(crate) reads: Vec<ConfirmedRead>,
}

/// The answer to a request for a read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConfirmedRead {
    /// The number that [`Consensus::read`] has returned.
    pub(crate) request: u64,
    pub(crate) index: u64,
}

/// The output of the library: data to persist, messages, committed entries and confirmed reads.
impl Consensus {
    /// Sends the commit index to the followers, unless an append has carried it already.
    ///
    /// By default the library sends each follower an empty append after each commit, which it
    /// answers. That would be half of all messages between replicas, although the next entry
    /// carries the commit index as well. So `skip_bcast_commit` is set, and the replica calls this
    /// function at each tick, after a change of the members, and if clients of a follower wait.
    pub(crate) fn broadcast_commit_index(&mut self) {
        let committed = self.commit_index();
        if self.is_leader() && self.sent_commit_index < committed {
            self.sent_commit_index = committed;
            self.node.raft.bcast_append();
        }
    }

    /// Clients of followers wait, so the followers must learn the commit index at once.
    pub(crate) const fn followers_wait(&mut self) {
        self.do_followers_wait = true;
    }

    /// Returns the next output, or `None` if there is none. The caller must process it completely
    /// before the next call.
    pub(crate) fn next_output(&mut self) -> Option<RaftOutput> {
        let output = self.take_output();
        if output.is_some() || !self.do_followers_wait {
            return output;
        }
        // Nothing else is left to process, so one message brings a follower all commits so far.
        self.do_followers_wait = self.commit_index() < self.last_index();
        self.broadcast_commit_index();
        self.take_output()
    }

    fn take_output(&mut self) -> Option<RaftOutput> {
        let released = self.persistence.as_mut().map(Persistence::release).unwrap_or_default();
        let can_apply = self.pace != Pace::Paused && !self.unapplied.is_empty();
        if self.is_going_solo() || released.is_empty() && !self.node.has_ready() && !can_apply {
            return None;
        }
        let mut output = RaftOutput { messages: released, ..RaftOutput::default() };
        if self.node.has_ready() {
            self.take_ready(&mut output);
        }
        self.take_unapplied(&mut output);
        Some(output)
    }

    fn take_ready(&mut self, output: &mut RaftOutput) {
        // Compact the log before the next committed entries are returned. The replica may take a
        // snapshot at each of these, and needs their terms for it. So they stay in the log until
        // they are applied.
        let applied = self.node.raft.raft_log.applied;
        let needed =
            if self.is_witness { Some(self.replicated_index) } else { self.needed_after() };
        self.node.mut_store().trim(applied, needed);
        let mut ready = self.node.ready();
        // Collect the confirmed reads. Their context contains our number after the id of this
        // replica.
        output.reads.extend(ready.take_read_states().into_iter().filter_map(|read| {
            let number = read.request_ctx.get(8..)?;
            let request = u64::from_le_bytes(number.try_into().ok()?);
            Some(ConfirmedRead { request, index: read.index })
        }));
        // Collect the messages. A snapshot may have been withdrawn since the library created its
        // message.
        let mut messages = ready.take_messages();
        messages.append(&mut ready.take_persisted_messages());
        messages.retain(|message| self.admit_probe(message));
        let mut gone = Vec::new();
        let messages = messages
            .into_iter()
            .filter_map(|message| self.pack(message).map_err(|to| gone.push(to)).ok())
            .collect();
        // A snapshot replaces the log.
        if !ready.snapshot().is_empty() {
            self.node.mut_store().restore(ready.snapshot());
            let state = self.received_snapshot.take().expect("the state came with the message");
            self.applied_index = state.index;
            self.unapplied.clear();
            self.unapplied_bytes = 0;
            output.committed.push(Committed::Snapshot(state));
        }
        // Append new entries to the log, and overwrite uncommitted ones that conflict with them.
        let committed = ready.take_committed_entries();
        self.node.mut_store().append(ready.entries());
        if let Some(hard_state) = ready.hs() {
            self.node.mut_store().hard_state = hard_state.clone();
        }
        // Persist everything. Messages that depend on it are held back; the others are sent now.
        let number = ready.number();
        let is_persisted = if let Some(persistence) = self.persistence.as_mut() {
            let (snapshot, records) = data_to_persist(&ready, output.committed.first());
            let changes = committed.iter().any(|entry| change_of(entry).is_some());
            let hard_state = self.node.raft.hard_state();
            output.persist = persistence.request(number, snapshot, records, (&hard_state, changes));
            persistence.send(messages);
            output.messages.append(&mut persistence.release());
            persistence.oldest().is_none()
        } else {
            output.messages.extend(messages);
            true
        };
        // The library may continue while the data is being persisted.
        self.node.advance_append_async(ready);
        if is_persisted {
            self.node.on_persist_ready(number);
        }
        // The library requests another snapshot for these peers.
        for to in gone {
            self.node.report_snapshot(to, SnapshotStatus::Failure);
        }
        self.unapplied_bytes += committed.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.unapplied.extend(committed);
    }

    /// Returns the committed entries that the pace allows. Changes of the members take effect now.
    fn take_unapplied(&mut self, output: &mut RaftOutput) {
        let count = match self.pace {
            Pace::Batches => self.unapplied.len(),
            Pace::SingleEntries => 1,
            Pace::Paused => 0,
        };
        for _ in 0..count {
            let Some(entry) = self.unapplied.pop_front() else { break };
            self.unapplied_bytes -= entry.data.len();
            self.applied_index = entry.index;
            output.committed.push(self.take_committed(entry));
        }
        assert!(self.applied_index <= self.commit_index(), "only committed entries are applied");
        self.step_down_if_removed();
        self.advance_apply();
        self.reset_election_timeout();
    }

    /// A new leader may find its own removal in its log, and commit it.
    fn step_down_if_removed(&mut self) {
        if self.is_leader() && !self.node.raft.promotable() {
            // Until the others know of the commit, they may need the vote of this replica.
            self.broadcast_commit_index();
            self.node.raft.become_follower(self.term(), raft_rs::INVALID_ID);
        }
    }

    /// Reports applied entries to the library. It accepts only entries that are persisted.
    fn advance_apply(&mut self) {
        let to = self.applied_index.min(self.node.raft.raft_log.persisted);
        if to > self.node.raft.raft_log.applied {
            self.node.advance_apply_to(to);
        }
    }

    /// Encodes a message and adds the state to a snapshot. Returns the receiver as the error if
    /// that snapshot is no longer offered.
    fn pack(&mut self, mut message: Message) -> Result<Envelope, u64> {
        self.large_probes.empty_if_repeated(&mut message);
        let to = message.to;
        let snapshot_index = message.get_snapshot().get_metadata().index;
        let mut envelope = Envelope::pack(message);
        if envelope.has_snapshot() {
            let offer = self.node.store().offers.state(to, snapshot_index).ok_or(to)?;
            envelope.put_snapshot(offer.state.clone(), offer.content.clone());
        }
        Ok(envelope)
    }

    /// Returns the index after which this leader must keep the log, so that the peer that lags most
    /// can continue from it. A peer that gets a snapshot needs the log after the snapshot. Peers
    /// that need earlier entries than those in memory are ignored.
    fn needed_after(&self) -> Option<u64> {
        if !self.is_leader() {
            return None;
        }
        let me = self.node.raft.id;
        let start = self.node.store().memory_start();
        let peers = self.node.raft.prs().iter().filter(|(id, _)| **id != me);
        peers
            .map(|(_, peer)| match peer.state {
                ProgressState::Snapshot => peer.pending_snapshot,
                // The leader has not found yet where the logs match, and tries this index next.
                ProgressState::Probe => peer.matched.max(peer.next_idx - 1),
                ProgressState::Replicate => peer.matched,
            })
            .filter(|has| *has >= start)
            .min()
    }

    fn take_committed(&mut self, entry: Entry) -> Committed {
        let index = entry.index;
        let Some(change) = change_of(&entry) else { return Committed::of(entry) };
        let change = match self.node.apply_conf_change(&conf_change(&entry)) {
            Ok(members) => {
                self.node.mut_store().members = members;
                Some(change)
            }
            Err(error) => {
                tracing::error!(%error, ?change, "the consensus library refused a change of the members");
                None
            }
        };
        Committed::Change { index, term: entry.term, change }
    }
}

/// Returns the snapshot and the records to persist.
fn data_to_persist(
    ready: &raft_rs::Ready,
    restored: Option<&Committed>,
) -> (Option<Snapshot>, Vec<Record>) {
    let mut records = Vec::with_capacity(ready.entries().len() + 2);
    let mut snapshot = None;
    if let Some(Committed::Snapshot(restored)) = restored {
        // Recovery drops all entries before this record, so the new ones must follow it.
        records.push(Record {
            kind: RecordKind::Restored,
            index: restored.index,
            term: restored.term,
            payload: Bytes::new(),
        });
        snapshot = Some(restored.clone());
    }
    records.extend(ready.entries().iter().map(record_of));
    (snapshot, records)
}

#[cfg(test)]
mod tests;
