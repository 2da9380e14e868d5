//! What the readers of events ask the state machine. None of it changes the state.

use bytes::Bytes;
use concoord_protocol::call::{ObjectName, Refusal};
use concoord_protocol::events::{Event, EventFilter, EventPage};
use concoord_protocol::value::{Exception, Value};

use super::event_log::EventLog;
use super::numbering::Numbering;
use crate::builtin::map::{self, KeyFilter};
use crate::machine::Machine;
use crate::machine::catalog::FoundClass;

/// Maximum events that one read looks at.
const SCANNED_MAX: usize = 4096;

/// Why a read has no result.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum NoEvents {
    /// Events after the position may be missing.
    Lost,
    /// This replica has not come to the position. If no replica has, it belongs to a lost state.
    Ahead,
    /// The object does not publish its changes now.
    NotPublishing,
    /// This replica does not know the class. It may lag behind an upgrade.
    UnknownClass(Refusal),
    /// The cluster version has no events.
    OldCluster,
    /// The class has no such events.
    Invalid(Exception),
}

/// The last numbers of both logs. They change with each event, and when an object starts or stops
/// publishing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EventMarks([u64; 2]);

/// Where the events of an object are.
struct Source<'a> {
    log: &'a EventLog,
    /// Assigns the positions of its events.
    counter: &'a Numbering,
    /// It has published all changes after this position.
    since: u64,
    keys: Option<KeyFilter>,
}

impl Machine {
    /// Returns the position after which the next events of an object come.
    pub(crate) fn event_cursor(
        &self,
        object: &ObjectName,
        filter: &EventFilter,
    ) -> Result<u64, NoEvents> {
        Ok(self.source(object, filter)?.counter.last())
    }

    /// Returns [`Machine::event_cursor`] for any object of a class.
    pub(crate) fn class_cursor(&self, class: &str) -> u64 {
        let events = &self.state.events;
        if self.class(class).is_some_and(FoundClass::is_hosted) {
            events.hosted.counter(self.state.catalog.names(class)).last()
        } else {
            events.built_in.last()
        }
    }

    /// Returns the next events of an object after a position. Only a single one may exceed
    /// `bytes_max`. More may follow at once, unless the page ends at [`Machine::event_cursor`].
    pub(crate) fn read_events(
        &self,
        object: &ObjectName,
        filter: &EventFilter,
        after: u64,
        bytes_max: usize,
    ) -> Result<EventPage, NoEvents> {
        let Source { log, counter, since, keys } = match self.source(object, filter) {
            // This replica may not have applied the entry that has turned it on.
            Err(NoEvents::NotPublishing) if after > self.state.events.built_in.last() => {
                return Err(NoEvents::Ahead);
            }
            source => source?,
        };
        if after < self.first_valid_position(&object.class) {
            return Err(NoEvents::Lost);
        }
        if after > counter.last() {
            return Err(NoEvents::Ahead);
        }
        if counter.has_skipped(after) {
            return Err(NoEvents::Lost);
        }
        // The log has an event under the name that its class had at that time.
        let names = self.state.catalog.names(&object.class);
        if *filter == EventFilter::Class {
            let classes: Vec<_> = names.collect();
            if !classes.iter().all(|class| log.has_class(class, after)) {
                return Err(NoEvents::Lost);
            }
            let earlier = log.of_any_class(after).map(|(position, object, value)| {
                (position, classes.contains(&&*object.class).then(|| named(object, value)))
            });
            let later = merged(classes.iter().map(|class| log.of_class(class, after)));
            let later =
                later.map(|(position, (object, value))| (position, Some(named(object, value))));
            return Ok(page(earlier.chain(later), after, counter.last(), bytes_max));
        }
        let names =
            names.map(|class| ObjectName { class: class.into(), name: object.name.clone() });
        let names: Vec<_> = names.collect();
        if after < since || !names.iter().all(|name| log.has_all(name, after)) {
            return Err(NoEvents::Lost);
        }
        let events =
            merged(names.iter().map(|name| log.of(name, after))).map(|(position, value)| {
                let is_wanted = keys.as_ref().is_none_or(|keys| keys.matches(value));
                (position, is_wanted.then(|| value.clone()))
            });
        Ok(page(events, after, counter.last(), bytes_max))
    }

    pub(crate) fn event_marks(&self) -> EventMarks {
        EventMarks([self.state.events.hosted.last(), self.state.events.built_in.last()])
    }

