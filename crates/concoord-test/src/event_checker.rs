//! Checks that readers got each event exactly once and in order, and none of a call that failed.
//!
//! Each call publishes one unique item. Readers of the same object check each other by the positions,
//! and the times of the calls tell which events a reader must have, and which it must not have.

use std::collections::{BTreeMap, BTreeSet};

use crate::transaction::{Outcome, Transaction};

/// A call that publishes the item of its request.
pub type Publication = Transaction<i64, ()>;

/// Returns the key of a map under which an item is put.
#[must_use]
pub const fn key_of(item: i64) -> &'static str {
    ["a", "ab", "b"][item.rem_euclid(3) as usize]
}

/// The keys that a reader wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    All,
    Key(&'static str),
    Prefix(&'static str),
}

impl Keys {
    pub const SOME: [Self; 3] = [Self::All, Self::Key("a"), Self::Prefix("a")];

    fn wants(self, item: i64) -> bool {
        match self {
            Self::All => true,
            Self::Key(key) => key_of(item) == key,
            Self::Prefix(prefix) => key_of(item).starts_with(prefix),
        }
    }
}

/// What one reader has got, which started without a position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    pub keys: Keys,
    /// When it asked for its first position, and when it had that.
    pub start: (u64, u64),
    /// Its first position, and its last one.
    pub positions: (u64, u64),
    /// The position and the item of each event.
    pub events: Vec<(u64, i64)>,
    /// When it last asked and was told that it has all events; 0 if never.
    pub complete_at: u64,
}

impl Reading {
    #[must_use]
    pub const fn new(keys: Keys, start: (u64, u64), position: u64) -> Self {
        Self { keys, start, positions: (position, position), events: Vec::new(), complete_at: 0 }
    }
}

/// What is wrong with an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Anomaly {
    /// No call has published it, or its call has failed.
    FromFailedCall,
    Duplicate,
    /// Its position is too small, or its call had ended before that of an earlier event began.
    OutOfOrder,
    /// Another reader has another item at its position, or has it at another position.
    Disagreement,
    /// The reader has not asked for its key.
    Unwanted,
    /// Its call had ended before the reader started.
    BeforeStart,
    Missing,
}

/// Checks the readers of one object.
///
/// # Errors
/// The first anomaly, with the number of the reading and the item.
pub fn check_events(
    calls: &[Publication],
    readings: &[Reading],
) -> Result<(), (Anomaly, usize, i64)> {
    let calls: BTreeMap<i64, &Publication> = calls.iter().map(|it| (it.request, it)).collect();
    let (mut items, mut positions) = (BTreeMap::new(), BTreeMap::new());
    for (nth, reading) in readings.iter().enumerate() {
        check_reading(&calls, reading).map_err(|(anomaly, item)| (anomaly, nth, item))?;
        for &(position, item) in &reading.events {
            if *items.entry(position).or_insert(item) != item
                || *positions.entry(item).or_insert(position) != position
            {
                return Err((Anomaly::Disagreement, nth, item));
            }
        }
    }
    // This also covers calls without a reply.
    for (nth, Reading { keys, positions: (first, last), events, .. }) in readings.iter().enumerate()
    {
        let mut passed = items.range(first + 1..).take_while(|(position, _)| *position <= last);
        let is_missing = |event| events.binary_search(&event).is_err();
        if let Some((_, item)) = passed.find(|it| keys.wants(*it.1) && is_missing((*it.0, *it.1))) {
            return Err((Anomaly::Missing, nth, *item));
        }
    }
    Ok(())
}

fn check_reading(
    calls: &BTreeMap<i64, &Publication>,
    reading: &Reading,
) -> Result<(), (Anomaly, i64)> {
    let has_ended_before =
        |call: &Publication, time| call.outcome == Outcome::Committed(()) && call.end < time;
    let (mut seen, mut last_position, mut last_start) = (BTreeSet::new(), reading.positions.0, 0);
    for &(position, item) in &reading.events {
        let call = calls.get(&item).filter(|call| call.outcome != Outcome::Aborted);
        let call = call.ok_or((Anomaly::FromFailedCall, item))?;
        let anomalies = [
            (!seen.insert(item), Anomaly::Duplicate),
            (position <= last_position || has_ended_before(call, last_start), Anomaly::OutOfOrder),
            (!reading.keys.wants(item), Anomaly::Unwanted),
            (has_ended_before(call, reading.start.0), Anomaly::BeforeStart),
        ];
        if let Some((_, anomaly)) = anomalies.into_iter().find(|it| it.0) {
            return Err((anomaly, item));
        }
        (last_position, last_start) = (position, call.start.max(last_start));
    }
    let end = reading.complete_at.max(last_start);
    let mut due =
        calls.values().filter(|it| it.start > reading.start.1 && has_ended_before(it, end));
    let missing = due.find(|it| reading.keys.wants(it.request) && !seen.contains(&it.request));
    missing.map_or(Ok(()), |call| Err((Anomaly::Missing, call.request)))
}
