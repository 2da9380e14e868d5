//! The state that a snapshot contains besides the objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::call::{Call, CallId, ObjectName, Outcome};
use concoord_protocol::classes::ClassChanges;
use concoord_protocol::code::{Code, Migration, PreviousCode, UpgradeId, UpgradeOptions};
use concoord_protocol::limits::{SESSION_CALLS_MAX, SESSION_WINDOW};
use concoord_protocol::version::Version;
use concoord_protocol::view::{Cause, ClusterId, View};
use concoord_protocol::worker::Salt;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::catalog::Catalog;
use super::containment::Containment;
use super::directory::{Directory, ObjectId};
use super::event_state::Events;
use super::idempotency::IdempotencyKeys;
use super::pending_upgrade::PendingUpgrade;
use super::quota_state::Quotas;
use super::records::{Loading, Saving};
use super::restore_state::Restores;
use super::waits::{Since, Waits};
use super::watches::Watches;
use crate::error::RestoreError;
use crate::machine::session::{CallStatus, Sessions};

/// Maximum skipped steps that are remembered: the log may contain the command to skip a step twice.
const SKIPPED_MAX: usize = 64;

/// Step numbers for each millisecond: more than a cluster can use. See [`State::skip_lost_steps`].
const STEPS_PER_MS: u64 = 1000;

/// Later times, from the year 2219 on, count as this one. So fencing tokens stay below 2^53, which
/// all JSON parsers read exactly, also if a clock is wrong.
const SKIP_MS_MAX: u64 = (7 << 50) / STEPS_PER_MS;

/// The state of the state machine, without the objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    /// The first field: see [`Snapshot::version`].
    pub(crate) view: View,
    pub(crate) sessions: Sessions,
    /// The time of the last entry, milliseconds since 1970.
    pub(crate) time_ms: u64,
    /// The log time of the last entry.
    pub(crate) clock_ms: u64,
    /// The number of the last step.
    pub(crate) step: u64,
    /// Number of calls that have ended.
    pub(crate) calls: u64,
    /// A digest of the outcomes of all calls of built-in objects.
    pub(crate) outcomes: u64,
    /// The sum of the hashes of all answers of hosted objects. A sum does not depend on the order:
    /// a skipped call ends before earlier calls that a slow worker has not finished.
    pub(crate) answers: u64,
    /// The last entry that had a checkpoint.
    pub(crate) last_checkpoint: u64,
    /// The last steps of the worker that were skipped, or of which a unit was. Before version 3, only
    /// those that no client has requested.
    pub(crate) skipped: BTreeSet<u64>,
    pub(crate) directory: Directory,
    pub(crate) waits: Waits,
    pub(crate) watches: Watches,
    /// See [`Config::session_secret`](crate::replica::Config::session_secret).
    pub(crate) session_secret: [u8; 32],
    /// For each revoked client name: the time up to which its tokens are invalid, in milliseconds
    /// since 1970.
    pub(crate) revocations: BTreeMap<String, u64>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) upgrade: Option<PendingUpgrade>,
    pub(crate) idempotency_keys: IdempotencyKeys,
    pub(crate) quotas: Quotas,
    pub(crate) events: Events,
    /// Version 3 encodes this and the following fields after the rest.
    #[serde(skip)]
    pub(crate) containment: Containment,
    #[serde(skip)]
    pub(crate) previous_code: Option<PreviousCode>,
    /// Grows with each erasure.
    #[serde(skip)]
    pub(crate) erasures: u64,
    /// By how much operators have set `time_ms` back so far. Versions from 4 on encode this.
    #[serde(skip)]
    pub(crate) rewound_ms: u64,
    /// The last salt in the log. Versions from 5 on encode this.
    #[serde(skip)]
    pub(crate) salt: Option<Salt>,
    #[serde(skip)]
    pub(crate) restores: Restores,
    /// The wall clock time at which the log time in the entries would have been 0; `None` if no leader
    /// could tell. Versions from 6 on encode this.
    #[serde(skip)]
    pub(crate) origin_ms: Option<i64>,
    /// The clusters whose backups this one has restored, with their own ancestors. The tokens that name
    /// them open this cluster, too. Versions from 6 on encode this.
    #[serde(skip)]
    pub(crate) ancestors: BTreeSet<ClusterId>,
}

impl State {
    /// Returns the state of a new cluster, which has the default object.
    pub(super) fn new(view: View, catalog: Catalog) -> Self {
        let mut directory = Directory::default();
        let name = ObjectName { class: catalog.default_class.clone(), name: String::new() };
        directory.insert(ObjectId::FIRST, name);
        Self { view, directory, catalog: Arc::new(catalog), ..Self::default() }
    }

    /// Returns the object with that name, if it exists. Its class may have any of its names.
    pub(crate) fn find(&self, name: &ObjectName) -> Option<ObjectId> {
        self.directory.find(self.catalog.resolve(&name.class), &name.name)
    }

    /// Whether the steps of hosted objects wait for the end of an upgrade.
    pub(crate) fn is_paused(&self) -> bool {
        self.upgrade.as_ref().is_some_and(|upgrade| upgrade.is_paused)
    }

