//! Quotas: how a cluster refuses data before its replicas run out of disk or memory.
//!
//! # Problem
//!
//! All replicas must refuse the same calls. But they don't agree on the size of the state: equal
//! Python objects may have different pickles, and each store writes a checkpoint at its own time.
//!
//! # Steps
//!
//! 1. The quotas are part of the state. The first replica of a new cluster sets them. A state from
//!    version 1 or from a backup has none, so the leader measures it and proposes
//!    [`Command::FirstQuotas`].
//! 2. The leader computes the [`usage`] from the sums that its store has for each table, and from
//!    the number of items in containers.
//! 3. If the usage exceeds a quota, or the last report did, it proposes [`Command::Usage`].
//! 4. From that entry on, the state machine refuses calls by the usage in it (`quota_rules`).
//! 5. Only a checkpoint changes the sums. So the leader proposes one early if the entries since the
//!    last one may have filled a quota, and soon after any entry while calls are refused. The worker
//!    asks for one when its memory has grown, since a method may generate data.
//! 6. Calls continue while a large hosted object is saved. The leader estimates what they add, and
//!    reports the estimate if it exceeds 1.25 times the memory quota. If the measured usage exceeds
//!    that quota, the leader uses the estimate even while the large object is idle.
//!
//! # Invariants
//!
//! - Only the log decides whether a call is refused.
//! - A report never replaces that of a later checkpoint. So a new leader whose store lags changes
//!   nothing.
//! - A cluster without calls proposes nothing.

use std::collections::VecDeque;
use std::time::Duration;

use concoord_protocol::quota::{Excess, PerQuota, Quota, QuotaStatus, Refusing, Size};
use concoord_protocol::view::Member;
use concoord_store::{Summaries, is_staged};
use tracing::Level;

use super::{PROPOSAL_TIMEOUT, StoreState};
use crate::format::entry::Command;
use crate::machine::{Machine, RECORD_BYTES, TABLE};
use crate::replica::base::{Actions, Facts};

/// Memory of a record in a store without a data folder, besides its bytes.
const MEMORY_STORE_RECORD_BYTES: u64 = 250;

/// A store without a data folder shares the values of containers with them, but copies keys of up to this size.
const COPIED_BYTES_MAX: u64 = 300;

/// How many times the size of its pickle a Python object takes, if it consists of small values:
/// about 8, and a copy while it is saved. Entries are assumed to add to the usage by the same factor.
const EXPANSION: u64 = 12;

/// Between two checkpoints, the usage may grow by this fraction of a quota beyond it.
const OVERSHOOT_DIVISOR: u64 = 16;

/// The longest time from an entry to a checkpoint while calls are refused.
const REFUSING_INTERVAL: Duration = Duration::from_millis(500);

/// The longest time from an entry to a checkpoint above half of a quota. Alerts then follow the usage.
const HALF_FULL_INTERVAL: Duration = Duration::from_secs(10);

/// The longest time from an entry to a checkpoint below half of a quota.
const INTERVAL: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(crate) struct UsageMeter {
    /// The last proposal, and its time.
    proposed: Option<(Command, Duration)>,
    /// When a checkpoint was last requested or under way.
    measured: Duration,
    /// The bytes of arguments that the worker had got at the stored checkpoint.
    sent_at_stored: u64,
    /// The index of each later checkpoint, and the bytes at that point.
    sent_at_later: VecDeque<(u64, u64)>,
    /// The refusal that this replica last logged; `None` until the cluster has quotas.
    noted: Option<Refusing>,
}

/// What a measurement asks of the leader.
#[derive(Default)]
pub(crate) struct Measurement {
    /// Whether only a new checkpoint can show the present usage.
    pub(crate) needs_checkpoint: bool,
    /// The command to propose.
    pub(crate) command: Option<Command>,
}

impl UsageMeter {
    /// Measures the usage. Call it at each tick, if the cluster version has a store.
    pub(crate) fn tick(&mut self, store: StoreState<'_>, facts: Facts<'_>) -> Measurement {
        // A new cluster has no checkpoint yet.
        let checkpoint = store.stored_index.unwrap_or(0);
        let unmeasured = self.sent_since(checkpoint, facts);
        if !facts.is_established_serving_leader() {
            return Measurement::default();
        }
        let usage = usage(store.summaries, facts);
        // After a failure, checkpoints are repeated at their own pace.
        let needs_checkpoint = !store.is_failing && self.needs_checkpoint(usage, store, facts);
        if needs_checkpoint {
            self.measured = facts.now();
        }
        let usage = usage_to_report(usage, unmeasured, store, facts);
        Measurement { needs_checkpoint, command: self.report(usage, checkpoint, facts) }
    }

