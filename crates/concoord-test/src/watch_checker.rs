//! Checks that etcd's watchers got all changes of their keys: once, in order, and each revision in
//! one piece.
//!
//! The replies tell which call has made a revision. For calls without a reply the first watcher
//! tells it, so it must follow all keys to the end, and no compaction may pass it. A replay of these
//! calls gives the changes of each revision. All replies and all watchers must agree with it.
//!
//! That includes `prev_kv`, which only a compaction may delete, `compact_revision`, and progress
//! notifications, which come after all changes that they cover and never go back.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

use crate::revision_checker::{Action, Change, Entry, FIRST_REVISION, KEYS, KeyCall, answered};
use crate::transaction::Outcome;

/// What one watcher has got on all its streams. Each stream began after the last revision that the
/// watcher knew.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watching {
    pub keys: Range<usize>,
    /// Each with the time of its arrival.
    pub notices: Vec<(u64, Notice)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The events of one response.
    Changes(Vec<Change>),
    /// It has all changes up to this revision.
    Progress(i64),
    /// Its stream was cancelled with this `compact_revision`.
    Compacted(i64),
    /// It has read its keys at this revision, and continues from there.
    Read(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Anomaly {
    Duplicate,
    OutOfOrder,
    /// The changes of the revision came in several responses.
    Split,
    /// The change came after a progress notification that covers it.
    AfterProgress,
    Missing,
    /// No call has made this change or this revision, or the key is not watched.
    Invented,
    WrongPrevious,
    /// No compaction had this revision, or the watcher needed nothing before it.
    WrongCompaction,
    /// The call has not found the entries of its revision, or another write has the same revision.
    WrongReply,
}

/// An anomaly, the number of the watcher, and the revision. A wrong reply has the number of its call.
pub type Finding = (Anomaly, usize, i64);

/// The first anomaly of one watcher, and its revision.
type Checked = Result<(), (Anomaly, i64)>;

/// Checks the watchers. Each must have reached the last revision that a reply has.
///
/// # Errors
/// The first anomaly.
pub fn check_watches(calls: &[KeyCall], watchings: &[Watching]) -> Result<(), Finding> {
    let each = |check: &dyn Fn(&Watching) -> Checked| {
        watchings.iter().enumerate().try_for_each(|(nth, watching)| {
            check(watching).map_err(|(anomaly, revision)| (anomaly, nth, revision))
        })
    };
    each(&check_order)?;
    let replay = Replay::of(calls, &watchings[0]).map_err(|(it, revision)| (it, 0, revision))?;
    replay.check_replies()?;
    each(&|watching| replay.check_watcher(watching))
}

/// Checks what needs no other watcher and no call.
fn check_order(watching: &Watching) -> Result<(), (Anomaly, i64)> {
    let (mut seen, mut reached, mut progress) = (HashSet::new(), FIRST_REVISION, 0);
    for (_, notice) in &watching.notices {
        match *notice {
            Notice::Changes(ref changes) => {
                let before = reached;
                for &Change { revision, key, .. } in changes {
                    let anomalies = [
                        (!seen.insert((revision, key)), Anomaly::Duplicate),
                        (revision <= progress, Anomaly::AfterProgress),
                        (revision < reached, Anomaly::OutOfOrder),
                        (revision == before, Anomaly::Split),
                    ];
                    if let Some((_, anomaly)) = anomalies.into_iter().find(|it| it.0) {
                        return Err((anomaly, revision));
                    }
                    reached = revision;
                }
            }
            Notice::Progress(revision) | Notice::Read(revision) if revision < reached => {
                return Err((Anomaly::OutOfOrder, revision));
            }
            Notice::Progress(revision) => (reached, progress) = (revision, revision),
            Notice::Read(revision) => reached = revision,
            Notice::Compacted(_) => {}
        }
    }
    Ok(())
}

/// What has happened, revision by revision.
struct Replay<'a> {
    calls: &'a [KeyCall],
    states: BTreeMap<i64, [Entry; KEYS]>,
    changes: Vec<Change>,
    /// The call with a reply that has made each revision.
    writers: BTreeMap<i64, usize>,
    /// The last revision that a reply has.
    acknowledged: i64,
}

