//! Searches the indexes of hosted classes, for tokio.

use std::time::Duration;

use concoord_protocol::operation::Operation;

use super::Client;
use crate::{Error, Find, Page, Value};

#[expect(clippy::missing_errors_doc, reason = "each method has those of a call")]
impl Client {
    /// Returns one page of a search, as [`crate::Client::find`] does.
    pub async fn find(&self, find: &Find) -> Result<Page, Error> {
        self.find_within(find, self.options.timeout).await
    }

    /// Returns how many rows a search has, as [`crate::Client::count`] does.
    pub async fn count(&self, find: &Find) -> Result<u64, Error> {
        self.count_within(find, self.options.timeout).await
    }

    /// Like [`Client::find`], with another timeout.
    pub async fn find_within(&self, find: &Find, timeout: Duration) -> Result<Page, Error> {
        Page::read(self.read_index(find, false, timeout).await?)
    }

    /// Like [`Client::count`], with another timeout for each request.
    pub async fn count_within(&self, find: &Find, timeout: Duration) -> Result<u64, Error> {
        let (mut rest, mut total) = (find.clone(), 0);
        loop {
            let counted = self.read_index(&rest, true, timeout).await?;
            total += rest.advance(counted)?;
            if rest.after.is_none() {
                return Ok(total);
            }
        }
    }

    async fn read_index(
        &self,
        find: &Find,
        counts: bool,
        timeout: Duration,
    ) -> Result<Value, Error> {
        let (options, arguments) = find.to_call(counts);
        self.call_as(&options, Operation::Find.method(), &arguments, timeout).await
    }
}