    /// Returns the command that tells the replicas the usage at that checkpoint, if they need one.
    fn report(&mut self, usage: PerQuota, checkpoint: u64, facts: Facts<'_>) -> Option<Command> {
        let state = facts.machine.state();
        let command = match state.quotas.limits {
            None if checkpoint == 0 => return None,
            Some(_) if checkpoint < state.quotas.measured_at => return None,
            None => Command::FirstQuotas(facts.config.quotas.above(usage)),
            Some(limits) if Excess::of(usage, limits) == state.quotas.exceeded_quota() => {
                return None;
            }
            Some(_) => Command::Usage(checkpoint, usage),
        };
        let is_pending = |(last, at): &(Command, Duration)| {
            *last == command && facts.now() < *at + PROPOSAL_TIMEOUT
        };
        if self.proposed.as_ref().is_some_and(is_pending) {
            return None;
        }
        self.proposed = Some((command.clone(), facts.now()));
        Some(command)
    }

    /// The machine is at the checkpoint with that index: its own, or that of a snapshot.
    pub(crate) fn note_checkpoint(&mut self, index: u64, machine: &Machine) {
        self.sent_at_later.push_back((index, machine.steps().sent_bytes()));
    }

    /// Returns the bytes of the arguments that the worker has got since the stored checkpoint.
    fn sent_since(&mut self, stored: u64, facts: Facts<'_>) -> u64 {
        while let Some(&(index, sent)) = self.sent_at_later.front()
            && index <= stored
        {
            self.sent_at_stored = sent;
            self.sent_at_later.pop_front();
        }
        facts.machine.steps().sent_bytes() - self.sent_at_stored
    }

    fn needs_checkpoint(
        &mut self,
        usage: PerQuota,
        store: StoreState<'_>,
        facts: Facts<'_>,
    ) -> bool {
        let quotas = &facts.machine.state().quotas;
        let Some(bytes) = store.bytes_since_stored else {
            // The pause begins when it has ended, since large objects take long.
            self.measured = facts.now();
            return false;
        };
        let Some(limits) = quotas.limits else { return store.stored_index.is_none() };
        let age = facts.now().saturating_sub(self.measured);
        let is_due = |quota| {
            let used = usage.of(quota);
            let limit = limits.of(quota);
            let allowed_growth = limit.saturating_sub(used).max(limit / OVERSHOOT_DIVISOR);
            let interval = if used > limit / 2 { HALF_FULL_INTERVAL } else { INTERVAL };
            bytes as u64 * EXPANSION > allowed_growth || age >= interval
        };
        let is_refusing = quotas.excess().is_some();
        bytes > 0 && (is_refusing && age >= REFUSING_INTERVAL || Quota::ALL.into_iter().any(is_due))
    }

    /// Logs when refusals begin and end, and warns of a quota option that has no effect.
    pub(crate) fn note_changes(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        let quotas = &facts.machine.state().quotas;
        let Some(limits) = quotas.limits else { return };
        let excess = quotas.excess();
        let refusing = excess.map_or(Refusing::Nothing, |excess| excess.refusing);
        let before = self.noted.replace(refusing);
        if before.is_none() {
            warn_of_ignored_options(limits, facts, actions);
        }
        if refusing != before.unwrap_or(Refusing::Nothing) {
            let (level, text) = match excess {
                Some(excess) => (Level::WARN, format!("refusing {}: {excess}", refusing.name())),
                None => (Level::INFO, "the cluster is within its quotas again".into()),
            };
            actions.note(level, text);
        }
    }
}

/// Warns if this replica was started with other quotas than the `limits` of its cluster.
fn warn_of_ignored_options(limits: PerQuota, facts: Facts<'_>, actions: &mut Actions) {
    for quota in Quota::ALL {
        let option = quota.option();
        let limit = limits.of(quota);
        if facts.config.quotas.chosen.of(quota).is_some_and(|chosen| chosen != limit) {
            let text = format!(
                "{option} has no effect, since the cluster has a quota of {}: change it with \
                 `concoord quota {option} SIZE`",
                Size(limit)
            );
            actions.note(Level::WARN, text);
        }
    }
}

