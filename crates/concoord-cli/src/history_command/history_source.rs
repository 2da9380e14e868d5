//! Chooses the replica whose history is read. That of the leader may be off, or too short.

use std::time::Duration;

use concoord::history::{Page, Query, is_no_history};
use concoord::{Client, Error, Options};

use crate::cluster_options::with_address;
use crate::exit::{Exit, Failure};

/// How long the other replicas may take to say what they have.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Source<'a> {
    /// It follows the leader.
    usual: &'a Client,
    boot: &'a str,
    timeout: Duration,
    /// The client of a replica with a better history.
    other: Option<Client>,
}

impl<'a> Source<'a> {
    pub(crate) const fn new(usual: &'a Client, boot: &'a str, timeout: Duration) -> Self {
        Self { usual, boot, timeout, other: None }
    }

    pub(super) fn read(&self, query: &Query) -> Result<Page, Error> {
        self.other.as_ref().unwrap_or(self.usual).history(query)
    }

    /// Reads a page. If the replica fails or lacks records, this looks for a better one.
    pub(super) fn read_without_gap(&mut self, query: &Query) -> Result<Page, Failure> {
        match self.read(query) {
            Ok(page) if !page.is_lost => Ok(page),
            Err(error) if self.other.is_none() && !lacks_history(&error) => Err(error.into()),
            Ok(_) | Err(_) => self.choose(query, 0),
        }
    }

    /// Chooses the usual replica if its history is complete since that time, and otherwise the one
    /// with the longest history. Returns its page.
    pub(super) fn choose(&mut self, query: &Query, since_ms: u64) -> Result<Page, Failure> {
        self.other = None;
        let usual = match self.usual.history(query) {
            Ok(page) if page.complete_since_ms <= since_ms => return Ok(page),
            Err(error) if !lacks_history(&error) => return Err(error.into()),
            usual => usual,
        };
        let rank = |page: &Page| (page.is_lost, page.complete_from);
        let best = self.ask_others(query)?.into_iter().min_by_key(|(_, page)| rank(page));
        if let Some((boot, page)) = best
            && !usual.as_ref().is_ok_and(|usual| rank(usual) <= rank(&page))
        {
            let timeout = self.timeout;
            self.other =
                Some(Client::of_replica(&boot, Options { timeout, ..Options::default() })?);
            return Ok(page);
        }
        usual.map_err(|error| Failure { exit: Exit::Refused, ..error.into() })
    }

    /// Returns the bootstrap and the page of each other replica that answers.
    fn ask_others(&self, query: &Query) -> Result<Vec<(String, Page)>, Error> {
        let status = self.usual.status()?;
        let members = status.view.iter().flat_map(|view| &view.members).map(|(member, _)| member);
        let others = members.filter(|it| !it.witness && it.id != status.replica.id);
        let ask = |boot: String| {
            let options = Options { timeout: ASK_TIMEOUT, ..Options::default() };
            let page = Client::of_replica(&boot, options).ok()?.history(query).ok()?;
            Some((boot, page))
        };
        Ok(std::thread::scope(|scope| {
            let boots = others.map(|member| with_address(self.boot, &member.address));
            let threads: Vec<_> = boots.map(|boot| scope.spawn(move || ask(boot))).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()?).collect()
        }))
    }
}

fn lacks_history(error: &Error) -> bool {
    matches!(error, Error::Raised(exception) if is_no_history(exception))
}
