//! The readers of events: answers their polls, and lets them wait.
//!
//! A poll asks for the events of an object after a cursor. It uses no log entry and no session, and
//! the replica forgets the reader with its answer. So a slow reader costs nothing.
//!
//! # Steps
//!
//! ```text
//! poll ─▶ due ─ events, or they are lost ─▶ answer
//!        ▲ │ ├─ none yet ─────────────────▶ waiting ─ an event, or the end of the wait ─┐
//!        │ │ ├─ the state may be too old ─▶ read index ─▶ the worker catches up ────────┤
//!        │ │ └─ no events are published ──▶ `Command::Publish`, waiting ────────────────┤
//!        │ └─ the client does not read ───▶ congested ─ `Drained` ──────────────────────┤
//!        └──────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! 1. Events are committed and equal on all replicas. So a replica sends those that it has at once,
//!    however far it lags.
//! 2. Any other answer might be wrong on an old state: the first cursor of a reader, "no events",
//!    or "there is no such position". So it follows a read index (`reads`). A replica that is cut off
//!    gets none, and its readers move on.
//! 3. Each turn wakes the readers whose object and key have a new event (`waiting`). Those
//!    with the same poll share the bytes of the answer.
//!
//! # Invariants
//!
//! - A reader is in exactly one of the places above.
//! - The cursor of a reader passes no event that it wants and has not got.

pub(super) mod waiting;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use concoord_protocol::call::{ConnectionId, ObjectName, Outcome, Refusal};
use concoord_protocol::events::{EventFilter, EventPage};
use concoord_protocol::limits::{CLIENT_READERS_MAX, EVENT_PAGE_BYTES, NAME_BYTES_MAX};
use concoord_protocol::message::{
    Answer, EVENTS, EVENTS_LOST, EventPoll, POLL_KEY_BYTES_MAX, answered_poll, failed_poll,
};
use concoord_protocol::value::Exception;
use xxhash_rust::xxh3::xxh3_64;

use self::waiting::{EndedWait, ReaderId, WaitingReaders};
use super::Requests;
use super::reads::ReadKind;
use crate::format::entry::Command;
use crate::machine::Machine;
use crate::machine::event_state::NoEvents;
use crate::replica::base::{Actions, Facts};
use crate::replica::events::Action;

/// The most different searches in one turn. Further readers wait for the next turn, so that calls run
/// in between.
const SEARCHES_MAX: usize = 512;

/// Time after which a replica proposes [`Command::Publish`] again: the proposal may be lost.
const PUBLISH_DELAY: Duration = Duration::from_millis(400);

/// A replica with this many queued commands proposes no [`Command::Publish`]. Nothing else limits these.
const QUEUED_MAX: usize = 4096;

const EXCEPTIONS: &str = "concoord.exception";

#[derive(Default)]
pub(super) struct Readers {
    all: BTreeMap<ReaderId, Reader>,
    /// The readers to serve in this turn. This list and the next two may name readers that have gone.
    due: VecDeque<ReaderId>,
    /// The readers that wait for the worker, in the order of their indexes.
    behind_worker: VecDeque<BehindWorker>,
    /// The readers that wait until their connection has room.
    congested: BTreeMap<ConnectionId, Vec<ReaderId>>,
    waiting: WaitingReaders,
    /// When each object was last proposed to publish, within [`PUBLISH_DELAY`].
    proposed_at: BTreeMap<ObjectName, Duration>,
}

/// A reader that waits until the worker has finished the entry with this index.
struct BehindWorker {
    index: u64,
    id: ReaderId,
}

struct Reader {
    poll: EventPoll,
    /// The end of its wait.
    until: Duration,
    /// Whether a read index has shown that the state is recent enough for any answer.
    is_confirmed: bool,
}

/// What a replica does with a reader.
enum Decision {
    Answer(Outcome),
    /// The reader has all events up to this cursor, and waits for the next one.
    Wait(u64),
    /// The answer needs a read index.
    Confirm,
    /// The object publishes no events yet, so the replica proposes that it does.
    Publish,
}

/// The results of the searches of one turn.
type Searches = BTreeMap<Search, Result<Found, NoEvents>>;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Search {
    object: ObjectName,
    filter: EventFilter,
    after: u64,
}

struct Found {
    page: Outcome,
    /// The cursor, if there is no event up to the end.
    end: Option<u64>,
}

impl Readers {
    /// Makes readers due whose waits have ended, and advances their cursors.
    fn resume(&mut self, readers: Vec<EndedWait>) {
        for EndedWait { id, cursor } in readers {
            let poll = &mut self.all.get_mut(&id).expect("a reader that waits is open").poll;
            poll.after = poll.after.map(|after| after.max(cursor));
            self.due.push_back(id);
        }
    }

