//! Events: values that objects publish, and that clients read without log entries.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::value::{Arguments, Exception, Value};

/// The bytes of events that a new cluster keeps of its hosted objects, and also of the others.
pub const KEPT_BYTES_DEFAULT: u64 = 32 << 20;

/// The least such limit that an operator may set.
pub const KEPT_BYTES_MIN: u64 = 64 << 10;

/// The keyword argument of [`Operation::SetQuotas`](crate::operation::Operation::SetQuotas) that sets
/// this limit.
pub const LIMIT_KEYWORD: &str = "events";

/// A value that an object has published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// It is equal on all replicas, below 2^53, and greater than that of the object's earlier events.
    pub position: u64,
    /// The encoded value.
    pub value: Bytes,
}

/// Which events of an object a reader wants. Only a `Map` has keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventFilter {
    /// All events of the object.
    #[default]
    All,
    /// The events of one key of a `Map`. The bytes are the encoded key.
    Key(Bytes),
    /// The events of the keys of a `Map` that begin with this encoded `str` or `bytes`.
    Prefix(Bytes),
    /// The events of all objects of the hosted class, from version 3 on. The value of each event is
    /// a pair: the name of its object, and the encoded value.
    Class,
}

/// The next events of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPage {
    /// The events, in order.
    pub events: Vec<Event>,
    /// No further event has a position up to this one. The reader continues after it.
    pub cursor: u64,
}

/// How many bytes of events a replica keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventUsage {
    /// The limit in bytes, which applies to each of the other fields separately.
    pub limit: u64,
    /// The bytes of the events of hosted objects.
    pub hosted: u64,
    /// The bytes of the events of built-in and embedded objects.
    pub built_in: u64,
    /// What the list of the built-in and embedded objects that publish takes.
    pub publishers: u64,
}

/// The keyword for the age at which events are dropped, in milliseconds. With 0, they have no such limit.
pub const KEEP_KEYWORD: &str = "events_keep_ms";

/// Returns that age, if the arguments of an operator have one.
///
/// # Errors
/// `ValueError` if it is no such number.
pub fn chosen_keep_ms(arguments: &Arguments) -> Result<Option<u64>, Exception> {
    match arguments.keyword.iter().find(|(name, _)| name == KEEP_KEYWORD) {
        None => Ok(None),
        Some((_, Value::Int(ms @ (0 | 1000..)))) => Ok(Some(ms.unsigned_abs())),
        Some(_) => Err(Exception::builtin("ValueError", "events are kept for at least a second")),
    }
}

/// Returns the limit in the arguments of an operator, if they have one.
///
/// # Errors
/// `ValueError` if it is no size of at least [`KEPT_BYTES_MIN`].
pub fn chosen_limit(arguments: &Arguments) -> Result<Option<u64>, Exception> {
    match arguments.keyword.iter().find(|(name, _)| name == LIMIT_KEYWORD) {
        None => Ok(None),
        Some((_, Value::Int(bytes @ 1..))) if bytes.unsigned_abs() >= KEPT_BYTES_MIN => {
            Ok(Some(bytes.unsigned_abs()))
        }
        Some(_) => Err(Exception::builtin("ValueError", "the limit of events is at least 64 KiB")),
    }
}
