//! Reads the events of an object.

use std::time::{Duration, Instant};
use std::vec;

use concoord_protocol::events::{self, EventPage};
use concoord_protocol::message::{EVENTS, EVENTS_LOST, POLL_WAIT_MAX, read_event_page};
use concoord_protocol::value::zones;

use crate::finding::options_for;
use crate::{Arguments, CallOptions, Client, Error, ObjectName, Value, ValueError};

/// Something that an object has published.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Event {
    /// The position, for [`EventOptions::after`]. It is the same on all replicas, and greater than
    /// that of the object's earlier events.
    pub position: u64,
    /// What the method has emitted, or the change of a built-in object.
    pub value: Value,
    /// The name of the object.
    pub name: String,
}

/// Which events of an object to read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EventOptions {
    /// Start after this position; `None` to start now.
    pub after: Option<u64>,
    /// For a `Map`: the keys whose changes to read.
    pub keys: EventKeys,
}

/// A selection of the keys of a `Map`.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub enum EventKeys {
    /// All keys. Other classes than `Map` accept only this.
    #[default]
    All,
    /// This key.
    Key(Value),
    /// The keys that start with this `str` or these `bytes`.
    Prefix(Value),
}

/// Why no event could be read.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum EventsError {
    /// The cluster has deleted events after the reader's position, or never had this position.
    /// Start a new reader without a position, and then read the state of the object again.
    #[error("{0}")]
    Lost(String),
    /// Any other error. The reader keeps its position, so it may try again. Only after
    /// [`Error::Decode`] it continues with the next event.
    #[error(transparent)]
    Client(Error),
}

impl From<Error> for EventsError {
    fn from(error: Error) -> Self {
        if let Error::Raised(exception) = &error
            && let (EVENTS_LOST, [Value::Str(text)]) = (&*exception.name, &*exception.args)
        {
            return Self::Lost(text.clone());
        }
        Self::Client(error)
    }
}

/// The state of a reader, without I/O.
#[derive(Debug)]
pub struct EventReader {
    pub(crate) object: CallOptions,
    keyword: Vec<(String, Value)>,
    /// `None` if it reads all objects of a class.
    name: Option<String>,
    /// The position up to which the caller has all events.
    position: Option<u64>,
    /// The events after it that have arrived, and the cursor of their page.
    page: vec::IntoIter<events::Event>,
    cursor: u64,
}

impl EventReader {
    /// Creates a reader that has not polled yet.
    #[must_use]
    pub fn new(object: &ObjectName, options: &EventOptions) -> Self {
        let keyword = match &options.keys {
            EventKeys::All => vec![],
            EventKeys::Key(key) => vec![("key".into(), key.clone())],
            EventKeys::Prefix(prefix) => vec![("prefix".into(), prefix.clone())],
        };
        let name = Some(object.name.clone());
        let (object, page) = (options_for(object), vec::IntoIter::default());
        Self { object, keyword, name, position: options.after, page, cursor: 0 }
    }

    pub(crate) fn of_class(class: &str, after: Option<u64>) -> Self {
        let object = ObjectName { class: class.into(), name: String::new() };
        let reader = Self::new(&object, &EventOptions { after, keys: EventKeys::All });
        Self { keyword: vec![("all".into(), true.into())], name: None, ..reader }
    }

    /// Returns the arguments of the next poll, which waits for at most this time.
    #[must_use]
    pub fn poll(&self, wait: Duration) -> Arguments {
        // No cluster has a position that is too large for this.
        let after = self.position.map(|it| Value::Int(it.try_into().unwrap_or(i64::MAX)));
        let wait_ms = wait.min(POLL_WAIT_MAX).as_micros().div_ceil(1000) as i64;
        let positional = vec![after.unwrap_or(Value::None), Value::Int(wait_ms)];
        Arguments { positional, keyword: self.keyword.clone() }
    }

    /// Takes the result of that poll. Returns whether the replica has more to search.
    ///
    /// # Errors
    /// [`Error::Decode`].
    pub fn add(&mut self, page: Value) -> Result<bool, Error> {
        let (EventPage { events, cursor }, has_more) =
            read_event_page(page).ok_or_else(malformed)?;
        if events.is_empty() {
            self.position = Some(cursor);
        }
        (self.cursor, self.page) = (cursor, events.into_iter());
        Ok(has_more)
    }

