//! Clients that read events, and those that change a map. The hosted list publishes each item that
//! its own clients append.

use std::time::Duration;

use concoord::without_io::{EventReader, NewCall};
use concoord::{Error, EventKeys, EventOptions, EventsError};
use concoord_protocol::call::ObjectName;
use concoord_protocol::message::{EVENTS, POLL_WAIT_MAX};
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction::argument;
use concoord_protocol::value::Value;
use concoord_test::event_checker::{Keys, Publication, Reading, check_events, key_of};
use concoord_test::transaction::Outcome;

use super::clients::{ClientId, Workload, new_call, object};
use super::{Time, World};
use crate::history::Kind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Publisher {
    List,
    Map,
}

#[derive(Default)]
pub(crate) struct EventClients {
    /// Whether the hosted list publishes.
    pub(crate) list_emits: bool,
    /// Whether the cluster keeps so few events that a reader may lose some.
    pub(crate) may_lose: bool,
    readers: Vec<ReadingClient>,
    readings: Vec<(Publisher, Reading)>,
    /// Each writer of the map, and the number of its remaining calls.
    writers: Vec<(ClientId, usize)>,
    puts: Vec<Publication>,
    /// Whether the readers end once they have all events.
    is_ending: bool,
}

struct ReadingClient {
    client: ClientId,
    publisher: Publisher,
    keys: Keys,
    reader: EventReader,
    /// The index of its reading, once it has a position.
    reading: Option<usize>,
    /// When the open poll was made, and its wait.
    poll: Option<(Time, Duration)>,
}

impl Publisher {
    fn object(self) -> ObjectName {
        match self {
            Self::List => ObjectName::default(),
            Self::Map => object("concoord.object.map.Map", "items"),
        }
    }

    fn reader(self, keys: Keys) -> EventReader {
        let keys = match keys {
            Keys::All => EventKeys::All,
            Keys::Key(key) => EventKeys::Key(key.into()),
            Keys::Prefix(prefix) => EventKeys::Prefix(prefix.into()),
        };
        EventReader::new(&self.object(), &EventOptions { after: None, keys })
    }

    fn item(self, event: &Value) -> i64 {
        let value = if let Value::Tuple(change) = event { &change[2] } else { event };
        let Value::List(padded) = value else { panic!("{event:?} is no event of a {self:?}") };
        padded[0].to().unwrap()
    }
}

impl EventClients {
    /// Returns the value that publishes an item. If the cluster keeps few events, they are so large
    /// that it keeps about fifteen.
    pub(super) fn padded(&self, item: Value) -> Value {
        Value::List(vec![item, Value::Bytes(vec![0; if self.may_lose { 4000 } else { 0 }])])
    }
}

impl World {
    pub(crate) fn add_reader(&mut self, publisher: Publisher, keys: Keys) {
        let number = self.events.readers.len();
        let (client, reader) = (self.client_of(Workload::Reader(number)), publisher.reader(keys));
        let added = ReadingClient { client, publisher, keys, reader, reading: None, poll: None };
        self.events.readers.push(added);
        self.next_poll(number);
    }

    fn next_poll(&mut self, number: usize) {
        let is_short = self.events.is_ending || self.random.chance(10);
        let wait = if is_short { Duration::ZERO } else { POLL_WAIT_MAX };
        let this = &mut self.events.readers[number];
        this.poll = Some((self.now, wait));
        let call = new_call(this.publisher.object(), EVENTS, this.reader.poll(wait));
        let client = this.client;
        self.start_call(client, call);
        if !is_short && self.random.chance(1) {
            let time = self.random.below(3_000_000);
            self.pause_client(client, time);
        }
    }

    pub(super) fn finish_poll(&mut self, number: usize, result: Result<Value, Error>) {
        let EventClients { readers, readings, may_lose, is_ending, .. } = &mut self.events;
        let this = &mut readers[number];
        let (asked_at, wait) = this.poll.take().unwrap();
        let has_more = match result.and_then(|page| this.reader.add(page)).map_err(From::from) {
            Ok(has_more) => has_more,
            Err(EventsError::Lost(_)) if *may_lose => {
                self.record("events lost");
                return self.start_reading_anew(number);
            }
            Err(EventsError::Client(Error::Unreachable { .. })) => return self.next_poll(number),
            Err(error) => panic!("reader {number} has failed: {error}\n{}", self.dump()),
        };
        let position = this.reader.position();
        let reading = *this.reading.get_or_insert_with(|| {
            readings
                .push((this.publisher, Reading::new(this.keys, (asked_at, self.now), position)));
            readings.len() - 1
        });
        let (reading, mut count) = (&mut readings[reading].1, 0);
        while let Some(event) = this.reader.take().unwrap() {
            reading.events.push((event.position, this.publisher.item(&event.value)));
            count += 1;
        }
        reading.positions.1 = this.reader.position();
        if count == 0 && !has_more && wait.is_zero() {
            reading.complete_at = asked_at;
            if *is_ending {
                return;
            }
        }
        let what =
            if this.publisher == Publisher::List { "hosted event read" } else { "change read" };
        (0..count).for_each(|_| self.record(what));
        // Half of the readers test the start.
        if number % 2 == 1 && self.random.chance(10) {
            return self.start_reading_anew(number);
        }
        self.next_poll(number);
    }

