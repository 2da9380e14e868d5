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
    /// The replicas with a history, and since when it is complete. The longest comes first.
    answers: Vec<(u64, Address)>,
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
        page.is_lost || reaches_start && page.complete_since_ms > query.since_ms.unwrap_or_default()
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
        if self.asked_at.is_none_or(|at| at.elapsed() > ANSWER_LIFETIME) {
            self.answers = self.ask();
            self.asked_at = Some(Instant::now());
        }
        let rank = |page: &Page| (page.is_lost, page.complete_from);
        let mut best = read;
        for (since_ms, address) in &self.answers {
            let has_no_more = |best: &Page| {
                best.replica == address.to_string()
                    || !best.is_lost && best.complete_since_ms <= *since_ms
            };
            if best.as_ref().is_ok_and(has_no_more) || !Self::may_help(query, &best) {
                continue;
            }
            let connect = || client_of(&self.bootstrap, address, PAGE_TIMEOUT);
            match self.clients.entry(address.clone()).or_insert_with(connect).history(query) {
                Ok(page) if best.as_ref().is_ok_and(|best| rank(best) <= rank(&page)) => {}
                Ok(page) => best = Ok(page),
                Err(_) => {
                    self.clients.remove(address);
                    self.asked_at = None;
                }
            }
        }
        best
    }

    /// Asks all replicas at the same time. This needs no session, so it writes nothing to the log.
    fn ask(&self) -> Vec<(u64, Address)> {
        let options = Options { timeout: PAGE_TIMEOUT, ..Options::default() };
        let status = Client::of(self.bootstrap.clone(), options).history_status();
        let members = status.unwrap_or_default().members;
        if members.len() < 2 {
            return Vec::new();
        }
        let ask = |address: Address| {
            let status = client_of(&self.bootstrap, &address, ASK_TIMEOUT).history_status().ok()?;
            Some((status.usage?.complete_since_ms, address))
        };
        let mut answers: Vec<_> = thread::scope(|scope| {
            let spawn = |it| thread::Builder::new().spawn_scoped(scope, move || ask(it)).ok();
            let threads: Vec<_> = members.into_iter().filter_map(spawn).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()?).collect()
        });
        answers.sort_by_key(|(since_ms, _)| *since_ms);
        answers
    }
}

fn client_of(bootstrap: &Bootstrap, address: &Address, timeout: Duration) -> Client {
    Client::of(bootstrap.with_address(address), Options { timeout, ..Options::default() }).staying()
}
