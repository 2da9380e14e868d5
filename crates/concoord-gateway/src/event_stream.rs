//! Streams the events of an object as server-sent events.
//!
//! The id of each is its position, which all replicas know. So the gateway stores nothing, and a
//! client continues at any other one. It reads further events only as fast as its client does.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use concoord::tokio::Events;
use concoord::{Event, EventKeys, EventOptions, EventsError, ObjectName, Value};
use concoord_json::Integers;
use concoord_protocol::builtin;
use hyper::http::request::Parts;
use tokio::sync::mpsc;
use tokio::task::spawn_local;

use crate::problem::{Problem, ProblemKind};
use crate::query::{ResultForm, flag, json_or_text};
use crate::reply::{self, HttpReply};
use crate::request::{header, integers, is_for_events, parameters};
use crate::tokens::{TOKEN_PARAMETER, TokenClient, unavailable};

/// Interval in which a quiet stream gets the position. That also keeps proxies from closing it.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Bytes of events from which on they are sent, although more have arrived.
const BATCH_BYTES: usize = 64 << 10;

/// The header with which a client continues a stream.
const LAST_EVENT_ID: &str = "Last-Event-ID";

/// Makes a browser connect again after a second.
const RETRY: &str = "retry: 1000\n";

struct HttpReader {
    token_client: Rc<TokenClient>,
    form: ResultForm,
    integers: Integers,
    is_built_in: bool,
    /// Whether it reads all objects of a class.
    is_class: bool,
    text_tx: mpsc::Sender<Bytes>,
}

/// Starts a reader, and returns the stream of its events.
pub(crate) async fn start(
    head: &Parts,
    token_client: &Rc<TokenClient>,
    class: &str,
) -> Result<HttpReply, Problem> {
    let [name, all, after, key, prefix, plain, lost_event, _] = parameters(
        head,
        ["name", "all", "after", "key", "prefix", "plain", "lost_event", TOKEN_PARAMETER],
    )?;
    // A browser repeats the URL, and adds the header.
    let after = header(head, LAST_EVENT_ID)?.or(after.as_deref()).map(str::parse).transpose();
    let after = after.map_err(|_| ProblemKind::BadRequest.with("a position is a whole number"))?;
    let keys = match (key, prefix) {
        (None, None) => EventKeys::All,
        (Some(key), None) => EventKeys::Key(json_or_text(&key)),
        (None, Some(prefix)) => EventKeys::Prefix(prefix.into()),
        (Some(_), Some(_)) => return Err(ProblemKind::BadRequest.with("give key or prefix")),
    };
    let is_class = flag("all", all.as_deref())?;
    if is_class && (name.is_some() || keys != EventKeys::All) {
        return Err(ProblemKind::BadRequest.with("all=true takes no name, key or prefix"));
    }
    let wants_lost_event = flag("lost_event", lost_event.as_deref())?;
    let (form, integers) = (ResultForm::parse(plain.as_deref())?, integers(head)?);
    let class = token_client.classes_with(class).await?.find(class)?.class.clone();
    let object = ObjectName { class, name: name.unwrap_or_default() };
    let events = if is_class {
        token_client.client.class_events(&object.class, after).await
    } else {
        token_client.client.events(&object, &EventOptions { after, keys }).await
    };
    // A browser shows a script no status.
    if wants_lost_event && matches!(events, Err(EventsError::Lost(_))) {
        return Ok(reply::whole(
            "text/event-stream",
            format!("{RETRY}event: lost\ndata: {{}}\n\n"),
        ));
    }
    let events = events.map_err(problem_of)?;

    let (text_tx, text_rx) = mpsc::channel(1);
    let is_built_in = builtin::interface(&object.class).is_some();
    let reader = HttpReader {
        token_client: Rc::clone(token_client),
        form,
        integers,
        is_built_in,
        is_class,
        text_tx,
    };
    spawn_local(async move {
        tokio::select! {
            () = reader.text_tx.closed() => {}
            Err(problem) = reader.forward(events) => drop(reader.text_tx.send(last(&problem)).await),
        }
    });
    Ok(reply::events(text_rx))
}

/// Returns the reply for a problem that may pass, if the request continues a stream. A browser gives
/// up after any other status than 200.
pub(crate) fn retry_later(head: &Parts, problem: &Problem) -> Option<HttpReply> {
    let may_pass = problem.kind == ProblemKind::Unavailable;
    (may_pass && is_for_events(head) && head.headers.contains_key(LAST_EVENT_ID))
        .then(|| reply::whole("text/event-stream", last(problem)))
}

impl HttpReader {
    /// Sends `ready`, and then all events.
    async fn forward(&self, mut events: Events) -> Result<(), Problem> {
        let mut text = format!("{RETRY}event: ready\nid: {}\ndata: {{}}\n\n", events.position());
        loop {
            let next = {
                let mut next = pin!(events.next_timeout(KEEP_ALIVE));
                tokio::select! {
                    biased;
                    next = &mut next => next,
                    // No further event has arrived yet.
                    () = async {} => {
                        self.send(&mut text).await?;
                        next.await
                    }
                }
            };
            match next {
                Ok(Some(event)) => self.write(event, &mut text),
                // Without data, a browser only takes the id.
                Ok(None) => text += &format!("id: {}\n\n", events.position()),
                Err(error) => {
                    self.send(&mut text).await?;
                    return Err(problem_of(error));
                }
            }
            if text.len() >= BATCH_BYTES {
                self.send(&mut text).await?;
            }
        }
    }

    fn write(&self, Event { position, mut value, name, .. }: Event, to: &mut String) {
        // As in a watch: most changes are tuples, which are simpler to read as arrays.
        if let (Value::Tuple(items), true) = (&mut value, self.is_built_in) {
            value = Value::List(std::mem::take(items));
        }
        if self.is_class {
            value = Value::Map(vec![("name".into(), name.into()), ("value".into(), value)]);
        }
        let data = self.integers.apply(self.form.write(&value));
        *to += &format!("id: {position}\ndata: {data}\n\n");
    }

    /// Waits until the client has room. Ignores a disconnected one, which [`start`] detects.
    async fn send(&self, text: &mut String) -> Result<(), Problem> {
        if !text.is_empty()
            && let Ok(room) = self.text_tx.reserve().await
        {
            room.send(self.token_client.budget.charge_reply(std::mem::take(text))?);
        }
        Ok(())
    }
}

/// Returns the last event of a stream that has failed.
fn last(problem: &Problem) -> Bytes {
    format!("{RETRY}event: error\ndata: {}\n\n", problem.to_json(Integers::Numbers)).into()
}

fn problem_of(error: EventsError) -> Problem {
    match error {
        EventsError::Lost(text) => ProblemKind::EventsLost.with(text),
        EventsError::Client(error) => unavailable(error),
    }
}
