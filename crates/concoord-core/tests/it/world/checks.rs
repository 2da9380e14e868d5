//! Invariants that are checked after every step, and counts of what happened.

use std::collections::{BTreeMap, BTreeSet};

use concoord_core::format::durable::{Record, RecordKind};
use concoord_core::replica::{Action, Replica, WorkerAction};
use concoord_protocol::call::Outcome;
use concoord_protocol::message::Answer;
use concoord_protocol::view::{ClusterId, RemovalReason, ReplicaId, Role, View};
use concoord_store::Summaries;

use super::World;

/// Entries between two comparisons of digests. Computing a digest takes time proportional to the
/// size of the object.
const DIGEST_EVERY: u64 = 5;

/// The event after which a cluster may stay without a leader.
pub(crate) const QUORUM_LOST_BY_REMOVAL: &str = "quorum lost by a removal";

/// The event that excuses a change of the leader that no fault of the scenario has caused.
pub(crate) const HANDOVER_FOR_PAUSES: &str = "leadership transferred for random pauses";

/// How often each kind of event happened.
pub(crate) type Counts = BTreeMap<&'static str, u64>;

#[derive(Default)]
pub(super) struct Checks {
    counts: Counts,
    established: BTreeSet<ClusterId>,
    /// The recovery epoch and the number of the latest view that any node has applied.
    latest_views: BTreeMap<ClusterId, (u64, u64)>,
    leaders: BTreeMap<(ClusterId, u64), ReplicaId>,
    last_leader: Option<ReplicaId>,
    digests: BTreeMap<(ClusterId, u64), (u64, usize)>,
    /// The digest of the store at each checkpoint, and the node that had it first.
    stores: BTreeMap<(ClusterId, (u64, u64)), (u64, usize)>,
    nodes: BTreeMap<(usize, u64), LastSeen>,
}

/// What the last check saw of one incarnation of a node.
#[derive(Default)]
struct LastSeen {
    led: Option<u64>,
    term: u64,
    applied: u64,
    /// The current view and the previous one.
    views: (Option<View>, Option<View>),
}

impl Checks {
    /// Whether an incarnation of a node has last reported a lower recovery epoch than that view has.
    pub(super) fn has_earlier_epoch(&self, process: (usize, u64), view: &View) -> bool {
        let last = self.nodes.get(&process).and_then(|seen| seen.views.0.as_ref());
        last.is_some_and(|last| last.recovery_epoch < view.recovery_epoch)
    }

    /// Notes that a node has applied that view. Returns whether it is the first node to do so.
    fn advance_latest_view(&mut self, view: &View) -> bool {
        let latest = self.latest_views.entry(view.cluster).or_default();
        let is_new = *latest < (view.recovery_epoch, view.number);
        if is_new {
            *latest = (view.recovery_epoch, view.number);
        }
        is_new
    }
}

impl World {
    /// Lets a replica that continues alone use the terms and indexes of empty entries that it has missed.
    pub(crate) fn forget_empty_entries(&mut self, survivor: usize) {
        let after = self.nodes[survivor].replica.as_ref().unwrap().applied();
        self.checks.leaders.clear();
        self.checks.digests.retain(|(_, index), _| *index <= after);
    }

    /// Counts an event.
    pub(crate) fn record(&mut self, what: &'static str) {
        *self.checks.counts.entry(what).or_default() += 1;
        if self.has_parked() {
            match what {
                "failover" => self.record("failover with a parked call"),
                "snapshot received" => self.record("snapshot received with a parked call"),
                _ => {}
            }
        }
    }

    pub(crate) fn counts(&self) -> &Counts {
        &self.checks.counts
    }

    /// How many clusters were ever established.
    pub(crate) fn clusters(&self) -> usize {
        self.checks.established.len()
    }

