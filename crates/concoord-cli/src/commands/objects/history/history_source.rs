//! Reads pages from the leader, or from a replica with a longer history.

use concoord::history::{OtherReplicas, Page, Query, Record};
use concoord::{Client, Error};

/// Pages, each with the number of its records that were taken.
pub(super) type Taken = Vec<(Page, usize)>;

pub(super) struct Source<'a> {
    client: &'a Client,
    others: OtherReplicas,
    /// The last page of the replica with the longest history.
    pub(super) longest: Option<Page>,
}

impl<'a> Source<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        Self { client, others: client.other_replicas(), longest: None }
    }

    pub(super) fn page(&mut self, query: &Query) -> Result<Page, Error> {
        let page = self.others.improve(query, self.client.history(query))?;
        let replaces =
            |it: &Page| it.replica == page.replica || it.complete_from > page.complete_from;
        if self.longest.as_ref().is_none_or(replaces) {
            // Going back, only the first page tells whether the newest records are there.
            let first = self.longest.as_ref().filter(|_| query.before.is_some()).unwrap_or(&page);
            self.longest =
                Some(Page { complete_until_ms: first.complete_until_ms, ..page.clone() });
        }
        Ok(page)
    }

    /// Reads records until `takes` refuses one.
    pub(super) fn take(
        &mut self,
        mut query: Query,
        mut takes: impl FnMut(&Record<'_>) -> bool,
    ) -> Result<Taken, Error> {
        let mut pages = Vec::new();
        loop {
            let page = self.page(&query)?;
            let taken = page.records().take_while(&mut takes).count();
            let continues = taken == page.records().count() && query.advance(&page);
            pages.push((page, taken));
            if !continues {
                return Ok(pages);
            }
        }
    }
}