    /// Returns the size of the steps that wait for the end of an upgrade.
    pub(crate) fn deferred_bytes(&self) -> usize {
        self.upgrade.as_ref().map_or(0, |upgrade| upgrade.deferred_bytes)
    }

    /// Returns the time of the last entry on a scale that never goes back.
    pub(super) const fn monotonic_ms(&self) -> u64 {
        self.time_ms.saturating_add(self.rewound_ms)
    }

    /// Returns the name in the token of a caller. Operators share the empty name.
    pub(crate) fn client_name(&self, call: &Call) -> &str {
        let origin = self.sessions.origin(call.session);
        origin.and_then(|origin| origin.client_name.as_deref()).unwrap_or_default()
    }

    /// Returns the migration to that code at the last step.
    pub(super) fn migration_to(&self, code: Arc<Code>, timeout: Duration) -> Migration {
        Migration {
            id: UpgradeId(self.step),
            time_ms: self.time_ms,
            rewound_ms: self.rewound_ms,
            salt: self.salt,
            clock_ms: self.clock_ms,
            code,
            timeout,
            changes: ClassChanges::default(),
            options: UpgradeOptions::default(),
        }
    }

    /// Continues with step numbers, and so with fencing tokens, that the cluster can't have reached
    /// before that time. This state may lack steps whose tokens clients have received. The same
    /// applies to the positions of events and of the history.
    pub(crate) fn skip_lost_steps(&mut self, time_ms: u64) {
        let unreached = self.unreached_step(time_ms);
        self.step = self.step.max(unreached);
        // Version 1 has no events, and its snapshots have no room for their rules.
        if self.has_events() {
            self.events.skip_to(unreached);
        }
    }

    /// Returns a number that no step and no position of an event can have reached before that time.
    pub(super) fn unreached_step(&self, time_ms: u64) -> u64 {
        // An earlier skip may have had a time that an operator has since set back.
        time_ms.saturating_add(self.rewound_ms).min(SKIP_MS_MAX) * STEPS_PER_MS
    }

    /// Whether the revisions of etcd's keys must skip now: the steps have, and none has run since.
    pub(super) fn must_skip_revisions(&self) -> bool {
        self.step == self.events.start() && self.view.version >= Version::V3
    }

    /// Returns what the positions of the history add to the index of an entry.
    pub(super) fn history_offset(&self) -> u64 {
        self.events.start().min(SKIP_MS_MAX * STEPS_PER_MS)
    }

    /// Skips the steps that an operator may have given up, by forcing a replica to continue alone.
    /// Call it only after all entries of earlier terms: these must issue the same tokens as at the
    /// former leader.
    pub(crate) fn skip_steps_lost_by_force(&mut self) {
        if self.view.fork.cause == Cause::Forced {
            self.skip_lost_steps(self.view.fork.since_ms);
        }
    }

    /// Returns the time at which the clock would have been 0, in milliseconds since 1970.
    pub(super) const fn clock_start_ms(&self) -> i64 {
        self.time_ms.wrapping_sub(self.clock_ms).cast_signed()
    }

    /// Returns the time of the last step.
    pub(super) const fn now(&self) -> Since {
        Since { step: self.step, time_ms: self.time_ms }
    }

    /// Counts a call that was not parked, and stores its reply.
    pub(super) fn record_reply(&mut self, call: CallId, outcome: &Outcome) {
        self.calls += 1;
        self.sessions.store_outcome(call.session, call.sequence, outcome);
        self.idempotency_keys.store_outcome(call, outcome);
    }

    /// Counts a parked call, and stores its reply.
    pub(super) fn record_parked_reply(&mut self, call: CallId, outcome: &Outcome) {
        // The client may have received the reply already, from a replica with a faster worker.
        self.calls += 1;
        self.sessions.store_parked_outcome(call.session, call.sequence, outcome);
        self.idempotency_keys.store_outcome(call, outcome);
    }

    /// Adds the outcome of a call of a built-in object to the digest. `answers` covers the hosted
    /// objects.
    pub(super) fn digest_outcome(&mut self, call: CallId, outcome: &Outcome) {
        let (kind, bytes): (u64, &[u8]) = match outcome {
            Outcome::Returned(bytes) => (1, bytes),
            Outcome::Raised(bytes) => (2, bytes),
            Outcome::Refused(_) => (3, &[]),
        };
        let seed = call.session.0.rotate_left(32) ^ call.sequence.rotate_left(2) ^ kind;
        self.outcomes = self.outcomes.wrapping_add(xxh3_64_with_seed(bytes, seed));
    }

    /// Records that the worker skips a step.
    pub(super) fn skipped(&mut self, step: u64) {
        self.skipped.insert(step);
        if self.skipped.len() > SKIPPED_MAX {
            self.skipped.pop_first();
        }
    }

    /// Whether this finished step is known to have run all its units.
    pub(super) fn has_run_whole(&self, step: u64) -> bool {
        let is_forgotten = self.skipped.len() == SKIPPED_MAX && self.skipped.first() > Some(&step);
        !is_forgotten && self.step_status(step) == CallStatus::Ran
    }