    /// Checks and counts an action that a replica requests.
    pub(super) fn check_action(&mut self, node: usize, action: &Action) {
        self.check_old_version(node, action);
        match action {
            Action::Answer(_, Answer::Reply { outcome: Outcome::Returned(_), .. }) => {
                self.check_persisted(node);
            }
            Action::Answer(_, Answer::Expired(_)) => self.record("session expired"),
            Action::Restart(_, text) if text.starts_with("another") => {
                self.record("provisional cluster abandoned");
            }
            Action::Restart(..) => self.record("rejoined with a new id"),
            Action::Stop(Ok(_)) => self.record("left"),
            Action::Note(_, text)
                if text.starts_with("the store has other") || text.starts_with("the stores of") =>
            {
                self.record("different store found");
                assert!(self.may_stores_differ(), "node {node} logs: {text}");
            }
            Action::Note(_, text) if text.contains("continues alone") => {
                self.record("continued alone");
            }
            Action::Note(_, text) if text.contains("transferring leadership to") => {
                self.record("leadership transferred");
                if text.starts_with("the disk") {
                    self.record("leadership transferred for a slow disk");
                }
            }
            Action::Note(tracing::Level::ERROR, text) if text.contains("objects diverged from") => {
                self.record("divergence found");
                assert!(self.has_diverged, "no object has diverged, but node {node} logs: {text}");
            }
            Action::Note(_, text) if text.starts_with("the ready-made classes") => {
                self.record("renewal failed");
            }
            Action::Note(_, text) if text.starts_with("upgrade") => self.record(match text {
                _ if text.starts_with("upgraded") => "upgrade committed",
                _ if text.contains("failed on") => "upgrade aborted after a failure",
                _ if text.contains("in time") => "upgrade timed out",
                _ => "upgrade aborted for another reason",
            }),
            Action::Note(_, text) if text.contains(" moved to ") => self.record("moved"),
            Action::Note(_, text) if text.starts_with("raised") => self.record("version raised"),
            Action::Note(_, text) => self.check_note_about_copies(node, text),
            Action::Stop(Err(error)) if error.to_string().contains("protocol version") => {
                self.record("old release stopped");
            }
            Action::History(batch) if !self.expects_split_brain && !self.may_stores_differ() => {
                if let Some(cluster) = self.cluster_of(node) {
                    self.check_batch(node, cluster, batch);
                }
            }
            Action::View(view) => {
                self.nodes[node].versions.check(view.version).unwrap();
                let is_new = !view.is_provisional() && self.checks.established.insert(view.cluster);
                self.note_view(node, view, is_new);
                self.count_view_changes(node, view);
            }
            _ => {}
        }
    }

    /// Checks that a replica does not serve, read or propose below the versions of its release.
    fn check_old_version(&self, node: usize, action: &Action) {
        let slot = &self.nodes[node];
        let Some(replica) = &slot.replica else { return };
        if replica.version() >= slot.versions.min {
            return;
        }
        let is_proposal = |record: &Record| {
            record.kind == RecordKind::Entry
                && record.term == replica.term()
                && !record.payload.is_empty()
        };
        let is_live = match action {
            Action::Serving | Action::Worker(WorkerAction::Read { .. }) => true,
            Action::Persist(persist) => replica.leads() && persist.records.iter().any(is_proposal),
            _ => false,
        };
        assert!(!is_live, "node {node} is live at version {}", replica.version());
    }

    fn check_note_about_copies(&mut self, node: usize, text: &str) {
        if text.contains("a silent replica may have answered") {
            self.record("skip during a silence");
        } else if text.starts_with("difference at") {
            self.record(match text {
                _ if text.contains("repeated it") => "repeated answer differs",
                _ if text.contains("have skipped it") => "skipped call had run",
                _ => "contents differ",
            });
            assert!(self.may_stores_differ(), "no copy differs, but node {node} logs: {text}");
        } else if text.starts_with("this replica has taken the leader") {
            self.record(match text {
                _ if text.contains("can't be saved") => "copy repaired in part",
                _ if text.contains("was different") => "different copy repaired",
                _ if text.contains("far behind") => "lagging worker replaced",
                _ => "stuck worker replaced",
            });
        } else if text.contains("no other voter has a better copy") {
            self.record("diverged leader kept");
        }
    }

    fn cluster_of(&self, node: usize) -> Option<ClusterId> {
        let slot = &self.nodes[node];
        let seen = self.checks.nodes.get(&(node, slot.incarnation));
        // The first batch of the history comes before the first view.
        let first = || Some(slot.replica.as_ref()?.status_without_digest().view?.cluster);
        seen.and_then(|seen| Some(seen.views.0.as_ref()?.cluster)).or_else(first)
    }

    fn count_view_changes(&mut self, node: usize, view: &View) {
        let is_new = self.checks.advance_latest_view(view);
        let incarnation = self.nodes[node].incarnation;
        let views = &mut self.checks.nodes.entry((node, incarnation)).or_default().views;
        views.1 = views.0.replace(view.clone());
        let Some(before) = views.1.clone() else { return };
        if before.members.len() > view.members.len() {
            self.record("removed");
            let gone = before.members.iter().find(|(member, _)| view.member(member.id).is_none());
            let slot = gone.and_then(|(gone, _)| {
                self.nodes.iter().find(|node| node.id == gone.id && node.replica.is_some())
            });
            if slot.is_some_and(|slot| !self.leaving.contains(&slot.id)) {
                self.record("removed for silence");
            }
            if is_new && self.ends_quorum(&before, view) {
                self.record(QUORUM_LOST_BY_REMOVAL);
            }
        } else if before.members.len() < view.members.len() {
            self.record("joined");
        } else if before.voters().count() < view.voters().count() {
            self.record("promoted");
        }
    }

