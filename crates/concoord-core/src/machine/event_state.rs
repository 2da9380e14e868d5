//! Events: how the state machine numbers, keeps and trims what objects publish.
//!
//! # Problem
//!
//! A reader continues at any replica after the last position that it has seen. So all replicas must
//! give an event the same position, and keep the same events. But built-in objects publish while an
//! entry is applied, and a worker reports the events of the same entry at any later time.
//!
//! # Steps
//!
//! 1. There are two [logs](EventLog), for hosted objects and for the others. Each numbers its events
//!    as they arrive, and drops the oldest beyond a limit of bytes or of age. The position of a hosted
//!    event counts only the events of its class (`class_positions`).
//! 2. The [`Rules`] for that are part of the state. A log follows those that were in force when a
//!    step was applied, not when its events arrive.
//! 3. A built-in object publishes once [`Command::Publish`] has turned that on (`publishers`).
//! 4. Events are records. A checkpoint takes those that are new or dropped. Late events of the
//!    worker are added to the first checkpoint after their step.
//! 5. A state that may lack events, such as a backup, continues with greater positions. A reader
//!    whose position lies in the gap gets an error.
//! 6. If a new leader may have the hosted events in another order than the old leader had, it proposes
//!    [`Command::EndReaders`]. All readers of hosted events then get an error.
//!
//! # Invariants
//!
//! - The content of a log depends only on the order of its own steps, not on the other log.
//! - From version 5 on, the positions of a hosted class do not depend on the events of other classes.
//! - A reader gets all events after its position, or an error. Only erased ones are left out.
//!
//! [`Command::EndReaders`]: crate::format::entry::Command::EndReaders
//! [`Command::Publish`]: crate::format::entry::Command::Publish

mod age_limit;
mod class_positions;
mod event_log;
mod event_reads;
mod numbering;
mod publishers;
mod publishing;

use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::call::ObjectName;
use concoord_protocol::events::{EventUsage, KEPT_BYTES_DEFAULT};
use concoord_protocol::message::Emitted;
use concoord_protocol::value::zones;
use concoord_protocol::version::Version;
use serde::{Deserialize, Serialize};

use self::age_limit::AgeLimit;
use self::event_log::EventLog;
pub(crate) use self::event_reads::{EventMarks, NoEvents};
use self::publishers::Publishers;
use super::catalog::Catalog;
use super::records::{Kind, Loading, Saving};
use crate::error::RestoreError;
use crate::object::Output;

/// The kinds of the records of each log: events, marks of dropped ones, its numbering, and periods.
const HOSTED: [Kind; 4] =
    [Kind::HostedEvent, Kind::HostedDropped, Kind::HostedNumbering, Kind::HostedPeriod];
const BUILT_IN: [Kind; 4] = [Kind::Event, Kind::Dropped, Kind::Numbering, Kind::Period];

/// What decides about the positions and the number of the events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rules {
    /// The bytes that a log may keep, and those that the publishers may take.
    limit: u64,
    /// Further positions are greater than this.
    start: u64,
    /// Whether the hosted log notes the last event that it has dropped of each class. That follows from the
    /// cluster version.
    #[serde(skip)]
    marks_classes: bool,
    /// Whether each hosted class has positions of its own. That also follows from the cluster version.
    #[serde(skip)]
    counts_by_class: bool,
    /// Version 3 encodes this after the rest of the state.
    #[serde(skip)]
    pub(super) age: Option<AgeLimit>,
    /// A reader of hosted events gets an error if its position is below this. Version 5 encodes this after
    /// the rest of the state.
    #[serde(skip)]
    pub(super) hosted_start: u64,
}

impl Rules {
    /// Returns the rules of the hosted log in this cluster version.
    pub(super) fn for_hosted(self, version: Version) -> Self {
        Self {
            start: self.start.max(self.hosted_start),
            marks_classes: version >= Version::V3,
            counts_by_class: version >= Version::V5,
            ..self
        }
    }
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            limit: KEPT_BYTES_DEFAULT,
            start: 0,
            marks_classes: false,
            counts_by_class: false,
            age: None,
            hosted_start: 0,
        }
    }
}

/// The rules and the classes at the time when a step of the worker was applied.
#[derive(Clone)]
pub(super) struct StepRules {
    pub(super) rules: Rules,
    pub(super) catalog: Arc<Catalog>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Events {
    pub(super) rules: Rules,
    hosted: EventLog,
    built_in: EventLog,
    publishers: Publishers,
}

impl Events {
    /// Continues with positions after this one, since the state may lack events up to it.
    pub(crate) fn skip_to(&mut self, position: u64) {
        self.rules.start = self.rules.start.max(position);
    }

    /// Drops all events, and continues with these `rules` after `position`. Each reader of an earlier
    /// position gets an error, since that position may belong to another state.
    pub(super) fn begin_anew(&mut self, rules: Rules, position: u64) {
        self.rules = Rules { start: position, ..rules };
        self.hosted.drop_all_until(position);
        self.built_in.drop_all_until(position);
    }

