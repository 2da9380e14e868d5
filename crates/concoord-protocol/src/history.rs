//! The records of the history, which says which client changed an object, when, and how.
//!
//! Each replica derives them from the entries that it applies, so their positions are equal on all
//! replicas. They are no part of the replicated state. A record is decoded without copying.
//!
//! There is no record of a read, a watch, a repeated call, a creation or removal that finds nothing
//! to do, or a call that never reaches the log. `__concoord_lost__` runs on every object of its
//! class, so it has a record only if it raises, returns a value, or changes another object.

mod kept;

use std::fmt;
use std::io::Write;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::kept::{KEPT_BYTES_MAX, Kept, OMISSION};
use crate::call::{CallId, EncodedOrigin, Origin, Outcome, SessionId};
use crate::operation::Operation;
use crate::value::{Exception, Value, shortened};
use crate::warnings::Warned;

/// The place of a record in the history. Its text is `INDEX.NUMBER`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Position {
    /// The index of the log entry. After a restore or `force-solo`, a large number is added.
    pub index: u64,
    /// How many records of that entry come before it.
    pub number: u32,
}

impl Position {
    /// Returns the position that follows all records of an entry.
    #[must_use]
    pub const fn after_entry(index: u64) -> Self {
        Self { index: index + 1, number: 0 }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index, self.number)
    }
}

/// A text is no [`Position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a position of the history has two numbers, as in 1200.3")]
pub struct InvalidPosition;

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let parse = |(index, number): (&str, &str)| {
            Some(Self { index: index.parse().ok()?, number: number.parse().ok()? })
        };
        text.split_once('.').and_then(parse).ok_or(InvalidPosition)
    }
}

/// All records of a range of positions. There may be none.
///
/// A batch that does not begin where the last one has ended follows a restart or a gap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The beginning of the range.
    pub from: Position,
    /// The first position after the range.
    pub until: Position,
    /// The records in order, for [`split`].
    pub records: Bytes,
}

/// A record of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record<'a> {
    /// Its position.
    pub position: Position,
    /// The time of its entry, milliseconds since 1970. It never decreases.
    pub time_ms: u64,
    /// The [number](Position::number) of the record that encloses or has caused it, in the same entry.
    pub parent: Option<u32>,
    /// What has happened.
    #[serde(borrow)]
    pub act: Act<'a>,
}

impl<'a> Record<'a> {
    /// Decodes a part that [`split`] has returned.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }

    /// Appends the record as a part for [`split`].
    pub fn append_to(&self, to: &mut Vec<u8>) {
        append_part(to, |to| encode(self, to));
    }

    /// Returns the position of the record that encloses or has caused this one.
    #[must_use]
    pub fn parent_position(&self) -> Option<Position> {
        self.parent.map(|number| Position { number, ..self.position })
    }
}

/// Appends a value to `to`, in the encoding of history records. A struct is encoded as its fields,
/// one after the other.
pub fn encode(value: &impl Serialize, to: &mut Vec<u8>) {
    postcard::serialize_with_flavor(value, to).expect("encoding into memory can't fail");
}

/// Appends what `write` appends, after its length in two bytes (little-endian).
pub fn append_part(to: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = to.len();
    to.extend_from_slice(&[0; 2]);
    write(to);
    let (length, part) =
        to.split_at_mut(start).1.split_first_chunk_mut().expect("it was just written");
    *length = u16::try_from(part.len()).expect("all fields of a record are short").to_le_bytes();
}

/// Returns the parts that [`append_part`] has written, without their lengths. It ends before a part
/// that is incomplete.
pub fn split(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk()?;
        let (part, rest) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
        bytes = rest;
        Some(part)
    })
}