    /// Whether the change removes a silent voter, and half of the remaining voters are lost for good.
    /// A voter is lost if it is down and has no disk.
    fn ends_quorum(&self, before: &View, view: &View) -> bool {
        let is_up = |id| self.nodes.iter().any(|node| node.id == id && node.replica.is_some());
        let left = view.voters().filter(|voter| voter.durable || is_up(voter.id)).count();
        let has_removed_silent_voter = view.removed.first().is_some_and(|last| {
            last.reason == RemovalReason::Silent && before.role(last.id) == Some(Role::Voter)
        });
        has_removed_silent_voter && 2 * left == view.voters().count()
    }

    /// Checks a node after each of its turns.
    pub(super) fn check_node(&mut self, node: usize) {
        let (id, incarnation) = (self.nodes[node].id, self.nodes[node].incarnation);
        let Some(replica) = self.nodes[node].replica.as_ref() else { return };
        let (term, applied) = (replica.term(), replica.applied());
        let led = replica.leads().then_some(term);
        let before = self.checks.nodes.entry((node, incarnation)).or_default();
        assert!(before.term <= term, "node {node}: term {} became {term}", before.term);
        let elected = led.filter(|_| before.led != led);
        let due = applied / DIGEST_EVERY > before.applied / DIGEST_EVERY;
        (before.led, before.term, before.applied) = (led, term, applied);
        if elected.is_none() && !due || self.expects_split_brain {
            return;
        }
        let status = replica.status();
        let Some(view) = status.view else { return };
        if let Some(term) = elected {
            let other = *self.checks.leaders.entry((view.cluster, term)).or_insert(id);
            assert_eq!(other, id, "two leaders in term {term}\n{}", self.dump());
            self.record(if status.replica.witness { "witness elected" } else { "elected" });
            if self.checks.last_leader.replace(id).is_some_and(|before| before != id) {
                self.record("failover");
            }
        }
        // While a worker has calls to run, its state may be ahead of what the replica has applied.
        if due && status.applied == applied && status.digest != 0 && !self.has_diverged {
            let (digest, other) = *self
                .checks
                .digests
                .entry((view.cluster, applied))
                .or_insert((status.digest, node));
            assert!(
                digest == status.digest,
                "nodes {node} and {other} differ after entry {applied}\n{}",
                self.dump()
            );
        }
    }

    fn may_stores_differ(&self) -> bool {
        let is_skipped_elsewhere = self.has_run_poison && !self.crash_on_poison.is_empty();
        self.has_diverged || self.has_damaged_store || is_skipped_elsewhere
    }

    /// Checks that all stores have the same keys and versions at the checkpoint with that index and
    /// term.
    pub(super) fn check_store(&mut self, node: usize, at: (u64, u64), summaries: &Summaries) {
        let seen = self.checks.nodes.get(&(node, self.nodes[node].incarnation));
        let Some(view) = seen.and_then(|seen| seen.views.0.as_ref()) else { return };
        // A checkpoint that a snapshot has overtaken has no tables.
        if summaries.0.is_empty() || self.may_stores_differ() {
            return;
        }
        let own = summaries.digest();
        let (digest, other) = *self.checks.stores.entry((view.cluster, at)).or_insert((own, node));
        assert!(digest == own, "the stores of nodes {node} and {other} differ at {at:?}");
        if other != node {
            self.record("stores compared");
        }
    }

    /// Checks that a majority has persisted what a durable leader has applied.
    fn check_persisted(&mut self, node: usize) {
        let slot = &self.nodes[node];
        if !self.durable
            || !self.in_memory.is_empty()
            || self.disk_was_lost
            || !slot.replica.as_ref().is_some_and(Replica::leads)
        {
            return;
        }
        let applied = slot.replica.as_ref().map_or(0, Replica::applied);
        let Some(before) = self.checks.nodes.get(&(node, slot.incarnation)) else { return };
        let has =
            |id: ReplicaId| self.nodes.iter().any(|node| node.disk.has_persisted(id, applied));
        let is_persisted = |view: &View| {
            let voters = view.voters().count();
            2 * view.voters().filter(|voter| has(voter.id)).count() > voters
        };
        let (now, earlier) = &before.views;
        let is_durable = now.iter().chain(earlier).any(is_persisted) || now.is_none();
        let last = || self.nodes.iter().map(|node| node.disk.last()).collect::<Vec<_>>();
        assert!(is_durable, "node {node} answers at {applied}, but the disks end at {:?}", last());
        self.record("answered after a majority persisted");
    }
}
