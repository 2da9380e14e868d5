//! Checks whether a history is linearizable: whether each call can have taken effect at one moment
//! between its start and its reply, so that a single object would have returned the same replies.
//!
//! The search is that of Wing and Gong, with Lowe's memory of visited states. It builds the order
//! from the front. A call may come next if no remaining call ended before it began. Keys are
//! independent objects and linearizability is local, so each key is searched alone.
//!
//! A call without a reply may take effect at any time after its start, or never. The search gives
//! up after a million positions, which fails a run of the torture test.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

use crate::history::{Answer, Call, Operation, State};

/// How many positions are tried for one key before the search gives up. That takes seconds.
/// Histories of a few hundred calls need far fewer.
const POSITIONS_MAX: usize = 1_000_000;

/// Why a history does not pass.
#[derive(Debug)]
pub enum Violation {
    /// No order of the calls explains the replies.
    NoOrder {
        /// The number of calls that the longest order explains.
        explained: usize,
        /// The state of the object after these calls.
        state: State,
        /// The calls that could come next. None of them fits.
        stuck: Vec<Operation>,
    },
    /// The search took too long.
    Undecided {
        /// The key that was searched.
        key: i64,
    },
}

/// Searches an order for each key.
pub fn check(history: &[Operation]) -> Result<(), Violation> {
    let mut keys = BTreeMap::<i64, Vec<Operation>>::new();
    for operation in history {
        keys.entry(operation.key).or_default().push(*operation);
    }
    keys.into_values().try_for_each(|operations| Search::new(operations).run())
}

struct Search {
    /// Calls with a reply, sorted by their start.
    answered: Vec<(Operation, u64)>,
    /// Calls without a reply that may have changed the state, sorted by their start.
    unanswered: Vec<Operation>,
    /// Start and end of the call that dequeued each item.
    dequeued: HashMap<i64, (u64, u64)>,
    seen: HashSet<Position>,
    /// The position that explains the most calls.
    best: Position,
}

/// A prefix of an order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Position {
    /// All answered calls before this index are in the order.
    first: usize,
    /// Indexes of later answered calls that are in the order, ascending.
    ahead: Vec<usize>,
    /// Indexes of unanswered calls that are in the order, ascending.
    unanswered: Vec<usize>,
    state: State,
}

impl Search {
    fn new(mut operations: Vec<Operation>) -> Self {
        operations.sort_by_key(|operation| operation.start);
        merge_unseen_writes(&mut operations);
        let dequeued = dequeued(&operations);
        for operation in &mut operations {
            // An item that was dequeued had been enqueued, even if that call has no reply.
            if let (Call::Enqueue(item), None) = (operation.call, operation.end) {
                operation.end = dequeued.get(&item).map(|(_, end)| (*end, Answer::Nothing));
            }
        }
        let answered: Vec<_> = operations
            .iter()
            .filter_map(|operation| operation.end.map(|(end, _)| (*operation, end)))
            .collect();
        // Omit unanswered calls that explain no reply: reads, and enqueues of items that no client
        // received. Each of them would multiply the positions.
        let was_received = |item| {
            let mut answers = answered.iter().filter_map(|(operation, _)| operation.end);
            answers.any(|(_, answer)| answer == Answer::Number(item))
        };
        operations.retain(|operation| match operation.call {
            _ if operation.end.is_some() => false,
            Call::Enqueue(item) => was_received(item),
            call => !call.only_reads(),
        });
        let (seen, best) = (HashSet::new(), Position::default());
        Self { answered, unanswered: operations, dequeued, seen, best }
    }

    fn run(mut self) -> Result<(), Violation> {
        let mut stack = vec![Position::default()];
        while let Some(position) = stack.pop() {
            if position.first == self.answered.len() {
                return Ok(());
            }
            if self.seen.len() > POSITIONS_MAX {
                let key = self.answered.first().map_or(0, |(call, _)| call.key);
                return Err(Violation::Undecided { key });
            }
            if position.explained() > self.best.explained() {
                self.best = position.clone();
            }
            // The position that is pushed last is tried first. Answered calls come before
            // unanswered ones, and the call that ended first before the others.
            for next in self.after(&position) {
                if self.seen.insert(next.clone()) {
                    stack.push(next);
                }
            }
        }
        let (candidates, _) = self.candidates(&self.best);
        Err(Violation::NoOrder {
            explained: self.best.explained(),
            stuck: candidates.iter().map(|nth| self.answered[*nth].0).collect(),
            state: self.best.state,
        })
    }

