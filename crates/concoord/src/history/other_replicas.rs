//! Finds a replica with a longer history than that of the leader.

use std::collections::HashMap;
use std::thread;
use std::time::{Duration, Instant};

use concoord_protocol::address::Address;
use concoord_protocol::history::Position;
use concoord_protocol::history_query::{Page, Query, is_no_history};

use crate::{Bootstrap, Client, Error, Options};

/// How long a replica may take to say what it has, and how long that answer is used.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
const ANSWER_LIFETIME: Duration = Duration::from_secs(5);

/// How long a replica may take for a page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads a page from another replica if the history of the leader is off or too short.
///
/// It connects to nothing until then. Keep it for all pages of a query.
#[derive(Debug)]
pub struct OtherReplicas {
    bootstrap: Bootstrap,
    /// The replicas with a history, and from where on it is complete. The longest comes first.
    answers: Vec<(Position, Address)>,
    asked_at: Option<Instant>,
    /// Only these have a session.
    clients: HashMap<Address, Client>,
}

impl OtherReplicas {
    /// Takes the addresses and the key of the client that reads from the leader.
    #[must_use]
    pub fn new(bootstrap: Bootstrap) -> Self {
        Self { bootstrap, answers: Vec::new(), asked_at: None, clients: HashMap::new() }
    }

    /// Returns whether another replica may have more for a query than this result of
    /// [`Client::history`]. If not, [`Self::improve`] returns at once.
    #[must_use]
    pub fn may_help(query: &Query, read: &Result<Page, Error>) -> bool {
        let page = match read {
            Ok(page) => page,
            Err(Error::Raised(it)) => return is_no_history(it),
            Err(_) => return false,
        };
        let reaches_start = match query.after {
            Some(after) => after == Position::default(),
            None => page.next.is_none_or(|next| next < page.complete_from),
        };
        // The log of a new cluster begins after entry 1.
        let may_lack_start = page.complete_from > Position::after_entry(1)
            && page.complete_since_ms > query.since_ms.unwrap_or_default();
        page.is_lost || reaches_start && may_lack_start
    }

    /// Returns the result of [`Client::history`], or a better page of another replica. It blocks for
    /// some seconds if replicas don't answer.
    ///
    /// # Errors
    /// That of `read`, if no other replica has a page.
    pub fn improve(&mut self, query: &Query, read: Result<Page, Error>) -> Result<Page, Error> {
        if !Self::may_help(query, &read) {
            return read;
        }
        self.better_page(query, read.as_ref().ok()).map_or(read, Ok)
    }

    /// Returns another replica's page, if its history covers `page` and goes further back, or has
    /// records that `page` reports as lost.
    pub fn better_page(&mut self, query: &Query, page: Option<&Page>) -> Option<Page> {
        if self.asked_at.is_none_or(|at| at.elapsed() > ANSWER_LIFETIME) {
            self.answers = self.ask();
            self.asked_at = Some(Instant::now());
        }
        let mut answers = self.answers.clone();
        answers.retain(|(_, address)| page.is_none_or(|it| it.replica != address.to_string()));
        choose(&answers, query, page, |address| self.read(address, query))
    }

    fn read(&mut self, address: &Address, query: &Query) -> Option<Page> {
        let connect = || client_of(&self.bootstrap, address, PAGE_TIMEOUT);
        let result = self.clients.entry(address.clone()).or_insert_with(connect).history(query);
        if result.is_err() {
            self.clients.remove(address);
            // The next page must not wait for it again.
            self.answers.retain(|(_, it)| it != address);
            self.asked_at = Some(Instant::now());
        }
        result.ok()
    }

    /// Asks all replicas at the same time. This needs no session, so it writes nothing to the log.
    fn ask(&self) -> Vec<(Position, Address)> {
        let options = Options { timeout: PAGE_TIMEOUT, ..Options::default() };
        let status = Client::of(self.bootstrap.clone(), options).history_status();
        let members = status.unwrap_or_default().members;
        if members.len() < 2 {
            return Vec::new();
        }
        let ask = |address: Address| {
            let status = client_of(&self.bootstrap, &address, ASK_TIMEOUT).history_status().ok()?;
            Some((status.usage?.complete_from, address))
        };
        let mut answers: Vec<_> = thread::scope(|scope| {
            let spawn = |it| thread::Builder::new().spawn_scoped(scope, move || ask(it)).ok();
            let threads: Vec<_> = members.into_iter().filter_map(spawn).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()?).collect()
        });
        answers.sort_by_key(|(from, _)| *from);
        answers
    }
}