    /// Returns the next event, if it has arrived.
    ///
    /// # Errors
    /// [`Error::Decode`].
    pub fn take(&mut self) -> Result<Option<Event>, Error> {
        let Some(events::Event { position, value }) = self.page.next() else { return Ok(None) };
        self.position = Some(if self.page.len() == 0 { self.cursor } else { position });
        let value = decode(&value)?;
        if let Some(name) = self.name.clone() {
            return Ok(Some(Event { position, value, name }));
        }
        let Value::Tuple(pair) = value else { return Err(malformed()) };
        let Ok([Value::Str(name), Value::Bytes(value)]) = <[Value; 2]>::try_from(pair) else {
            return Err(malformed());
        };
        Ok(Some(Event { position, value: decode(&value)?, name }))
    }

    /// Returns the position up to which the caller has all events.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position.unwrap_or_default()
    }
}

/// Decodes the value of an event. As in a result, its times have offsets, but no names of zones.
fn decode(encoded: &[u8]) -> Result<Value, Error> {
    Value::decode(zones::removed(encoded).as_deref().unwrap_or(encoded)).map_err(Error::Decode)
}

fn malformed() -> Error {
    Error::Decode(ValueError::Malformed("events were expected".into()))
}

/// The events of an object, from [`Client::events`]. As an iterator, it waits for the next event,
/// and ends after an error.
#[derive(Debug)]
pub struct Events<'a> {
    client: &'a Client,
    reader: EventReader,
    has_failed: bool,
}

impl Events<'_> {
    /// Returns the next event, or `None` if the object publishes none within `timeout`. With a
    /// timeout of zero, it returns `None` only if the reader has the events of all finished calls.
    ///
    /// While no replica answers, the timeout of the client applies instead.
    ///
    /// # Errors
    /// See [`EventsError`].
    pub fn next_timeout(&mut self, timeout: Duration) -> Result<Option<Event>, EventsError> {
        let (start, mut is_last) = (Instant::now(), false);
        loop {
            let event = self.reader.take()?;
            if event.is_some() || is_last {
                return Ok(event);
            }
            let left = timeout.saturating_sub(start.elapsed());
            is_last = !self.poll(left)? && left <= POLL_WAIT_MAX;
        }
    }

    /// Returns the position up to which this reader has returned all events. It also advances while
    /// the object publishes nothing.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.reader.position()
    }

    fn poll(&mut self, wait: Duration) -> Result<bool, Error> {
        let Self { client, reader, .. } = self;
        let (arguments, timeout) = (reader.poll(wait), client.options().timeout);
        reader.add(client.call_as(&reader.object, EVENTS, &arguments, timeout, &mut || false)?)
    }
}

impl Iterator for Events<'_> {
    type Item = Result<Event, EventsError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        self.next_timeout(Duration::MAX).inspect_err(|_| self.has_failed = true).transpose()
    }
}

impl Client {
    /// Starts to read the events of an object: each one once, and in order. If a replica fails, the
    /// reader continues at another one. It needs no session.
    ///
    /// Without [`EventOptions::after`], the reader gets the events of all calls that begin after
    /// this function has returned, and none of a call that had ended before it was called.
    ///
    /// ```no_run
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use concoord::{Client, EventOptions, ObjectName, Options};
    ///
    /// let client = Client::connect("127.0.0.1:14000", Options::default())?;
    /// let alice = ObjectName { class: "bank.Account".into(), name: "alice".into() };
    /// for event in client.events(&alice, &EventOptions::default())? {
    ///     println!("{:?}", event?.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`EventsError`].
    pub fn events(
        &self,
        object: &ObjectName,
        options: &EventOptions,
    ) -> Result<Events<'_>, EventsError> {
        self.start_reader(EventReader::new(object, options))
    }

    /// Starts to read the events of all objects of a hosted class, in one order. The token must be allowed to
    /// read the whole class.
    ///
    /// # Errors
    /// See [`EventsError`].
    pub fn class_events(&self, class: &str, after: Option<u64>) -> Result<Events<'_>, EventsError> {
        self.start_reader(EventReader::of_class(class, after))
    }

    fn start_reader(&self, reader: EventReader) -> Result<Events<'_>, EventsError> {
        let mut events = Events { client: self, reader, has_failed: false };
        events.poll(Duration::ZERO)?;
        Ok(events)
    }
}