    /// The read index of a reader is applied.
    pub(super) fn confirmed(&mut self, id: ReaderId, applied: u64, machine: &Machine) {
        let Some(reader) = self.all.get_mut(&id) else { return };
        reader.is_confirmed = true;
        // A slow method must not delay the end of a wait, or the client would leave this replica.
        let EventPoll { object, after, filter, wait_ms } = &reader.poll;
        let has_cursor = machine.event_cursor(object, filter).is_ok_and(|end| *after <= Some(end));
        let may_lag = *wait_ms > 0 && after.is_some() && has_cursor;
        let is_hosted = machine.class(&object.class).is_some_and(|class| class.is_hosted());
        if is_hosted && !may_lag {
            self.behind_worker.push_back(BehindWorker { index: applied, id });
        } else {
            self.due.push_back(id);
        }
    }

    pub(super) fn drained(&mut self, connection: ConnectionId) {
        if let Some(readers) = self.congested.remove(&connection) {
            self.due.extend(readers);
        }
    }

    pub(super) fn disconnected(&mut self, connection: ConnectionId) {
        let first = ReaderId { connection, number: 0 };
        let last = ReaderId { connection, number: u64::MAX };
        for (id, _) in self.all.extract_if(first..=last, |_, _| true) {
            self.waiting.remove(id);
        }
        self.congested.remove(&connection);
        // A worker may stand still while clients come and go.
        if self.behind_worker.len() > 2 * self.all.len() {
            self.behind_worker.retain(|reader| self.all.contains_key(&reader.id));
        }
    }
}

impl Requests {
    pub(crate) fn reader_count(&self) -> usize {
        self.readers.all.len()
    }

    /// Takes a poll. The turn serves it.
    pub(super) fn poll(&mut self, id: ReaderId, poll: EventPoll, now: Duration, to: &mut Actions) {
        let ReaderId { connection, number } = id;
        if self.readers.all.contains_key(&id) {
            return to.push(Action::Disconnect(connection));
        }
        if let Some(outcome) = refusal(&poll) {
            return to.answer(connection, Answer::Events(number, outcome));
        }
        if !self.connections.add_reader(connection) {
            let words = format!(
                "a replica serves at most {CLIENT_READERS_MAX} readers of events for the clients \
                 with one name: close some, or use tokens with other names"
            );
            let outcome = failed_poll(Exception::of(EXCEPTIONS, "RefusedError", words));
            return to.answer(connection, Answer::Events(number, outcome));
        }
        let until = now + poll.wait();
        self.readers.all.insert(id, Reader { poll, until, is_confirmed: false });
        self.readers.due.push_back(id);
    }

    /// The client no longer wants the answer to a poll. A poll that does not wait ends soon anyway.
    pub(super) fn cancel_poll(&mut self, id: ReaderId) {
        let was_waiting = self.readers.waiting.remove(id).is_some();
        if was_waiting {
            self.end_poll(id);
        } else if let Some(reader) = self.readers.all.get_mut(&id) {
            reader.until = Duration::ZERO;
        }
    }

    /// Ends the waits whose time is over.
    pub(crate) fn end_waits_of_readers(&mut self, now: Duration) {
        let ended = self.readers.waiting.take_ended(now);
        self.readers.resume(ended);
        self.readers.proposed_at.retain(|_, at| now < *at + PUBLISH_DELAY);
    }

    /// Returns the local time at which the next reader stops waiting for events.
    pub(crate) fn next_reader_end(&self) -> Option<Duration> {
        self.readers.waiting.next_end()
    }

    fn end_poll(&mut self, id: ReaderId) {
        self.readers.all.remove(&id);
        self.connections.remove_reader(id.connection);
    }

    /// Serves the readers that are new, or for which something has happened. Returns whether that has
    /// queued reads or commands.
    pub(crate) fn serve_readers(
        &mut self,
        applied: u64,
        facts: Facts<'_>,
        to: &mut Actions,
    ) -> bool {
        if self.readers.all.is_empty() {
            self.readers.due.clear();
            return false;
        }
        let machine = facts.machine;
        let now = facts.now();
        let woken = self.readers.waiting.take_woken(machine);
        self.readers.resume(woken);
        let Readers { due, behind_worker, .. } = &mut self.readers;
        let finished = machine.steps().finished(applied);
        while let Some(reader) = behind_worker.pop_front_if(|reader| reader.index <= finished) {
            due.push_back(reader.id);
        }

        let mut searches = Searches::new();
        let mut has_queued = false;
        while searches.len() < SEARCHES_MAX
            && let Some(id) = self.readers.due.pop_front()
        {
            let ReaderId { connection, number } = id;
            let Readers { all, congested, waiting, proposed_at, .. } = &mut self.readers;
            let Some(reader) = all.get_mut(&id) else { continue };
            let Some(mut replies) = self.connections.replies(connection) else { continue };
            if replies.is_congested() {
                congested.entry(connection).or_default().push(id);
                continue;
            }
            match reader.decide(machine, now, &mut searches) {
                Decision::Answer(outcome) => {
                    if replies.accept(&outcome) {
                        replies.send_events(number, outcome, to);
                        self.end_poll(id);
                    } else {
                        congested.entry(connection).or_default().push(id);
                    }
                }
                Decision::Wait(cursor) => {
                    reader.poll.after = Some(cursor);
                    // The answer at the end of the wait needs a read index of that time.
                    reader.is_confirmed = false;
                    waiting.add(id, &reader.poll, reader.until, machine);
                }
                Decision::Confirm => {
                    self.reads.push(connection, ReadKind::Events(number));
                    has_queued = true;
                }
                Decision::Publish => {
                    let object = &reader.poll.object;
                    if !proposed_at.contains_key(object) && self.queue.len() < QUEUED_MAX {
                        proposed_at.insert(object.clone(), now);
                        let name = self.connections.origin(connection).client_name;
                        let client = xxh3_64(name.unwrap_or_default().as_bytes());
                        self.queue.push(Command::Publish(object.clone(), client));
                        has_queued = true;
                    }
                    waiting.add(id, &reader.poll, now + PUBLISH_DELAY, machine);
                }
            }
        }
        has_queued
    }
}

