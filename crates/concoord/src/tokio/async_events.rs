//! Reads the events of an object, for tokio.

use std::time::Duration;

use ::tokio::time::Instant;
use concoord_protocol::message::{EVENTS, POLL_WAIT_MAX};

use super::Client;
use crate::events::EventReader;
use crate::{Error, Event, EventOptions, EventsError, ObjectName};

/// The events of an object, from [`Client::events`]. It has a clone of the client. If one of its
/// futures is dropped, no event is lost.
#[derive(Debug)]
pub struct Events {
    client: Client,
    reader: EventReader,
}

impl Events {
    /// Waits for the next event.
    ///
    /// # Errors
    /// See [`EventsError`].
    pub async fn next(&mut self) -> Result<Event, EventsError> {
        loop {
            if let Some(event) = self.next_timeout(Duration::MAX).await? {
                return Ok(event);
            }
        }
    }

    /// Returns the next event, or `None` if there is none within `timeout`, as
    /// [`crate::Events::next_timeout`] does.
    ///
    /// # Errors
    /// See [`EventsError`].
    pub async fn next_timeout(&mut self, timeout: Duration) -> Result<Option<Event>, EventsError> {
        let (start, mut is_last) = (Instant::now(), false);
        loop {
            let event = self.reader.take()?;
            if event.is_some() || is_last {
                return Ok(event);
            }
            let left = timeout.saturating_sub(start.elapsed());
            is_last = !self.poll(left).await? && left <= POLL_WAIT_MAX;
        }
    }

    /// Returns the position up to which this reader has returned all events. It also advances while
    /// the object publishes nothing.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.reader.position()
    }

    async fn poll(&mut self, wait: Duration) -> Result<bool, Error> {
        let Self { client, reader } = self;
        let (arguments, timeout) = (reader.poll(wait), client.options.timeout);
        let page = client.call_as(&reader.object, EVENTS, &arguments, timeout).await?;
        reader.add(page)
    }
}

impl Client {
    /// Starts to read the events of an object, as [`crate::Client::events`] does.
    ///
    /// # Errors
    /// See [`EventsError`].
    pub async fn events(
        &self,
        object: &ObjectName,
        options: &EventOptions,
    ) -> Result<Events, EventsError> {
        self.start_reader(EventReader::new(object, options)).await
    }

    /// Starts to read the events of a hosted class, as [`crate::Client::class_events`] does.
    ///
    /// # Errors
    /// See [`EventsError`].
    pub async fn class_events(
        &self,
        class: &str,
        after: Option<u64>,
    ) -> Result<Events, EventsError> {
        self.start_reader(EventReader::of_class(class, after)).await
    }

    async fn start_reader(&self, reader: EventReader) -> Result<Events, EventsError> {
        let mut events = Events { client: self.clone(), reader };
        events.poll(Duration::ZERO).await?;
        Ok(events)
    }
}
