//! Checks that transactions over several lists are strictly serializable, in the manner of Elle
//! (Kingsbury and Alvaro).
//!
//! Lists only grow, and each item is appended once. So the longest read of a list shows the order
//! of its appends, and each other read shows its own place in that order. That gives the
//! [`Dependency`]s between transactions. If they have no cycle, and each read is sound by itself,
//! the transactions could have run one after the other. This needs no search.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use crate::transaction::{Outcome, Transaction};

/// A part of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Read {
        list: u64,
    },
    /// No other step of the history has the same item.
    Append {
        list: u64,
        item: i64,
    },
    /// Raises an exception.
    Fail,
}

/// Steps, with the result of each read among them.
pub type ListTransaction = Transaction<Vec<Step>, Vec<Vec<i64>>>;

/// Why one transaction must come before another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dependency {
    /// The second has appended after the first.
    Write,
    /// The second has read an item of the first.
    Read,
    /// The first has read a list without an item of the second.
    Anti,
    /// The first had its reply before the second began.
    RealTime,
}

/// What transactions must never see. `line` is the position of the reader in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Anomaly {
    /// No transaction has appended this item to this list.
    UnknownItem {
        line: usize,
        item: i64,
    },
    DuplicateItem {
        line: usize,
        item: i64,
    },
    /// The item is from a transaction that has aborted.
    AbortedRead {
        line: usize,
        item: i64,
    },
    /// The list ends with this item, but its transaction went on to append another one.
    IntermediateRead {
        line: usize,
        item: i64,
    },
    /// A read has seen this item, but not the item that the same transaction had appended before
    /// it.
    MisplacedItem {
        line: usize,
        item: i64,
    },
    /// The items of the reader in the list are not exactly those that it has appended so far, at
    /// the end.
    OwnItems {
        line: usize,
        list: u64,
    },
    /// The read is no prefix of the longest one.
    OtherOrder {
        line: usize,
        list: u64,
    },
    /// The item was acknowledged before the read began, but no read has it.
    LostItem {
        line: usize,
        item: i64,
    },
    /// Each of these transactions must come before the next one, and the last before the first.
    Cycle(Vec<(usize, Dependency)>),
}

/// Returns the anomalies of a history, with at most one cycle.
pub fn check_lists(history: &[ListTransaction]) -> Vec<Anomaly> {
    let mut checker = Checker {
        history,
        appends: HashMap::new(),
        earlier: vec![Vec::new(); history.len()],
        anomalies: Vec::new(),
    };
    for list in checker.lists().values() {
        list.reads.iter().for_each(|read| checker.check_read(read));
        checker.order(list);
    }
    checker.order_by_time();
    let cycle = find_cycle(&checker.earlier).map(Anomaly::Cycle);
    checker.anomalies.into_iter().chain(cycle).collect()
}

/// What the history says about one list.
#[derive(Default)]
struct List<'a> {
    reads: Vec<Read<'a>>,
    /// The items of all transactions that have not aborted.
    items: Vec<i64>,
}

struct Read<'a> {
    line: usize,
    list: u64,
    items: &'a [i64],
    /// What the reader had appended to the list before.
    own: Vec<i64>,
}

#[derive(Clone, Copy)]
struct Append {
    line: usize,
    list: u64,
    /// The item that the same transaction has appended to the list before.
    previous: Option<i64>,
    /// Whether the transaction appends no further item to the list.
    is_last: bool,
}

/// For each transaction, some of those that must come before it. The others follow from these.
type Graph = Vec<Vec<(usize, Dependency)>>;

struct Checker<'a> {
    history: &'a [ListTransaction],
    appends: HashMap<i64, Append>,
    earlier: Graph,
    anomalies: Vec<Anomaly>,
}

