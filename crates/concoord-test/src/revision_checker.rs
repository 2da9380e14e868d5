//! The calls of etcd's clients on a few keys. Checks that they are linearizable, and that their
//! revisions follow real time.

use std::collections::HashSet;
use std::ops::Range;

use crate::checker::{self, Violation};
use crate::history::{Answer, Call, Operation};
use crate::transaction::{Outcome, Transaction};

/// Keys are the numbers below this one.
pub const KEYS: usize = 4;

/// The revision before the first write.
pub const FIRST_REVISION: i64 = 1;

pub type KeyCall = Transaction<Request, Reply>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub keys: Range<usize>,
    pub action: Action,
}

/// What a call does to all its keys, in one revision. No two calls write the same value, or 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Get,
    Put(i64),
    Delete,
    /// Puts `new` if the first key has the entry `old`.
    Swap {
        old: Entry,
        new: i64,
    },
    Compact(i64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub revision: i64,
    /// The entries of the keys before the call.
    pub before: Vec<Entry>,
}

/// A value with its revisions. The default is that of an absent key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub value: i64,
    pub created: i64,
    pub modified: i64,
    pub version: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    pub revision: i64,
    pub key: usize,
    pub entry: Entry,
    pub previous: Entry,
}

/// Why the calls do not pass. The numbers are their positions.
#[derive(Debug)]
pub enum Anomaly {
    NotLinearizable(Violation),
    /// The first call had ended when the second began, which has too low a revision.
    WentBack(usize, usize),
}

impl Request {
    /// Returns what the call changes in this revision, if its keys have these entries.
    #[must_use]
    pub fn changes(&self, before: &[Entry], revision: i64) -> Vec<Change> {
        let value = match self.action {
            Action::Put(value) => Some(value),
            Action::Swap { old, new } if before[0] == old => Some(new),
            Action::Delete => None,
            Action::Get | Action::Swap { .. } | Action::Compact(_) => return Vec::new(),
        };
        let change = |(key, &previous): (usize, &Entry)| {
            let created = if previous.version == 0 { revision } else { previous.created };
            let version = previous.version + 1;
            let entry = value.map(|value| Entry { value, created, modified: revision, version });
            Change { revision, key, entry: entry.unwrap_or_default(), previous }
        };
        self.keys.clone().zip(before).map(change).filter(|it| it.entry != it.previous).collect()
    }

    /// Whether the call with this reply has made a revision.
    #[must_use]
    pub fn has_written(&self, reply: &Reply) -> bool {
        !self.changes(&reply.before, reply.revision).is_empty()
    }
}

/// Returns the calls that have a reply, with their positions.
pub fn answered(calls: &[KeyCall]) -> impl Iterator<Item = (usize, &KeyCall, &Reply)> {
    calls.iter().enumerate().filter_map(|(nth, call)| match &call.outcome {
        Outcome::Committed(reply) => Some((nth, call, reply)),
        Outcome::Aborted | Outcome::Unknown => None,
    })
}

/// Checks the calls without the help of watchers.
///
/// # Errors
/// The first anomaly.
pub fn check_revisions(calls: &[KeyCall]) -> Result<(), Anomaly> {
    checker::check(&as_registers(calls)).map_err(Anomaly::NotLinearizable)?;
    let (mut by_start, mut by_end): (Vec<_>, Vec<_>) = answered(calls).map(|it| (it, it)).unzip();
    by_start.sort_by_key(|(_, call, _)| call.start);
    by_end.sort_by_key(|(_, call, _)| call.end);
    let (mut ended, mut highest) = (by_end.into_iter().peekable(), None);
    for (nth, call, reply) in by_start {
        while let Some((earlier, _, reply)) = ended.next_if(|(_, it, _)| it.end < call.start) {
            highest = highest.max(Some((reply.revision, earlier)));
        }
        let found = reply.revision - i64::from(call.request.has_written(reply));
        if let Some((_, earlier)) = highest.filter(|(revision, _)| *revision > found) {
            return Err(Anomaly::WentBack(earlier, nth));
        }
    }
    Ok(())
}

/// Makes each key a register, which is 0 while the key is absent.
fn as_registers(calls: &[KeyCall]) -> Vec<Operation> {
    let read = answered(calls).flat_map(|(_, _, reply)| &reply.before);
    let read: HashSet<i64> = read.map(|entry| entry.value).collect();
    let mut operations = Vec::new();
    for KeyCall { client, request, start, end, outcome } in calls {
        for (nth, key) in request.keys.clone().enumerate() {
            let (call, answer) = match (outcome, request.action) {
                (Outcome::Committed(reply), _) => {
                    let old = reply.before[nth].value;
                    let changes = request.changes(&reply.before, reply.revision);
                    match changes.iter().find(|it| it.key == key).map(|it| it.entry.value) {
                        Some(new) => (Call::Swap { old, new }, Some(Answer::Flag(true))),
                        None => (Call::Read, Some(Answer::Number(old))),
                    }
                }
                (Outcome::Unknown, Action::Delete) => (Call::Write(0), None),
                // Each reply has the values that it found. So a value that none has explains none.
                (Outcome::Unknown, Action::Put(new) | Action::Swap { new, .. })
                    if read.contains(&new) =>
                {
                    (Call::Write(new), None)
                }
                _ => continue,
            };
            let (key, end) = (key as i64, answer.map(|answer| (*end, answer)));
            operations.push(Operation { client: *client, key, call, start: *start, end });
        }
    }
    operations
}
