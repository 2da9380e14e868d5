//! The history: which client changed an object, when, and with which outcome.
//!
//! ```no_run
//! use concoord::history::Query;
//!
//! # fn main() -> Result<(), concoord::Error> {
//! let client = concoord::Client::connect("127.0.0.1:14000", concoord::Options::default())?;
//! let (class, name) = (Some("Lock".into()), Some("deploy".into()));
//! let mut query = Query { class, name, ..Query::default() };
//! let mut others = client.other_replicas();
//! loop {
//!     let page = others.improve(&query, client.history(&query))?;
//!     for record in page.records() {
//!         println!("{} {} {}", record.time_ms, record.act.method, record.act.outcome.word());
//!     }
//!     if !query.advance(&page) {
//!         break;
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! To follow the history, set [`Query::after`] to [`Page::latest`], and pause where this loop ends.

mod other_replicas;

pub use concoord_protocol::call::{Origin, SessionId};
pub use concoord_protocol::history::{
    Act, Caller, InvalidPosition, Kept, Kind, Position, Record, Status,
};
pub use concoord_protocol::history_query::{Page, Query, is_no_history};
use concoord_protocol::operation::Operation;

pub use self::other_replicas::OtherReplicas;
use crate::finding::options_for;
use crate::{Client, Error, ObjectName, Value, ValueError};

const METHOD: &str = Operation::ReadHistory.method();

impl Client {
    /// Returns a page of the history of the replica that this client is connected to. It has all
    /// calls that were answered before, unless it has [`Page::complete_until_ms`]. The token needs the
    /// right `admin` on each object.
    ///
    /// # Errors
    /// [`Error::Raised`] if the replica [keeps no history](is_no_history). See [`Error`] for others.
    pub fn history(&self, query: &Query) -> Result<Page, Error> {
        let (options, timeout) = (options_for(&ObjectName::default()), self.options().timeout);
        page_of(self.call_as(&options, METHOD, &query.to_arguments(), timeout, &mut || false))
    }

    /// Returns what completes the pages of [`Client::history`] from other replicas.
    #[must_use]
    pub fn other_replicas(&self) -> OtherReplicas {
        OtherReplicas::new(self.bootstrap().clone())
    }
}

#[cfg(feature = "tokio")]
impl crate::tokio::Client {
    /// Returns a page of the history, as [`Client::history`] does, but within `timeout`.
    ///
    /// # Errors
    /// As [`Client::history`].
    pub async fn history(
        &self,
        query: &Query,
        timeout: std::time::Duration,
    ) -> Result<Page, Error> {
        let options = options_for(&ObjectName::default());
        page_of(self.call_as(&options, METHOD, &query.to_arguments(), timeout).await)
    }
}

fn page_of(result: Result<Value, Error>) -> Result<Page, Error> {
    let page = result?.to().and_then(Page::decode);
    page.ok_or_else(|| {
        Error::Decode(ValueError::Malformed("a page of the history was expected".into()))
    })
}
