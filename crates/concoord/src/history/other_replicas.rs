//! Finds a replica with a longer history than that of the leader.

use std::collections::HashMap;
use std::thread;
use std::time::{Duration, Instant};

use concoord_protocol::address::Address;
use concoord_protocol::history::Position;
use concoord_protocol::history_query::{Page, Query, is_no_history, of_old_release};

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
            Err(Error::Raised(it)) => return is_no_history(it) && *it != of_old_release(),
            Err(_) => return false,
        };
        let reaches_start = match query.after {
            Some(after) => after == Position::default(),
            None => page.next.is_none_or(|next| next < page.complete_from),
        };
        // Entry 1 is the first one of a cluster.
        let may_lack_start = page.complete_from > Position::after_entry(0)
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

    /// Returns the page of a replica that has all that this one has for the query, and more.
    pub fn better_page(&mut self, query: &Query, page: Option<&Page>) -> Option<Page> {
        if self.asked_at.is_none_or(|at| at.elapsed() > ANSWER_LIFETIME) {
            self.answers = self.ask();
            self.asked_at = Some(Instant::now());
        }
        let is_better = |complete_from| page.is_none_or(|page| surpasses(complete_from, page));
        while let Some((_, address)) = self.answers.first().filter(|(from, _)| is_better(*from)) {
            let connect = || client_of(&self.bootstrap, address, PAGE_TIMEOUT);
            match self.clients.entry(address.clone()).or_insert_with(connect).history(query) {
                Ok(other) if is_better(other.complete_from) => return Some(other),
                Ok(_) => {}
                Err(_) => {
                    self.clients.remove(address);
                    // The next page must not wait for it again.
                    self.asked_at = Some(Instant::now());
                }
            }
            self.answers.remove(0);
        }
        None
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

    #[test]
    fn nobody_is_asked_if_the_history_begins_with_the_cluster() {
        let may_help = |from| OtherReplicas::may_help(&Query::default(), &Ok(page(from, from)));
        assert_eq!([0, 1].map(may_help), [false, true]);
    }
}