/// What has happened to an object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Act<'a> {
    /// Its kind.
    pub kind: Kind,
    /// The class, by its name at that time. It is empty if the act concerns no single class.
    pub class: &'a str,
    /// The name of the object.
    pub name: &'a str,
    /// The method. It is empty if there is none, or if it is unknown: a wait at a built-in object
    /// may have begun before the replica's state was loaded.
    pub method: &'a str,
    /// Who has called, or whose wait, lease or session has ended.
    #[serde(borrow)]
    pub caller: Option<Caller<'a>>,
    /// The arguments.
    #[serde(borrow)]
    pub arguments: Kept<'a>,
    /// Whether a transaction or an atomic method around it has failed, so that it has no effect.
    pub is_undone: bool,
    /// How it has ended. This is the last field, so that it can be encoded later.
    #[serde(borrow)]
    pub outcome: Status<'a>,
}

impl<'a> Act<'a> {
    /// Begins the act of a client's call. For an operation, it has only the kind and no method.
    #[must_use]
    pub fn call(class: &'a str, name: &'a str, method: &'a str) -> Self {
        let kinds = [
            (Operation::Create, Kind::Creation),
            (Operation::Remove, Kind::Removal),
            (Operation::Erase, Kind::Removal),
            (Operation::Transaction, Kind::Transaction),
        ];
        let operation = kinds.into_iter().find(|(operation, _)| operation.method() == method);
        let (kind, method) = operation.map_or((Kind::Call, method), |(_, kind)| (kind, ""));
        Self { kind, class, name, method, ..Self::default() }
    }

    /// Decodes what [`encode`] has written.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

/// The kinds of [`Act`]. Their order is their encoding on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A client has called a method, alone or in a transaction.
    #[default]
    Call,
    /// A method has called one through `concoord.get`.
    InnerCall,
    /// A client has created the object with arguments.
    Creation,
    /// The object was removed.
    Removal,
    /// A transaction. Its calls follow.
    Transaction,
    /// A timer of the object has fired.
    Timer,
    /// A hook of a hosted object has run, or a call of `call_when_lost`.
    Hook,
    /// A parked call has ended.
    WaitEnd,
    /// The timeout of a parked call has passed.
    Timeout,
    /// A timer has ended what a session held.
    LeaseEnd,
    /// The object has released what a session held, since the session has ended.
    SessionEnd,
    /// The code or the classes have changed. The result names the classes.
    Upgrade,
    /// A step has made more inner calls than are recorded. The result is the number of the others.
    Omission,
}

impl Kind {
    /// Returns the name that clients show.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Call => "call",
            Self::InnerCall => "inner_call",
            Self::Creation => "creation",
            Self::Removal => "removal",
            Self::Transaction => "transaction",
            Self::Timer => "timer",
            Self::Hook => "hook",
            Self::WaitEnd => "wait_end",
            Self::Timeout => "timeout",
            Self::LeaseEnd => "lease_end",
            Self::SessionEnd => "session_end",
            Self::Upgrade => "upgrade",
            Self::Omission => "omission",
        }
    }
}

/// The client of an [`Act`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller<'a> {
    /// Its session.
    pub session: SessionId,
    /// The number of the call in the session, or 0. The two records of a parked call have the same.
    pub sequence: u64,
    /// The bytes of an [`EncodedOrigin`].
    #[serde(serialize_with = "kept::as_bytes")]
    pub encoded_origin: &'a [u8],
}

impl<'a> Caller<'a> {
    /// Creates the caller of that call.
    #[must_use]
    pub const fn new(CallId { session, sequence }: CallId, encoded_origin: &'a [u8]) -> Self {
        Self { session, sequence, encoded_origin }
    }

    /// Returns the name in the token, the host and the program, if they are known.
    #[must_use]
    pub fn origin(&self) -> Option<Origin> {
        EncodedOrigin::decode(self.encoded_origin)
    }

    /// Returns only the name in the token, without copying it. An operator has none.
    #[must_use]
    pub fn token(&self) -> Option<&'a str> {
        postcard::take_from_bytes(self.encoded_origin).ok()?.0
    }
}