/// Reads from the replicas that may have more than `page`, until one has.
fn choose<T>(
    answers: &[(Position, T)],
    query: &Query,
    page: Option<&Page>,
    mut read: impl FnMut(&T) -> Option<Page>,
) -> Option<Page> {
    let is_better = |from: Position| page.is_none_or(|it| surpasses(from, it));
    // An answer tells only the last gap of a replica, so each one may have what is lost.
    let is_lost = page.is_some_and(|it| it.is_lost);
    let mut longer = None;
    for (_, replica) in answers.iter().filter(|(from, _)| is_lost || is_better(*from)) {
        let Some(other) = read(replica) else { continue };
        if is_lost && !other.is_lost && other.next > query.after {
            return Some(other);
        }
        let is_recent = page.is_none_or(|it| other.latest >= first_needed(query, it));
        if longer.is_none() && is_recent && is_better(other.complete_from) {
            longer = Some(other);
            if !is_lost {
                break;
            }
        }
    }
    longer
}

/// Returns where the query begins to read. A slow worker may keep a history from reaching that.
fn first_needed(query: &Query, page: &Page) -> Position {
    query.after.or(query.before).map_or(page.latest, |from| from.min(page.latest))
}

/// Whether a history that is complete from that position on has more than the replica of this page,
/// and lacks nothing that this one has before its own gaps.
fn surpasses(complete_from: Position, page: &Page) -> bool {
    complete_from < page.complete_from && complete_from <= page.kept_from
}

fn client_of(bootstrap: &Bootstrap, address: &Address, timeout: Duration) -> Client {
    Client::of(bootstrap.with_address(address), Options { timeout, ..Options::default() }).staying()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(kept_from: u64, complete_from: u64) -> Page {
        let [kept_from, complete_from] = [kept_from, complete_from].map(Position::after_entry);
        Page { kept_from, complete_from, complete_since_ms: 1, ..Page::default() }
    }

    #[test]
    fn page_is_replaced_only_by_a_history_that_has_all_of_it() {
        let is_replaced = |from, page| surpasses(Position::after_entry(from), &page);
        assert!(!is_replaced(150, page(1, 200)), "only the leader has what precedes its gap");
        assert!(!is_replaced(500, page(110, 910)));
        assert!(!is_replaced(200, page(200, 200)), "they are equal");
        assert!(is_replaced(1, page(1, 200)) && is_replaced(150, page(200, 200)));
    }

    /// Returns whether the page of the only other replica replaces that of the leader.
    fn replaces(other: &Page, leader: &Page, query: &Query) -> bool {
        let answers = [(other.complete_from, other.clone())];
        choose(&answers, query, Some(leader), |it| Some(it.clone())).is_some()
    }

    #[test]
    fn history_that_ends_early_replaces_only_pages_that_it_reaches() {
        let leader = Page { latest: Position::after_entry(900), ..page(200, 200) };
        let slow = Page { latest: Position::after_entry(500), ..page(1, 1) };
        let is_replaced = |before: Option<u64>| {
            let query = Query { before: before.map(Position::after_entry), ..Query::default() };
            replaces(&slow, &leader, &query)
        };
        assert_eq!([None, Some(801), Some(400)].map(is_replaced), [false, false, true]);
    }

    #[test]
    fn lost_records_come_from_a_replica_with_a_later_gap() {
        let query = Query { after: Some(Position::after_entry(99)), ..Query::default() };
        let leader = Page { is_lost: true, ..page(1, 110) };
        let other = Page { next: Some(Position::after_entry(899)), ..page(1, 910) };
        assert!(replaces(&other, &leader, &query));
        assert!(!replaces(&Page { is_lost: true, ..other }, &leader, &query));
    }

    #[test]
    fn nobody_is_asked_if_the_history_begins_with_the_cluster() {
        let may_help = |from| OtherReplicas::may_help(&Query::default(), &Ok(page(from, from)));
        assert_eq!([1, 2].map(may_help), [false, true]);
    }
}
