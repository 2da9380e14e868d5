//! Lists the differences between replicas that any member has found within the last day. Each member
//! tells all others what it finds, so the list survives the restart of a single member. The leader
//! adds the read-only methods that have run there to the findings of its followers.

use concoord_protocol::call::ObjectName;
use concoord_protocol::difference::{Difference, DifferenceKind};
use concoord_protocol::unit::MethodName;
use tracing::Level;

use crate::format::entry::unpack;
use crate::peer::{CopyMessage, PeerMessage};
use crate::reconcile::DifferentRecord;
use crate::replica::base::{Actions, Facts};
use crate::replica::events::NamedStep;

const KEEP_MS: u64 = 24 * 60 * 60 * 1000;
const DIFFERENCES_MAX: usize = 50;

/// A difference names at most `METHODS_MAX` methods that were recently called on the object. The search
/// for them reads about `SEARCHED_LOG_BYTES` of the log at most.
const METHODS_MAX: usize = 3;
const SEARCHED_LOG_BYTES: usize = 2 << 20;

/// A difference that this replica has just found. See [`Difference`] for the fields.
pub(crate) struct FoundDifference {
    kind: DifferenceKind,
    pub(super) index: u64,
    pub(super) class: String,
    pub name: Option<String>,
    attributes: Vec<String>,
    methods: Vec<String>,
}

impl FoundDifference {
    /// Creates a difference that was detected in the given step.
    pub(crate) fn of_call(
        kind: DifferenceKind,
        NamedStep { index, object, method }: NamedStep,
    ) -> Self {
        let (class, name) = object.map(|object| (object.class, object.name)).unzip();
        let methods = if method.is_empty() { Vec::new() } else { vec![method] };
        Self {
            kind,
            index,
            class: class.unwrap_or_default(),
            name,
            attributes: Vec::new(),
            methods,
        }
    }

    /// Creates a difference of which only the index is known, and perhaps the method.
    pub(crate) fn of_method(kind: DifferenceKind, index: u64, method: Option<MethodName>) -> Self {
        let (class, method) = method.map(|it| (it.class, it.method)).unzip();
        let class = class.unwrap_or_default();
        Self {
            kind,
            index,
            class,
            name: None,
            attributes: Vec::new(),
            methods: Vec::from_iter(method),
        }
    }

    /// Creates a difference for a record that the comparison at `index` has found to differ.
    pub(super) fn of_contents(
        index: u64,
        DifferentRecord { class, name, attributes }: DifferentRecord,
        facts: Facts<'_>,
    ) -> Self {
        let object = name.clone().map(|name| ObjectName { class: class.clone(), name });
        let methods =
            object.map(|object| recent_methods(&object, index, facts)).unwrap_or_default();
        Self { kind: DifferenceKind::Contents, index, class, name, attributes, methods }
    }
}

/// Returns the methods that clients have most recently called on `object`, up to the entry at `index`.
fn recent_methods(object: &ObjectName, index: u64, facts: Facts<'_>) -> Vec<String> {
    let mut methods = Vec::new();
    let mut searched = 0;
    for data in (1..=index).rev().map_while(|index| facts.consensus.entry(index)) {
        let commands = unpack(data).map(|(_, commands)| commands).unwrap_or_default();
        for command in commands.iter().rev() {
            let Some(call) = command.call() else { continue };
            let class = facts.machine.interface_of(&call.object.class).map(|it| &it.class);
            let is_at_object = call.object.name == object.name && class == Some(&object.class);
            if is_at_object && methods.len() < METHODS_MAX && !methods.contains(&call.method) {
                methods.push(call.method.clone());
            }
        }
        searched += data.len();
        if methods.len() == METHODS_MAX || searched > SEARCHED_LOG_BYTES {
            break;
        }
    }
    methods
}

#[derive(Default)]
pub(super) struct Differences {
    /// The differences, from the oldest to the newest.
    all: Vec<Difference>,
    /// The cluster's count of erased objects at the last check. If the count changes, the user data in
    /// the differences must be removed.
    erasures: u64,
}

impl Differences {
    pub(super) fn list(&self) -> Vec<Difference> {
        self.all.iter().rev().cloned().collect()
    }

    /// Records a difference and tells the other members, as [`Differences::share`] does. Also logs a
    /// new difference.
    pub(super) fn report(
        &mut self,
        found: FoundDifference,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        if let Some(difference) = self.share(found, facts, actions) {
            actions.note(
                Level::ERROR,
                format!("difference at entry {}: {difference}", difference.index),
            );
        }
    }

    /// Adds a difference of this replica, and tells the other members. Returns it if it is new.
    pub(super) fn share(
        &mut self,
        FoundDifference { kind, index, class, name, attributes, methods }: FoundDifference,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<Difference> {
        let replica = facts.config.member.address.clone();
        let found_ms = now_ms(facts);
        let mut new = Difference {
            replica,
            kind,
            class,
            name,
            attributes,
            methods,
            index,
            found_ms,
            count: 1,
        };
        if let Some(earlier) = self.all.iter().find(|earlier| earlier.is_like(&new)) {
            if earlier.index == new.index && earlier.name == new.name {
                return None;
            }
            new.count += earlier.count;
        }

        let message = PeerMessage::Copies(CopyMessage::Found(Box::new(new.clone())));
        actions.send_to_each(facts.other_members_with_objects(), &message);
        self.add(new.clone(), facts);
        Some(new)
    }

    /// Adds a difference that another member has found. The leader names its reads in the report, and
    /// logs the report if there were any: a read that fills a cache changes only the leader's copy.
    pub(super) fn receive(
        &mut self,
        mut difference: Difference,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let is_from_comparison =
            matches!(difference.kind, DifferenceKind::Contents | DifferenceKind::Answer);
        let reads = facts.machine.read_methods(&difference.class);
        if facts.is_serving_leader() && is_from_comparison && !reads.is_empty() {
            difference.set_reads(reads);
            let Difference { index, replica, .. } = &difference;
            let text = format!("difference at entry {index}, found by {replica}: {difference}");
            actions.note(Level::WARN, text);
        }
        self.add(difference, facts);
    }

    /// Adds a difference that any member has found. It replaces a similar earlier difference.
    fn add(&mut self, difference: Difference, facts: Facts<'_>) {
        self.forget_old(facts);
        self.all.retain(|earlier| !earlier.is_like(&difference));
        // Use this replica's clock for the time of the finding, because the other member's clock may be
        // wrong.
        self.all.push(Difference { found_ms: now_ms(facts), ..difference });
        if self.all.len() > DIFFERENCES_MAX {
            self.all.remove(0);
        }
    }

    /// Forgets the differences that are older than a day. If any object was erased since the last call,
    /// also removes the user data from the remaining differences.
    pub(super) fn forget_old(&mut self, facts: Facts<'_>) {
        let erasures = facts.machine.state().erasures;
        if std::mem::replace(&mut self.erasures, erasures) != erasures {
            self.all.iter_mut().for_each(Difference::remove_user_data);
        }
        self.all.retain(|difference| facts.clock.wall_ms() < difference.found_ms + KEEP_MS);
    }
}

/// Returns the milliseconds since 1970. Falls back on the log's time, because a replica that replays
/// its log has not read its clock yet.
fn now_ms(facts: Facts<'_>) -> u64 {
    facts.clock.wall_ms().max(facts.machine.state().time_ms)
}