    /// Gives an error to each reader of hosted events whose position is below `position`. The hosted log
    /// continues after that position from the next step of the worker on.
    pub(super) fn end_hosted_readers(&mut self, position: u64) {
        // The leader learns from the change that its command was applied, even if the clock stands still.
        self.rules.hosted_start = position.max(self.rules.hosted_start + 1);
    }

    /// Returns the lowest position after which a reader can get hosted events.
    pub(crate) const fn hosted_start(&self) -> u64 {
        self.rules.hosted_start
    }

    /// Returns the position to which they have last skipped.
    pub(super) const fn start(&self) -> u64 {
        self.rules.start
    }

    /// Sets the limit. The hosted log follows it from the next step of the worker on.
    pub(super) fn set_limit(&mut self, bytes: u64) {
        self.rules.limit = bytes;
        if self.publishers.trim(bytes) {
            // This wakes their readers.
            self.built_in.next_number();
        }
        self.built_in.follow(self.rules);
    }

    /// Sets the age at which events are dropped.
    pub(super) fn set_keep(&mut self, keep_ms: u64, time_ms: u64) {
        self.rules.age = AgeLimit::new(keep_ms);
        self.advance(time_ms);
    }

    pub(crate) fn keep(&self) -> Option<Duration> {
        self.rules.age.map(|age| Duration::from_millis(age.keep_ms))
    }

    pub(super) fn erase_hosted(&mut self, names: &[ObjectName]) {
        self.hosted.erase(names);
    }

    pub(super) fn erase_built_in(&mut self, names: &[ObjectName]) {
        self.built_in.erase(names);
    }

    /// Makes the log of the built-in objects follow the rules at this time.
    pub(super) fn advance(&mut self, time_ms: u64) {
        self.rules.age = self.rules.age.map(|age| age.at(time_ms));
        self.built_in.follow(self.rules);
    }

    /// Takes a report of the worker on a step with these rules. Returns whether the log has changed.
    pub(super) fn add_hosted(&mut self, step: &StepRules, emitted: Option<&Emitted>) -> bool {
        let rules = step.rules;
        let mut has_changed = self.hosted.follow_renames(&step.catalog.renamed);
        has_changed |= self.hosted.follow(rules);
        let Some(Emitted { object, value, .. }) = emitted else { return has_changed };
        // The value shares the memory of a whole frame.
        self.hosted.append(object, bytes::Bytes::copy_from_slice(value), rules);
        true
    }

    /// Returns the name of a built-in or embedded object, if it publishes. `name` looks it up.
    pub(super) fn publisher<'a>(
        &self,
        name: impl FnOnce() -> Option<&'a ObjectName>,
    ) -> Option<&'a ObjectName> {
        if self.publishers.is_empty() {
            return None;
        }
        name().filter(|name| self.publishers.since(name).is_some())
    }

    /// Adds a change of an object that publishes.
    pub(super) fn add_change(&mut self, object: &ObjectName, change: &Output, version: Version) {
        match change.encode() {
            Ok(mut value) => {
                if (Version::V4..Version::V6).contains(&version) {
                    zones::remove(&mut value);
                }
                self.built_in.append(object, value, self.rules);
            }
            // Its readers must learn that they have missed it.
            Err(_) => self.stop_publishing(object),
        }
    }

    /// Makes a built-in or embedded object publish, unless it does.
    pub(super) fn start_publishing(&mut self, object: ObjectName, client: u64) {
        if self.publishers.since(&object).is_none() {
            // The new publisher takes its own position, which distinguishes its readers from the
            // readers of an earlier publisher.
            self.publishers.add(object, client, self.built_in.next_number(), self.rules.limit);
        }
    }

    /// Ends that. Its readers get an error.
    pub(super) fn stop_publishing(&mut self, object: &ObjectName) {
        if self.publishers.remove(object) {
            // This wakes them.
            self.built_in.next_number();
        }
    }

    /// Follows an upgrade that has given a class another name, or has removed it.
    pub(super) fn class_changed(&mut self, old: &str, new: Option<&str>) {
        self.publishers.class_changed(old, new);
    }

    pub(crate) const fn usage(&self) -> EventUsage {
        let (hosted, built_in) = (self.hosted.bytes(), self.built_in.bytes());
        EventUsage {
            limit: self.rules.limit,
            hosted,
            built_in,
            publishers: self.publishers.bytes(),
        }
    }
}

/// Checkpoints.
impl Events {
    pub(super) fn without_records(&self) -> Self {
        Self { rules: self.rules, ..Self::default() }
    }

    pub(super) fn save(&mut self, to: &mut Saving) {
        self.save_hosted(to);
        self.built_in.save(BUILT_IN, to);
        self.publishers.save(to);
    }

    pub(super) fn save_hosted(&mut self, to: &mut Saving) {
        self.hosted.save(HOSTED, to);
    }

    pub(super) fn load(&mut self, from: Loading<'_>) -> Result<(), RestoreError> {
        self.hosted = EventLog::load(HOSTED, from)?;
        self.hosted.load_classes(from)?;
        self.built_in = EventLog::load(BUILT_IN, from)?;
        self.publishers = Publishers::load(from)?;
        Ok(())
    }
}