    fn start_reading_anew(&mut self, number: usize) {
        let this = &mut self.events.readers[number];
        (this.reader, this.reading) = (this.publisher.reader(this.keys), None);
        self.next_poll(number);
    }

    /// Adds a client that makes the given number of calls of the map. Some are transactions that fail.
    pub(crate) fn add_map_writer(&mut self, calls: usize) {
        let number = self.events.writers.len();
        let client = self.client_of(Workload::Writer(number));
        self.events.writers.push((client, calls));
        self.next_put(number);
    }

    fn next_put(&mut self, number: usize) {
        let (client, left) = &mut self.events.writers[number];
        let client = *client;
        if *left == 0 {
            return self.end_client(client);
        }
        let (request, start, outcome) = (self.events.puts.len() as i64, self.now, Outcome::Unknown);
        self.events.puts.push(Publication { client: number, request, start, end: start, outcome });
        let arguments = vec![key_of(request).into(), self.events.padded(Value::Int(request))];
        let mut call = new_call(Publisher::Map.object(), "put", arguments);
        if self.random.chance(20) {
            let other = object("concoord.object.atomicreference.AtomicReference", "empty");
            let conflict = new_call(other, "compare_and_set", vec![Value::Int(1), Value::Int(2)]);
            let inner = |it: &NewCall| argument(&it.object, &it.method, &it.arguments, None);
            let both = vec![inner(&call), inner(&conflict)];
            call = new_call(ObjectName::default(), Operation::Transaction.method(), both);
        }
        self.start_call(client, call);
        // So the calls last through several faults.
        if self.random.chance(10) {
            let time = self.random.below(1_000_000);
            self.pause_client(client, time);
        }
    }

    pub(super) fn finish_put(&mut self, number: usize, result: Result<Value, Error>) {
        let outcome = match result {
            Ok(_) => Outcome::Committed(()),
            Err(Error::Raised(_)) => {
                self.record("change undone");
                Outcome::Aborted
            }
            Err(Error::Unreachable { .. }) => Outcome::Aborted,
            Err(Error::SessionExpired) => Outcome::Unknown,
            Err(error) => panic!("a call of the map has failed: {error}\n{}", self.dump()),
        };
        let put = self.events.puts.iter_mut().rfind(|put| put.client == number).unwrap();
        (put.end, put.outcome) = (self.now, outcome);
        self.events.writers[number].1 -= 1;
        self.next_put(number);
    }

    /// Lets the readers take all events, and checks what they got. The faults must have ended.
    pub(crate) fn check_readers(&mut self) {
        self.wait_for(120_000_000, |world| world.events.writers.iter().all(|it| it.1 == 0));
        self.run_for(1);
        let ended_at = self.now;
        self.events.is_ending = true;
        self.wait_for(60_000_000, |world| world.events.readers.iter().all(|it| it.poll.is_none()));
        let list = self.list();
        let append = |call: &crate::history::Operation| {
            let Kind::Append(request) = call.kind else { return None };
            let (end, outcome) = match call.returned {
                Some((end, _)) => (end, Outcome::Committed(())),
                None if list.contains(&request) => (ended_at, Outcome::Unknown),
                None => (ended_at, Outcome::Aborted),
            };
            Some(Publication { client: 0, request, start: call.invoked, end, outcome })
        };
        let appends: Vec<_> = self.history.iter().filter_map(append).collect();
        for (publisher, calls) in [(Publisher::List, &appends), (Publisher::Map, &self.events.puts)]
        {
            let readings = self.events.readings.iter().filter(|it| it.0 == publisher);
            let readings: Vec<_> = readings.map(|it| it.1.clone()).collect();
            if let Err((anomaly, nth, item)) = check_events(calls, &readings) {
                panic!("{anomaly:?}: item {item} of the {publisher:?} in {:?}", readings[nth]);
            }
        }
    }
}
