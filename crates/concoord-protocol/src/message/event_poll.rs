//! How a reader asks a replica for the events of an object.
//!
//! A reader sends one [`EventPoll`] after the other. Each answer is a page: some events, and a
//! *cursor*, the position up to which the reader has all events that it wants. The next poll asks
//! for those after the cursor. So the reader has all the state, and any replica can answer its next
//! poll. It needs no session.
//!
//! Inside a client, a poll is a call of the method [`EVENTS`]. So it takes the same way to threads,
//! tasks and event loops as any call.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::call::{ObjectName, Outcome};
use crate::events::{Event, EventFilter, EventPage};
use crate::value::{Arguments, Collection, Exception, SizeLimit, Value, ValueWriter};

/// The method of a poll. Its arguments are [`EventPoll::after`] and the milliseconds to wait, and
/// perhaps one of the keywords `key`, `prefix` and `all`.
pub const EVENTS: &str = "__concoordevents__";

/// The name of the exception for a reader whose position the cluster does not have.
pub const EVENTS_LOST: &str = "EventsLostError";

/// How long a poll waits at most. The answer shows the reader that its replica is alive and up to
/// date, as that to a keep-alive does.
pub const POLL_WAIT_MAX: Duration = Duration::from_secs(3);

/// Maximum bytes of the encoded key or prefix of a poll. The replica keeps it while the poll waits.
pub const POLL_KEY_BYTES_MAX: usize = 1024;

/// A request for the next events of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPoll {
    /// The object.
    pub object: ObjectName,
    /// The cursor of the reader. Without one, the answer has no events, and its cursor is the
    /// present.
    pub after: Option<u64>,
    /// Which events of a map the reader wants.
    pub filter: EventFilter,
    /// How long to wait if there is no event, up to [`POLL_WAIT_MAX`].
    pub wait_ms: u64,
}

impl EventPoll {
    /// Reads the arguments of a call of [`EVENTS`].
    #[must_use]
    pub fn of_call(object: ObjectName, arguments: &[u8]) -> Option<Self> {
        let Arguments { positional, keyword } = Arguments::decode(arguments).ok()?;
        let (after, wait_ms) = match positional[..] {
            [Value::None, Value::Int(wait_ms)] => (None, wait_ms),
            [Value::Int(after), Value::Int(wait_ms)] => (Some(after.try_into().ok()?), wait_ms),
            _ => return None,
        };
        let filter = match &keyword[..] {
            [] => EventFilter::All,
            [(name, Value::Bool(true))] if name == "all" => EventFilter::Class,
            [(name, key)] if name == "key" => EventFilter::Key(key.encode().ok()?),
            [(name, prefix)] if name == "prefix" => EventFilter::Prefix(prefix.encode().ok()?),
            _ => return None,
        };
        Some(Self { object, after, filter, wait_ms: wait_ms.try_into().ok()? })
    }

    /// Returns how long the poll waits.
    #[must_use]
    pub fn wait(&self) -> Duration {
        Duration::from_millis(self.wait_ms).min(POLL_WAIT_MAX)
    }
}

/// Returns the answer to a poll: `(cursor, [position, value, position, value, ...], has_more)`.
///
/// Each value is encoded, so a value that a reader can't convert does not hide the others.
/// `has_more` means that the replica has stopped its search before the end.
#[must_use]
#[expect(clippy::missing_panics_doc, reason = "flat values can always be encoded")]
pub fn answered_poll(page: &EventPage, has_more: bool) -> Outcome {
    let write = |to: &mut ValueWriter, value: Value| to.value(&value, 0).expect("it is flat");
    let mut to = ValueWriter::new(SizeLimit::NONE);
    to.begin(Collection::Tuple, 3);
    write(&mut to, page.cursor.into());
    to.begin(Collection::List, 2 * page.events.len());
    for event in &page.events {
        write(&mut to, event.position.into());
        to.bytes(&event.value);
    }
    write(&mut to, Value::Bool(has_more));
    Outcome::Returned(to.into_bytes())
}

/// Reads the result of [`answered_poll`].
#[must_use]
pub fn read_event_page(page: Value) -> Option<(EventPage, bool)> {
    let Value::Tuple(parts) = page else { return None };
    let parts = <[Value; 3]>::try_from(parts).ok()?;
    let [Value::Int(cursor), Value::List(items), Value::Bool(has_more)] = parts else {
        return None;
    };
    let (mut events, mut items) = (Vec::with_capacity(items.len() / 2), items.into_iter());
    while let Some(position) = items.next() {
        let (Value::Int(position), Value::Bytes(value)) = (position, items.next()?) else {
            return None;
        };
        events.push(Event { position: position.try_into().ok()?, value: value.into() });
    }
    Some((EventPage { events, cursor: cursor.try_into().ok()? }, has_more))
}

/// Returns the answer to a poll that fails with this exception.
///
/// # Panics
/// If the exception nests too deep.
#[must_use]
pub fn failed_poll(exception: Exception) -> Outcome {
    let encoded = Value::Exception(Box::new(exception)).encode();
    Outcome::Raised(encoded.expect("the exception has only a message"))
}