    /// Returns the present class, the name of the object and the value of each event after these marks.
    /// An object that has begun to publish has no value. Returns `None` if any object may be concerned.
    pub(crate) fn events_after(
        &self,
        EventMarks([hosted, built_in]): EventMarks,
    ) -> Option<impl Iterator<Item = (&str, &str, Option<&[u8]>)>> {
        let events = &self.state.events;
        let begun = events.publishers.begun_after(built_in);
        let all = events.hosted.after(hosted, 0)?;
        let all = all.chain(events.built_in.after(built_in, begun.clone().count())?);
        let all = all.map(|(object, value)| (object, Some(value)));
        let all = all.chain(begun.map(|object| (object, None)));
        Some(all.map(|(it, value)| (self.state.catalog.resolve(&it.class), &*it.name, value)))
    }

    /// Returns the lowest position from which a reader of a class can continue.
    fn first_valid_position(&self, class: &str) -> u64 {
        let is_hosted = self.class(class).is_some_and(FoundClass::is_hosted);
        if is_hosted { self.state.events.hosted_start() } else { 0 }
    }

    fn source(&self, object: &ObjectName, filter: &EventFilter) -> Result<Source<'_>, NoEvents> {
        let invalid = |name, words: String| NoEvents::Invalid(Exception::builtin(name, words));
        if !self.state.has_events() {
            return Err(NoEvents::OldCluster);
        }
        let class = self.class(&object.class).ok_or_else(|| {
            NoEvents::UnknownClass(self.state.catalog.refuse_unknown(&object.class, self.classes()))
        })?;
        let short = class.interface.class_name();
        if *filter == EventFilter::Class && !class.is_hosted() {
            return Err(invalid(
                "TypeError",
                format!("{short} is no hosted class: read the events of one object"),
            ));
        }
        if matches!(filter, EventFilter::Key(_) | EventFilter::Prefix(_))
            && class.name() != map::CLASS
        {
            return Err(invalid("TypeError", format!("only a Map has keys, and no {short}")));
        }
        let keys = KeyFilter::of(filter).map_err(NoEvents::Invalid)?;
        let events = &self.state.events;
        if class.is_hosted() {
            let counter = events.hosted.counter(self.state.catalog.names(&object.class));
            return Ok(Source { log: &events.hosted, counter, since: 0, keys });
        }
        let name = ObjectName { class: class.name().into(), name: object.name.clone() };
        let counter = events.built_in.counter(std::iter::once(class.name()));
        match events.publishers.since(&name) {
            Some(since) => Ok(Source { log: &events.built_in, counter, since, keys }),
            None if self.objects.sends_changes(class) => Err(NoEvents::NotPublishing),
            None => Err(invalid("TypeError", format!("{short} publishes no events"))),
        }
    }
}

/// Merges lists of events, each in the order of its positions, into one such list.
fn merged<T>(
    lists: impl Iterator<Item = impl Iterator<Item = (u64, T)>>,
) -> impl Iterator<Item = (u64, T)> {
    let mut lists: Vec<_> = lists.map(Iterator::peekable).collect();
    std::iter::from_fn(move || {
        let firsts = lists.iter_mut().filter_map(|list| Some((list.peek()?.0, list)));
        let (_, earliest) = firsts.min_by_key(|(position, _)| *position)?;
        earliest.next()
    })
}

/// Fills a page from the events after a position, up to the `last` one. Unwanted events have no value.
fn page(
    mut events: impl Iterator<Item = (u64, Option<Bytes>)>,
    after: u64,
    last: u64,
    bytes_max: usize,
) -> EventPage {
    let (mut page, mut bytes) = (EventPage { events: Vec::new(), cursor: after }, 0);
    for _ in 0..SCANNED_MAX {
        let Some((position, value)) = events.next() else {
            return EventPage { cursor: last, ..page };
        };
        if let Some(value) = value {
            bytes += value.len();
            if bytes > bytes_max && !page.events.is_empty() {
                break;
            }
            page.events.push(Event { position, value });
        }
        page.cursor = position;
    }
    page
}

/// Returns a value for [`EventFilter::Class`].
fn named(object: &ObjectName, value: &[u8]) -> Bytes {
    Value::Tuple(vec![object.name.as_str().into(), Value::Bytes(value.into())])
        .encode()
        .expect("it is flat")
}