impl<'a> Replay<'a> {
    fn of(calls: &'a [KeyCall], first: &Watching) -> Result<Self, (Anomaly, i64)> {
        let writes = answered(calls).filter(|(_, call, reply)| call.request.has_written(reply));
        let writers: BTreeMap<_, _> = writes.map(|(nth, _, reply)| (reply.revision, nth)).collect();
        let acknowledged = answered(calls).map(|it| it.2.revision).fold(FIRST_REVISION, i64::max);
        let mut watched = BTreeMap::<i64, (u64, Vec<Change>)>::new();
        for (time, notice) in &first.notices {
            let Notice::Changes(changes) = notice else { continue };
            for change in changes {
                watched.entry(change.revision).or_insert((*time, Vec::new())).1.push(*change);
            }
        }
        // Of deletions that fit, the one with the fewest keys is taken. It fits least often later.
        let mut unknown: Vec<_> =
            calls.iter().filter(|it| it.outcome == Outcome::Unknown).collect();
        unknown.sort_by_key(|call| call.request.keys.len());

        let mut state = [Entry::default(); KEYS];
        let (mut states, mut changes) = (BTreeMap::from([(FIRST_REVISION, state)]), Vec::new());
        let last = watched.keys().copied().fold(acknowledged, i64::max);
        for revision in FIRST_REVISION + 1..=last {
            let made_by =
                |it: &KeyCall| it.request.changes(&state[it.request.keys.clone()], revision);
            let writer = if let Some(nth) = writers.get(&revision) {
                &calls[*nth]
            } else {
                let (time, got) = watched.get(&revision).ok_or((Anomaly::Missing, revision))?;
                let later = answered(calls).filter(|it| it.2.revision >= revision);
                let known_at = later.map(|it| it.1.end).fold(*time, u64::min);
                let effect = |it: &Change| (it.key, it.entry);
                let fits = |call: &&KeyCall| {
                    call.start < known_at
                        && made_by(call).iter().map(effect).eq(got.iter().map(effect))
                };
                unknown.remove(unknown.iter().position(fits).ok_or((Anomaly::Invented, revision))?)
            };
            for change in made_by(writer) {
                state[change.key] = change.entry;
                changes.push(change);
            }
            states.insert(revision, state);
        }
        Ok(Self { calls, states, changes, writers, acknowledged })
    }

    fn check_replies(&self) -> Result<(), Finding> {
        for (nth, call, reply) in answered(self.calls) {
            let has_written = call.request.has_written(reply);
            let state = self.states.get(&(reply.revision - i64::from(has_written)));
            if state.is_none_or(|state| state[call.request.keys.clone()] != reply.before)
                || has_written && self.writers[&reply.revision] != nth
            {
                return Err((Anomaly::WrongReply, nth, reply.revision));
            }
        }
        Ok(())
    }

    fn check_watcher(&self, watching: &Watching) -> Result<(), (Anomaly, i64)> {
        let mut reached = FIRST_REVISION;
        for (time, notice) in &watching.notices {
            let (got, until) = match *notice {
                Notice::Changes(ref got) => {
                    (&got[..], got.last().map_or(reached, |it| it.revision))
                }
                Notice::Progress(revision) => (&[][..], revision),
                Notice::Read(revision) => {
                    reached = revision;
                    continue;
                }
                Notice::Compacted(revision) => {
                    if revision <= reached + 1 || self.compactions(*time).all(|it| it != revision) {
                        return Err((Anomaly::WrongCompaction, revision));
                    }
                    continue;
                }
            };
            if !self.states.contains_key(&until) {
                return Err((Anomaly::Invented, until));
            }
            let first = self.changes.partition_point(|it| it.revision <= reached);
            let due = self.changes[first..].iter().take_while(|it| it.revision <= until);
            self.compare(got, due.filter(|it| watching.keys.contains(&it.key)), *time)?;
            reached = until;
        }
        if reached < self.acknowledged { Err((Anomaly::Missing, reached + 1)) } else { Ok(()) }
    }

    /// Compares the changes that came at this time with those that were due.
    fn compare<'b>(
        &self,
        got: &[Change],
        mut due: impl Iterator<Item = &'b Change>,
        time: u64,
    ) -> Result<(), (Anomaly, i64)> {
        for got in got {
            let due = due.next().ok_or((Anomaly::Invented, got.revision))?;
            if (due.revision, due.key) < (got.revision, got.key) {
                return Err((Anomaly::Missing, due.revision));
            }
            if *got != (Change { previous: got.previous, ..*due }) {
                return Err((Anomaly::Invented, got.revision));
            }
            // A compaction deletes the entries that were replaced up to its revision.
            let is_compacted = || self.compactions(time).any(|it| it >= got.revision);
            if got != due && !(got.previous == Entry::default() && is_compacted()) {
                return Err((Anomaly::WrongPrevious, got.revision));
            }
        }
        due.next().map_or(Ok(()), |due| Err((Anomaly::Missing, due.revision)))
    }

    /// Returns the revisions of the compactions that may have run before this time.
    fn compactions(&self, time: u64) -> impl Iterator<Item = i64> {
        self.calls.iter().filter_map(move |call| match call.request.action {
            Action::Compact(it) if call.start < time && call.outcome != Outcome::Aborted => {
                Some(it)
            }
            _ => None,
        })
    }
}