impl<'a> Checker<'a> {
    /// Sorts the steps by their lists, and notes the append of each item.
    fn lists(&mut self) -> BTreeMap<u64, List<'a>> {
        let mut lists: BTreeMap<u64, List<'a>> = BTreeMap::new();
        for (line, transaction) in self.history.iter().enumerate() {
            let mut own: HashMap<u64, Vec<i64>> = HashMap::new();
            let mut results = match &transaction.outcome {
                Outcome::Committed(results) => results.iter(),
                Outcome::Aborted | Outcome::Unknown => [].iter(),
            };
            for step in &transaction.request {
                match *step {
                    Step::Read { list } => {
                        let own = own.get(&list).cloned().unwrap_or_default();
                        let read = results.next().map(|items| Read { line, list, items, own });
                        lists.entry(list).or_default().reads.extend(read);
                    }
                    Step::Append { list, item } => {
                        let own = own.entry(list).or_default();
                        let previous = own.last().copied();
                        if let Some(previous) = previous {
                            self.appends.entry(previous).and_modify(|it| it.is_last = false);
                        }
                        own.push(item);
                        self.appends.insert(item, Append { line, list, previous, is_last: true });
                        if !must_abort(transaction) {
                            lists.entry(list).or_default().items.push(item);
                        }
                    }
                    Step::Fail => {}
                }
            }
        }
        lists
    }

    /// Checks what a read shows without any other read.
    fn check_read(&mut self, read: &Read<'_>) {
        let Read { line, list, .. } = *read;
        let mut seen = HashSet::new();
        for item in read.items.iter().copied() {
            let anomaly = match self.appends.get(&item).filter(|append| append.list == list) {
                None => Anomaly::UnknownItem { line, item },
                Some(_) if !seen.insert(item) => Anomaly::DuplicateItem { line, item },
                Some(append) if must_abort(&self.history[append.line]) => {
                    Anomaly::AbortedRead { line, item }
                }
                Some(Append { previous: Some(previous), .. }) if !seen.contains(previous) => {
                    Anomaly::MisplacedItem { line, item }
                }
                Some(_) => continue,
            };
            self.anomalies.push(anomaly);
        }
        let others = read.items.strip_suffix(&read.own[..]);
        match others.filter(|items| items.iter().all(|item| self.writer(*item) != Some(line))) {
            None => self.anomalies.push(Anomaly::OwnItems { line, list }),
            Some(&[.., item]) if self.appends.get(&item).is_some_and(|it| !it.is_last) => {
                self.anomalies.push(Anomaly::IntermediateRead { line, item });
            }
            Some(_) => {}
        }
    }

    /// Adds the dependencies that one list shows.
    fn order(&mut self, list: &List<'_>) {
        let reads = list.reads.iter().map(|read| read.items);
        let longest = reads.max_by_key(|items| items.len()).unwrap_or_default();
        for pair in longest.windows(2) {
            self.depend(self.writer(pair[0]), self.writer(pair[1]), Dependency::Write);
        }
        // If these have taken effect, they follow all others. If not, nothing depends on them.
        let unread: Vec<i64> =
            list.items.iter().copied().filter(|item| !longest.contains(item)).collect();
        for item in unread.iter().copied() {
            let last = longest.last().and_then(|last| self.writer(*last));
            self.depend(last, self.writer(item), Dependency::Write);
            let writer = &self.history[self.appends[&item].line];
            let later = list.reads.iter().find(|read| precedes(writer, &self.history[read.line]));
            self.anomalies.extend(later.map(|read| Anomaly::LostItem { line: read.line, item }));
        }
        for Read { line, list, items, .. } in &list.reads {
            let Some(missed) = longest.strip_prefix(*items) else {
                self.anomalies.push(Anomaly::OtherOrder { line: *line, list: *list });
                continue;
            };
            let last = items.last().and_then(|last| self.writer(*last));
            self.depend(last, Some(*line), Dependency::Read);
            for next in missed.get(..1).unwrap_or(&unread) {
                self.depend(Some(*line), self.writer(*next), Dependency::Anti);
            }
        }
    }

    /// Adds the dependencies of real time, except for those that follow from two others.
    fn order_by_time(&mut self) {
        let history = self.history;
        let mut ended: Vec<usize> = (0..history.len()).collect();
        ended.retain(|line| matches!(history[*line].outcome, Outcome::Committed(_)));
        ended.sort_by_key(|line| history[*line].end);
        for (line, transaction) in history.iter().enumerate() {
            let count = ended.partition_point(|it| history[*it].end < transaction.start);
            let mut latest_start = 0;
            for before in ended[..count].iter().rev().copied() {
                if history[before].end < latest_start {
                    break;
                }
                latest_start = latest_start.max(history[before].start);
                self.depend(Some(before), Some(line), Dependency::RealTime);
            }
        }
    }

    fn writer(&self, item: i64) -> Option<usize> {
        self.appends.get(&item).map(|append| append.line)
    }

    fn depend(&mut self, first: Option<usize>, second: Option<usize>, dependency: Dependency) {
        if let Some((first, second)) = first.zip(second).filter(|(first, second)| first != second) {
            self.earlier[second].push((first, dependency));
        }
    }
}

fn precedes(first: &ListTransaction, second: &ListTransaction) -> bool {
    matches!(first.outcome, Outcome::Committed(_)) && first.end < second.start
}

fn find_cycle(earlier: &Graph) -> Option<Vec<(usize, Dependency)>> {
    // Remove each transaction that no remaining one must follow. Only cycles and what precedes them
    // remain. The latest of these are likely to be on a cycle.
    let mut followers = vec![0_usize; earlier.len()];
    earlier.iter().flatten().for_each(|(line, _)| followers[*line] += 1);
    let mut free: Vec<usize> = (0..earlier.len()).filter(|line| followers[*line] == 0).collect();
    while let Some(line) = free.pop() {
        for (before, _) in &earlier[line] {
            followers[*before] -= 1;
            if followers[*before] == 0 {
                free.push(*before);
            }
        }
    }
    let mut remaining = (0..earlier.len()).rev().filter(|line| followers[*line] > 0);
    remaining.find_map(|line| shortest_cycle(earlier, line))
}

/// Searches backwards from a transaction, breadth first, until it meets that one again.
fn shortest_cycle(earlier: &Graph, start: usize) -> Option<Vec<(usize, Dependency)>> {
    let mut next = HashMap::new();
    let mut queue = VecDeque::from([start]);
    while !next.contains_key(&start) {
        let line = queue.pop_front()?;
        for (before, dependency) in &earlier[line] {
            next.entry(*before).or_insert_with(|| {
                queue.push_back(*before);
                (line, *dependency)
            });
        }
    }
    let (mut cycle, mut line) = (Vec::new(), start);
    while cycle.is_empty() || line != start {
        cycle.push((line, next[&line].1));
        line = next[&line].0;
    }
    Some(cycle)
}

/// Whether a transaction must have no effect. One with a failing step aborts even without a reply.
fn must_abort(transaction: &ListTransaction) -> bool {
    transaction.outcome == Outcome::Aborted || transaction.request.contains(&Step::Fail)
}