    /// Whether the cluster version has verdicts, blocks, turns of timers and refusals for overload.
    pub(super) fn has_containment(&self) -> bool {
        self.view.version >= Version::V3
    }

    /// Whether the cluster version lets leaders write salts to the log.
    pub(crate) fn has_salts(&self) -> bool {
        self.view.version >= Version::V5
    }

    /// Whether the cluster version lets log time pass during an outage.
    pub(crate) fn counts_outages(&self) -> bool {
        self.view.version >= Version::V6
    }

    /// Whether the cluster version takes no writes during a restore.
    pub(super) fn closes_for_restores(&self) -> bool {
        self.view.version >= Version::V6
    }

    /// Adds the revocations of another state. After a restore, the tokens of both clusters open this
    /// one, so the revocations of both must hold.
    pub(super) fn add_revocations(&mut self, others: BTreeMap<String, u64>) {
        for (name, until_ms) in others {
            let own = self.revocations.entry(name).or_default();
            *own = until_ms.max(*own);
        }
    }

    /// Whether the cluster version stores [`State::ancestors`]. Otherwise the set must be empty, so that
    /// a replica has the same one after it has loaded a snapshot.
    pub(super) fn has_ancestors(&self) -> bool {
        self.view.version >= Version::V6
    }

    /// Records that no client has written to the cluster, if no client has ever connected. Call it when
    /// the cluster is founded, and when its version is raised: older versions can't record that.
    pub(super) fn note_if_unused(&mut self) {
        if self.view.version >= Version::V5 && self.sessions.opened() == 0 {
            self.restores.is_unused = true;
        }
    }

    /// Whether the cluster version keeps a call from overtaking its predecessor.
    pub(crate) fn keeps_order_of_batches(&self) -> bool {
        self.view.version >= Version::V5
    }

    /// Returns how far the number of a call may be above the first unacknowledged one of its session.
    pub(crate) fn window(&self) -> u64 {
        if self.has_containment() { SESSION_WINDOW } else { SESSION_CALLS_MAX }
    }

    /// Returns false if a call would only get a stored reply, or has lost its session.
    pub(crate) fn would_run(&self, call: &Call) -> bool {
        let is_used = |key| self.idempotency_keys.contains(self.client_name(call), key);
        self.sessions.is_new(call) && !call.idempotency_key.is_some_and(is_used)
    }

    /// Returns how a step ended that the worker does not execute now.
    pub(super) fn step_status(&self, step: u64) -> CallStatus {
        if self.skipped.contains(&step) {
            CallStatus::Skipped
        } else if step <= self.step {
            CallStatus::Ran
        } else {
            CallStatus::Unknown
        }
    }

    /// Returns these objects under each name that their classes have had.
    pub(super) fn all_names(&self, objects: &[ObjectName]) -> Vec<ObjectName> {
        let mut names = Vec::new();
        for ObjectName { class, name } in objects {
            let classes = self.catalog.names(class);
            names.extend(classes.map(|it| ObjectName { class: it.into(), name: name.clone() }));
        }
        names
    }

    /// Returns a digest of the state. `objects` is the digest of the built-in objects.
    pub(super) fn digest(&self, objects: u64) -> u64 {
        let sessions = [self.sessions.opened(), self.sessions.len() as u64, self.step];
        let sessions = xxh3_64_with_seed(sessions.map(u64::to_le_bytes).as_flattened(), objects);
        let answers = [self.outcomes, self.answers];
        xxh3_64_with_seed(answers.map(u64::to_le_bytes).as_flattened(), sessions)
    }
}

/// Checkpoints.
impl State {
    /// Returns the part of the state that each checkpoint writes as a whole.
    pub(super) fn without_records(&self) -> Self {
        Self {
            view: self.view.clone(),
            sessions: self.sessions.without_records(),
            skipped: self.skipped.clone(),
            directory: self.directory.without_records(),
            waits: Waits::default(),
            watches: Watches::default(),
            revocations: self.revocations.clone(),
            catalog: Arc::clone(&self.catalog),
            upgrade: self.upgrade.clone(),
            idempotency_keys: IdempotencyKeys::default(),
            events: self.events.without_records(),
            containment: self.containment.clone(),
            previous_code: self.previous_code.clone(),
            restores: self.restores.without_records(),
            ancestors: self.ancestors.clone(),
            ..*self
        }
    }

    /// Adds the records that have changed.
    pub(super) fn save(&mut self, to: &mut Saving) {
        self.sessions.save(to);
        self.directory.save(to);
        self.waits.save(to);
        self.watches.save(to);
        self.idempotency_keys.save(to);
        self.events.save(to);
        self.restores.save(to);
    }

    /// Completes a state [without records](State::without_records).
    pub(super) fn load(&mut self, from: Loading<'_>) -> Result<(), RestoreError> {
        self.sessions.load(from)?;
        self.directory.load(from)?;
        self.waits = Waits::load(from)?;
        self.watches = Watches::load(from)?;
        self.idempotency_keys = IdempotencyKeys::load(from)?;
        self.restores.load(from)?;
        self.events.load(from)
    }
}