    /// The positions with one more call, the most promising last.
    fn after(&self, position: &Position) -> Vec<Position> {
        let (mut candidates, end_first) = self.candidates(position);
        let mut positions = self.with_unanswered(position, end_first);
        candidates.sort_by_key(|nth| std::cmp::Reverse(self.answered[*nth].1));
        for nth in candidates {
            let mut next = position.clone();
            let (operation, _) = self.answered[nth];
            if !self.in_turn(position, operation.call) {
                continue;
            }
            let answer = next.state.apply(operation.call);
            if operation.end.is_some_and(|(_, given)| given == answer) {
                next.take(nth);
                positions.push(next);
            }
        }
        positions
    }

    /// Whether all items that left the queue before this one have been enqueued already. The search
    /// would find that out itself, but only when the items are dequeued.
    fn in_turn(&self, position: &Position, call: Call) -> bool {
        let Call::Enqueue(item) = call else { return true };
        let Some((start, _)) = self.dequeued.get(&item) else { return true };
        let rest = self.answered.iter().enumerate().skip(position.first);
        let mut left = rest.filter(|(nth, _)| position.ahead.binary_search(nth).is_err());
        !left.any(|(_, (other, _))| match other.call {
            Call::Enqueue(other) => self.dequeued.get(&other).is_some_and(|(_, end)| end < start),
            _ => false,
        })
    }

    /// Answered calls that may come next, and the earliest end among them.
    fn candidates(&self, position: &Position) -> (Vec<usize>, u64) {
        let (mut candidates, mut end_first) = (Vec::new(), u64::MAX);
        let mut ahead = position.ahead.iter().peekable();
        for (nth, (operation, end)) in self.answered.iter().enumerate().skip(position.first) {
            if operation.start > end_first {
                break;
            }
            if ahead.next_if_eq(&&nth).is_none() {
                candidates.push(nth);
                end_first = end_first.min(*end);
            }
        }
        (candidates, end_first)
    }

    /// Positions with one more unanswered call. Of identical calls only the first is tried, because
    /// the others can come later.
    fn with_unanswered(&self, position: &Position, end_first: u64) -> Vec<Position> {
        let (mut positions, mut asked) = (Vec::new(), HashSet::new());
        for (nth, operation) in self.unanswered.iter().enumerate() {
            let taken = position.unanswered.binary_search(&nth);
            if operation.start > end_first {
                break;
            }
            if let Err(place) = taken
                && asked.insert(operation.call)
            {
                let mut next = position.clone();
                next.state.apply(operation.call);
                next.unanswered.insert(place, nth);
                // A call that changes nothing does not help.
                if next.state != position.state {
                    positions.push(next);
                }
            }
        }
        positions
    }
}

/// Gives one value to all unanswered writes whose values no call has read or compared. They can only explain a
/// failed swap, for which any of them will do, so the search need not try their subsets.
fn merge_unseen_writes(operations: &mut [Operation]) {
    let mut seen = HashSet::new();
    for operation in &*operations {
        match (operation.call, operation.end) {
            (Call::Read, Some((_, Answer::Number(value)))) | (Call::Swap { old: value, .. }, _) => {
                seen.insert(value);
            }
            (Call::Read | Call::Write(_), _) => {}
            // Other calls may compute with a value.
            _ => return,
        }
    }
    let mut first = None;
    for operation in operations.iter_mut().filter(|it| it.end.is_none()) {
        if let Call::Write(value) = &mut operation.call
            && !seen.contains(value)
        {
            *value = *first.get_or_insert(*value);
        }
    }
}

/// When each item was dequeued. Empty if an item was enqueued or dequeued twice, because the times
/// say little then.
fn dequeued(operations: &[Operation]) -> HashMap<i64, (u64, u64)> {
    let (mut came, mut left) = (HashSet::new(), HashMap::new());
    for operation in operations {
        let twice = match (operation.call, operation.end) {
            (Call::Enqueue(item), _) => !came.insert(item),
            (Call::Dequeue, Some((end, Answer::Number(item)))) => {
                left.insert(item, (operation.start, end)).is_some()
            }
            _ => false,
        };
        if twice {
            return HashMap::new();
        }
    }
    left
}

impl Position {
    fn explained(&self) -> usize {
        self.first + self.ahead.len()
    }

    /// Adds an answered call to the order.
    fn take(&mut self, nth: usize) {
        let place = self.ahead.binary_search(&nth).expect_err("each call is added once");
        self.ahead.insert(place, nth);
        let run = self.ahead.iter().zip(self.first..).take_while(|(nth, next)| *nth == next);
        let run = run.count();
        self.ahead.drain(..run);
        self.first += run;
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoOrder { explained, state, stuck } => {
                write!(f, "not linearizable: after {explained} calls, {state:?}, no call fits of")?;
                stuck.iter().try_for_each(|operation| write!(f, "\n    {operation}"))
            }
            Self::Undecided { key } => {
                write!(f, "key {key}: undecided after {POSITIONS_MAX} positions")
            }
        }
    }
}