/// Returns the measured `usage`, or an estimate if the `unmeasured` bytes of calls may have filled the memory.
fn usage_to_report(
    usage: PerQuota,
    unmeasured: u64,
    store: StoreState<'_>,
    facts: Facts<'_>,
) -> PerQuota {
    let Some(limits) = facts.machine.state().quotas.limits else { return usage };
    // While checkpoints fail, the estimate would only grow, and refuse the call that repairs them.
    if store.is_failing {
        return usage;
    }
    // `may_save_large_record` is false if the large object was idle at the last checkpoint. Above
    // the quota, estimate anyway.
    let is_above = usage.memory > limits.memory;
    if !is_above && !store.may_save_large_record {
        return usage;
    }
    let has_large_object =
        store.summaries.0.iter().any(|(name, table)| name != TABLE && table.large_bytes > 0);
    let estimate = PerQuota { memory: usage.memory + unmeasured * EXPANSION, ..usage };
    let refuses_writes =
        |usage| Excess::of(usage, limits).is_some_and(|excess| excess.refusing == Refusing::Writes);
    let is_urgent = refuses_writes(estimate) && !refuses_writes(usage);
    if has_large_object && is_urgent { estimate } else { usage }
}

/// Returns the quotas and the usage; `None` if the cluster has no quotas.
pub(crate) fn status(summaries: &Summaries, facts: Facts<'_>) -> Option<QuotaStatus> {
    if !facts.phase.has_joined() || facts.is_witness() {
        return None;
    }
    let quotas = &facts.machine.state().quotas;
    Some(QuotaStatus {
        limits: quotas.limits?,
        usage: usage(summaries, facts),
        records: summaries.0.values().map(|table| table.records).sum(),
        refusing: quotas.excess().map_or(Refusing::Nothing, |excess| excess.refusing),
        events: facts.machine.state().events.usage(),
    })
}

/// Why a replica must not join: it would be the first with its store in memory, and would put the
/// cluster above its memory quota.
#[derive(Debug, thiserror::Error)]
#[error(
    "without a data folder the data would take {needed} of memory, and the memory quota is {limit}: \
     start the replica with -w, and without --in-memory"
)]
pub(crate) struct NeedsDataFolder {
    needed: Size,
    limit: Size,
}

/// Checks that the quotas let a replica join.
pub(crate) fn check_member(
    new: &Member,
    summaries: &Summaries,
    facts: Facts<'_>,
) -> Result<(), NeedsDataFolder> {
    let limit = facts.machine.state().quotas.limits.map_or(u64::MAX, |limits| limits.memory);
    let needed = usage_with(summaries, true, facts).memory;
    if has_store_in_memory(new) && needed > limit && !members_have_store_in_memory(facts) {
        return Err(NeedsDataFolder { needed: Size(needed), limit: Size(limit) });
    }
    Ok(())
}

const fn has_store_in_memory(member: &Member) -> bool {
    !member.durable && !member.witness
}

fn members_have_store_in_memory(facts: Facts<'_>) -> bool {
    facts.view().members.iter().any(|(member, _)| has_store_in_memory(member))
}

/// Returns the stored bytes, and estimates the memory at the member that needs the most.
fn usage(summaries: &Summaries, facts: Facts<'_>) -> PerQuota {
    usage_with(summaries, members_have_store_in_memory(facts), facts)
}

fn usage_with(summaries: &Summaries, has_store_in_memory: bool, facts: Facts<'_>) -> PerQuota {
    let per_stored = if has_store_in_memory { MEMORY_STORE_RECORD_BYTES } else { 0 };
    // One byte of an entry can add an item, so these can't wait for the next checkpoint.
    let saved = summaries.0.get(TABLE).map_or(0, |table| table.records);
    let unsaved = facts.machine.items().saturating_sub(saved);
    let mut usage = PerQuota { stored: 0, memory: unsaved * (RECORD_BYTES + per_stored) };
    for (name, table) in summaries.0.iter().filter(|(name, _)| !is_staged(name)) {
        let (objects, stored) = if name == TABLE {
            let copied = table.bytes.min(table.records * COPIED_BYTES_MAX);
            (table.bytes + table.records * RECORD_BYTES, copied)
        } else {
            // The worker evicts all other objects.
            (table.large_bytes * EXPANSION, table.bytes)
        };
        usage.stored += table.bytes;
        usage.memory +=
            objects + table.records * per_stored + if has_store_in_memory { stored } else { 0 };
    }
    usage
}