/// How an [`Act`] has ended. The order is the encoding on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status<'a> {
    /// It has taken place, and has no result.
    #[default]
    Done,
    /// The method has returned this value.
    Returned(#[serde(borrow)] Kept<'a>),
    /// The method has raised an exception: its module, its class, and the list of its `args`.
    Raised(&'a str, &'a str, #[serde(borrow)] Kept<'a>),
    /// The call was refused, skipped or cancelled, for this reason.
    Refused(&'a str),
    /// The call is parked. Another record says how it has ended.
    Waiting,
    /// The client has closed its session.
    Closed,
    /// The session or the lease has expired.
    Expired,
}

impl<'a> Status<'a> {
    /// Returns what the history keeps of an outcome. It may use `space`.
    pub fn of(outcome: &'a Outcome, space: &'a mut Vec<u8>) -> Self {
        let short = |text: &'a str| text.split_at(text.floor_char_boundary(KEPT_BYTES_MAX)).0;
        match outcome {
            Outcome::Returned(value) => Self::Returned(Kept::of(Warned::split(value).value, space)),
            Outcome::Raised(exception) => {
                let (module, name, args) =
                    shortened::split_exception(Warned::split(exception).value).unwrap_or_default();
                Self::Raised(short(module), short(name), Kept::of(args, space))
            }
            Outcome::Refused(refusal) => {
                space.clear();
                write!(space, "{refusal}").expect("a buffer takes all bytes");
                Self::Refused(short(str::from_utf8(space).unwrap_or_default()))
            }
        }
    }

    /// Returns what the history keeps of an outcome whose values are not recorded.
    pub fn of_unrecorded(outcome: &'a Outcome, space: &'a mut Vec<u8>) -> Self {
        match outcome {
            Outcome::Returned(_) => Self::Returned(Kept::Hidden),
            Outcome::Raised(_) | Outcome::Refused(_) => Self::of(outcome, space).hidden(),
        }
    }

    /// Returns the same without any value.
    #[must_use]
    pub fn hidden(self) -> Self {
        match self {
            Self::Returned(_) => Self::Returned(Kept::Hidden),
            Self::Raised(module, name, _) => Self::Raised(module, name, Kept::Hidden),
            // The details may quote an argument.
            Self::Refused(reason) => Self::Refused(reason.split(": ").next().unwrap_or_default()),
            Self::Done | Self::Waiting | Self::Closed | Self::Expired => self,
        }
    }

    /// Returns the exception that was raised. If its values are hidden, it has no `args`.
    #[must_use]
    pub fn exception(&self) -> Option<Exception> {
        let Self::Raised(module, name, args) = *self else { return None };
        let args = if let Some(Value::List(args)) = args.value() { args } else { Vec::new() };
        Some(Exception { module: module.into(), name: name.into(), args, ..Exception::default() })
    }

    /// Returns the name that clients show.
    #[must_use]
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Returned(_) => "returned",
            Self::Raised(..) => "raised",
            Self::Refused(_) => "refused",
            Self::Waiting => "waiting",
            Self::Closed => "closed",
            Self::Expired => "expired",
        }
    }
}

/// What only the worker knows about a step. It sends these in the order of the history, as
/// [parts](append_part) of [`StepProgress::Noted`](crate::message::StepProgress::Noted).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Note<'a> {
    /// An act, such as an inner call, with its nesting depth: the number of acts that enclose it.
    /// The replica adds the origin of its caller, and how a session has ended.
    Act(u8, #[serde(borrow)] Act<'a>),
    /// The place of the record of the step itself, which the replica writes. Without this note, that
    /// record comes last, and shows no values.
    Own {
        /// Whether the arguments must be left out.
        hides_arguments: bool,
        /// Whether the values of the outcome must be left out.
        hides_outcome: bool,
    },
    /// Takes the place of [`Note::Own`] if the step is an edit that has succeeded. The record has
    /// this list of the edited paths as its result.
    OwnEdit(#[serde(borrow)] Kept<'a>),
}

impl<'a> Note<'a> {
    /// Decodes a part that [`split`] has returned.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}
