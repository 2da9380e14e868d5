//! The arguments and the result of [`Operation::ReadHistory`](crate::operation::Operation).
//!
//! A replica answers with one [`Page`]. The work for a page is limited, so it may be short or empty
//! although more records follow. Positions are equal on all replicas, so any of them can continue.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::history::{Position, Record, split};
use crate::value::{Arguments, Exception, FromValue, Value};

/// Maximum records in one page.
pub const PAGE_RECORDS_MAX: usize = 1000;

/// The module and the class of the exception of a replica that keeps no history.
const NO_HISTORY: (&str, &str) = ("concoord.exception", "NoHistoryError");

/// Selects records of the history. By default these are all that the client may read, newest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// Only this class: any of its names, with or without the module. Empty for the default class.
    pub class: Option<String>,
    /// Only the object with this name. Without `class`, it is one of the default class.
    pub name: Option<String>,
    /// Only what clients with this name in their token did.
    pub token: Option<String>,
    /// Only records from this time on, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// Only records before this time.
    pub until_ms: Option<u64>,
    /// Only records before this position.
    pub before: Option<Position>,
    /// Only records after this position, and the oldest first. `Position::default()` is before all.
    pub after: Option<Position>,
    /// Maximum records in the page. The default and the maximum are 1,000.
    pub limit: Option<usize>,
}

/// A part of the answer to a [`Query`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// Use [`Page::records`].
    #[doc(hidden)]
    pub encoded_records: Bytes,
    /// Where the next page starts; see [`Query::advance`]. `None` after the oldest record.
    pub next: Option<Position>,
    /// The end of the history. All later records come after this position.
    pub latest: Position,
    /// Whether records are missing between [`Query::after`] and the first record of this page.
    pub is_lost: bool,
    /// Before this position, the replica has nothing for the query.
    pub kept_from: Position,
    /// From this position on, the replica has all records.
    pub complete_from: Position,
    /// The time from which on the replica has all records, in milliseconds since 1970.
    pub complete_since_ms: u64,
    /// If a slow method holds records back: the time from which on they are not there yet.
    pub complete_until_ms: Option<u64>,
    /// The address of the replica.
    pub replica: String,
}

/// The answer to [`Request::History`](crate::message::Request::History).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryStatus {
    /// `None` if the replica keeps no history, or is not ready.
    pub usage: Option<HistoryUsage>,
    /// The members that may keep one. There are none in a cluster of version 1.
    pub members: Vec<Address>,
}

/// How much history a replica has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryUsage {
    /// Its limit in bytes.
    pub limit: u64,
    /// What it takes.
    pub bytes: u64,
    /// From this position on it has all records.
    pub complete_from: Position,
    /// The time from which on the replica has all records, in milliseconds since 1970.
    pub complete_since_ms: u64,
    /// How often records were lost because of the disk.
    pub failures: u64,
}

impl Query {
    /// Continues after a page. Returns whether more records may be there already. If not, a query
    /// with [`Query::after`] can be repeated later, to follow the history.
    pub fn advance(&mut self, page: &Page) -> bool {
        let Some(next) = page.next else { return false };
        if self.after.is_some() {
            self.after = Some(next);
            return next != page.latest;
        }
        self.before = Some(next);
        true
    }

    /// Selects only the record at a position.
    #[must_use]
    pub fn at(self, position: Position) -> Self {
        Self { after: Some(previous(position)), before: Some(following(position)), ..self }
    }

    /// Returns the arguments of the call. `concoord/_client/history_records.py` does the same in Python.
    #[doc(hidden)]
    #[must_use]
    pub fn to_arguments(&self) -> Arguments {
        let text = |position: Option<Position>| position.map(|it| it.to_string()).into();
        Arguments::from([
            self.class.clone().into(),
            self.name.clone().into(),
            self.token.clone().into(),
            self.since_ms.into(),
            self.until_ms.into(),
            text(self.before),
            text(self.after),
            self.limit.map(|limit| limit.min(PAGE_RECORDS_MAX)).into(),
        ])
    }

    /// Decodes the result of [`Query::to_arguments`]; `None` for other arguments.
    #[doc(hidden)]
    #[must_use]
    pub fn from_arguments(arguments: &Arguments) -> Option<Self> {
        let [class, name, token, since, until, before, after, limit] = &*arguments.positional
        else {
            return None;
        };
        let position = |value| optional::<&str>(value)?.map(str::parse).transpose().ok();
        Some(Self {
            class: optional(class)?,
            name: optional(name)?,
            token: optional(token)?,
            since_ms: optional(since)?,
            until_ms: optional(until)?,
            before: position(before)?,
            after: position(after)?,
            limit: optional::<u64>(limit)?.map(|it| it.min(PAGE_RECORDS_MAX as u64) as usize),
        })
    }
}

fn optional<'a, T: FromValue<'a>>(value: &'a Value) -> Option<Option<T>> {
    value.to()
}

impl Page {
    /// Returns the records, in the order of the query. Classes have their present names.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        split(&self.encoded_records).filter_map(Record::decode)
    }

    /// Encodes the page as a result.
    #[doc(hidden)]
    #[must_use]
    pub fn to_value(&self) -> Value {
        Value::Bytes(postcard::to_vec(self).expect("encoding into memory can't fail"))
    }

    /// Decodes the bytes in the result of [`Page::to_value`].
    #[doc(hidden)]
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

/// Returns the greatest position below this one, whether or not a record has it.
#[must_use]
pub const fn previous(Position { index, number }: Position) -> Position {
    match (index, number) {
        (0, 0) => Position { index, number },
        (_, 0) => Position { index: index - 1, number: u32::MAX },
        _ => Position { index, number: number - 1 },
    }
}

/// Returns the least position above this one.
#[must_use]
pub const fn following(Position { index, number }: Position) -> Position {
    match (index, number) {
        (u64::MAX, u32::MAX) => Position { index, number },
        (_, u32::MAX) => Position::after_entry(index),
        _ => Position { index, number: number + 1 },
    }
}

/// Returns the exception of a replica that keeps no history.
#[must_use]
pub fn no_history(message: String) -> Exception {
    Exception::of(NO_HISTORY.0, NO_HISTORY.1, message)
}

/// Whether an exception says that the replica keeps no history.
#[must_use]
pub fn is_no_history(exception: &Exception) -> bool {
    (&*exception.module, &*exception.name) == NO_HISTORY
}
