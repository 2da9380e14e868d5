//! Searches the indexes of hosted classes, for tokio.

use std::time::Duration;

use concoord_protocol::operation::Operation;

use super::Client;
use crate::indexes::{PartialCounts, Wanted};
use crate::{CountPage, Error, Find, Page, Value, ValuePage};

#[expect(clippy::missing_errors_doc, reason = "each method has the errors of a call")]
impl Client {
    /// Returns one page of a search, as [`crate::Client::find`] does.
    pub async fn find(&self, find: &Find) -> Result<Page, Error> {
        self.find_within(find, self.options.timeout).await
    }

    /// Returns how many rows a search has, as [`crate::Client::count`] does.
    pub async fn count(&self, find: &Find) -> Result<u64, Error> {
        self.count_within(find, self.options.timeout).await
    }

    /// Returns one page of values, as [`crate::Client::distinct`] does.
    pub async fn distinct(&self, find: &Find) -> Result<ValuePage, Error> {
        self.distinct_within(find, self.options.timeout).await
    }

    /// Like [`Client::distinct`], with another timeout.
    pub async fn distinct_within(
        &self,
        find: &Find,
        timeout: Duration,
    ) -> Result<ValuePage, Error> {
        ValuePage::read(self.read_index(find, Wanted::Distinct, timeout).await?)
    }

    /// Returns one page of values and counts, as [`crate::Client::distinct_counts`] does.
    pub async fn distinct_counts(&self, find: &Find) -> Result<CountPage, Error> {
        self.distinct_counts_within(find, self.options.timeout).await
    }

    /// Like [`Client::distinct_counts`], with another timeout for each request.
    pub async fn distinct_counts_within(
        &self,
        find: &Find,
        timeout: Duration,
    ) -> Result<CountPage, Error> {
        let page = self.read_index(find, Wanted::Counts, timeout).await?;
        let partial = PartialCounts::read(find, page)?;
        let rest = match &partial.rest {
            Some(rest) => self.add_up(rest, Wanted::RestOfCount, timeout).await?,
            None => 0,
        };
        Ok(partial.complete(rest))
    }

    /// Like [`Client::find`], with another timeout.
    pub async fn find_within(&self, find: &Find, timeout: Duration) -> Result<Page, Error> {
        Page::read(self.read_index(find, Wanted::Rows, timeout).await?)
    }

    /// Like [`Client::count`], with another timeout for each request.
    pub async fn count_within(&self, find: &Find, timeout: Duration) -> Result<u64, Error> {
        self.add_up(find, Wanted::Count, timeout).await
    }

    /// Repeats a request that counts until all rows are counted.
    async fn add_up(&self, find: &Find, wanted: Wanted, timeout: Duration) -> Result<u64, Error> {
        let (mut rest, mut total) = (find.clone(), 0);
        loop {
            let counted = self.read_index(&rest, wanted, timeout).await?;
            total += rest.advance(counted)?;
            if rest.after.is_none() {
                return Ok(total);
            }
        }
    }

    async fn read_index(
        &self,
        find: &Find,
        wanted: Wanted,
        timeout: Duration,
    ) -> Result<Value, Error> {
        let (options, arguments) = find.to_call(wanted);
        self.call_as(&options, Operation::Find.method(), &arguments, timeout).await
    }
}