impl Reader {
    fn decide(&self, machine: &Machine, now: Duration, searches: &mut Searches) -> Decision {
        let EventPoll { object, after, filter, .. } = &self.poll;
        let Some(after) = *after else {
            // A new reader starts at the present cursor, so it needs a recent state.
            if !self.is_confirmed {
                return Decision::Confirm;
            }
            return match machine.event_cursor(object, filter) {
                Ok(cursor) => {
                    Decision::Answer(answered_poll(&EventPage { events: vec![], cursor }, false))
                }
                Err(NoEvents::NotPublishing) => Decision::Publish,
                Err(why) => Decision::Answer(failure(&why, object, machine)),
            };
        };
        let search =
            searches.entry(Search { object: object.clone(), filter: filter.clone(), after });
        match search.or_insert_with(|| find(&self.poll, after, machine)) {
            Ok(Found { end: Some(cursor), .. }) if now < self.until => Decision::Wait(*cursor),
            Ok(Found { page, end }) if end.is_none() || self.is_confirmed => {
                Decision::Answer(page.clone())
            }
            Err(why) if self.is_confirmed || *why == NoEvents::Lost => {
                Decision::Answer(failure(why, object, machine))
            }
            Ok(_) | Err(_) => Decision::Confirm,
        }
    }
}

fn find(poll: &EventPoll, after: u64, machine: &Machine) -> Result<Found, NoEvents> {
    let page = machine.read_events(&poll.object, &poll.filter, after, EVENT_PAGE_BYTES)?;
    let has_more = page.cursor < machine.event_cursor(&poll.object, &poll.filter)?;
    let is_at_end = page.events.is_empty() && !has_more;
    let end = if is_at_end { Some(page.cursor) } else { None };
    Ok(Found { page: answered_poll(&page, has_more), end })
}

/// Returns the answer to a poll that is invalid, whatever the state.
fn refusal(EventPoll { object, filter, .. }: &EventPoll) -> Option<Outcome> {
    if object.class.len().max(object.name.len()) > NAME_BYTES_MAX {
        let words = format!("the name of an object has at most {NAME_BYTES_MAX} bytes");
        return Some(Outcome::Refused(Refusal::NoSuchObject(words)));
    }
    let (EventFilter::Key(key) | EventFilter::Prefix(key)) = filter else { return None };
    if key.len() > POLL_KEY_BYTES_MAX {
        let refusal = Refusal::TooLarge { bytes: key.len() as u64, max: POLL_KEY_BYTES_MAX as u64 };
        return Some(Outcome::Refused(refusal));
    }
    None
}

fn failure(why: &NoEvents, object: &ObjectName, machine: &Machine) -> Outcome {
    let lost = |reason: &str| {
        let class = machine.class(&object.class).map_or("", |class| class.name());
        let object = ObjectName { class: class.into(), name: object.name.clone() };
        let words = format!(
            "events of {object} may be missing, since {reason}: start a reader without a \
             position, and then read the object again"
        );
        failed_poll(Exception::of(EXCEPTIONS, EVENTS_LOST, words))
    };
    match why {
        NoEvents::OldCluster => {
            Outcome::Refused(Refusal::NoSuchMethod { class: String::new(), method: EVENTS.into() })
        }
        NoEvents::Lost => lost("the cluster no longer has all events after this position"),
        NoEvents::Ahead => lost("the cluster has never had this position"),
        NoEvents::NotPublishing => lost("the object was removed, or has not published all along"),
        NoEvents::UnknownClass(refusal) => Outcome::Refused(refusal.clone()),
        NoEvents::Invalid(exception) => failed_poll(exception.clone()),
    }
}
