//! Turns an HTTP request into a method call, and runs the call.

use std::time::Duration;

use concoord::{Arguments, CallOptions, Guard, Interface, ObjectName, Value};
use concoord_json::AsJson;
use concoord_protocol::builtin;
use concoord_protocol::interface::is_callable;
use concoord_protocol::operation::Operation;
use hyper::http::request::Parts;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::problem::{Problem, ProblemKind};
use crate::request::{header, parameters};
use crate::sessions::SessionInUse;
use crate::tokens::{Classes, TokenClient};

/// How long a call with an idempotency key may wait. It must end before the cluster forgets the key.
const KEYED_WAIT_MAX: Duration = Duration::from_secs(600);

/// A call, as a request describes it.
pub(crate) struct HttpCall {
    options: CallOptions,
    method: String,
    arguments: Arguments,
    idempotency_key: Option<String>,
    /// Whether the call acquires or releases something that belongs to its session.
    needs_session: bool,
    /// Counts the arguments towards the budget of the token.
    _memory: Option<OwnedSemaphorePermit>,
}

impl HttpCall {
    /// Parses a request. A `GET` has no body: its arguments are in the query.
    pub(crate) fn parse(
        head: &Parts,
        body: Option<(String, OwnedSemaphorePermit)>,
        classes: &Classes,
        (class, method): (&str, &str),
    ) -> Result<Self, Problem> {
        let interface = classes.find(class)?;
        let [name, args, guard] = parameters(head, ["name", "args", "guard"])?;
        if !is_callable(method) && method != Operation::Create.method() {
            return Err(ProblemKind::NotFound.with(format!("{method:?} is not a public method")));
        }
        let (text, memory) = match (body, args) {
            (Some((text, memory)), None) => (text, Some(memory)),
            (None, args) if interface.is_read_only(method) => (args.unwrap_or_default(), None),
            (None, _) => {
                let text = format!("{class} has no read-only method {method:?}: use POST");
                return Err(ProblemKind::BadRequest.with(text));
            }
            (Some(_), Some(_)) => {
                return Err(ProblemKind::BadRequest.with("a POST has its arguments in the body"));
            }
        };
        let text = if text.trim().is_empty() { "[]" } else { &text };
        let arguments =
            concoord_json::arguments(text).map_err(|it| ProblemKind::BadRequest.with(it))?;
        let object = ObjectName { class: interface.class.clone(), name: name.unwrap_or_default() };
        Ok(Self {
            needs_session: always_needs_session(&object, method)
                || is_ephemeral(interface, method, &arguments),
            options: CallOptions {
                object: Some(object),
                guard: guard.map(|text| parse_guard(&text, classes)).transpose()?,
                ..CallOptions::default()
            },
            method: method.into(),
            arguments,
            idempotency_key: header(head, "Idempotency-Key")?.map(str::to_owned),
            _memory: memory,
        })
    }

    /// Makes the call, in the session if there is one. Returns the text of the reply.
    pub(crate) async fn run(
        mut self,
        token_client: &TokenClient,
        session: Option<SessionInUse>,
        limit: Duration,
    ) -> Result<String, Problem> {
        let client = session.as_ref().map_or(&token_client.client, SessionInUse::client).clone();
        if self.needs_session && session.is_none() {
            return Err(ProblemKind::SessionRequired.with(
                "this call needs the session that holds its lock or lease: POST /v1/sessions, and \
                 send its id in the header Concoord-Session",
            ));
        }
        // The caller is part of what an idempotency key identifies. So a retry in another session is
        // refused: the stored result may claim a lock that the first session has lost.
        self.options.thread = session.as_ref().map(SessionInUse::caller);
        let result = match self.idempotency_key.take() {
            // If the HTTP client disconnects, this cancels a call that waits at its object.
            None => client.call_as(&self.options, &self.method, &self.arguments, limit).await,
            // This call continues in a task of its own, so that a retry finds its result.
            Some(key) => tokio::spawn(async move {
                let Self { options, method, arguments, .. } = &self;
                let call = client.call_once(&key, options, method, arguments, limit);
                let timed_out = concoord::Error::TimedOut { timeout: KEYED_WAIT_MAX, reason: None };
                timeout(KEYED_WAIT_MAX, call).await.unwrap_or(Err(timed_out))
            })
            .await
            .expect("the call does not panic"),
        };
        if let Some(session) = &session {
            session.check().await?;
        }
        Ok(format!("{{\"result\":{}}}\n", AsJson(&result?)))
    }
}

/// Whether each call of this method acquires or releases something that belongs to its session.
pub(crate) fn always_needs_session(object: &ObjectName, method: &str) -> bool {
    concoord::acquires(object, method)
        || matches!(
            (object.class.as_str(), method),
            (builtin::LOCKING_QUEUE, "get")
                | (builtin::MEMBERSHIP, "join")
                | (builtin::LOCK | builtin::RLOCK, "release")
        )
}

/// Whether the call creates an entry of a `Map` that ends with its session.
fn is_ephemeral(interface: &Interface, method: &str, arguments: &Arguments) -> bool {
    let Some(method) = interface.method(method).filter(|_| interface.class == builtin::MAP) else {
        return false;
    };
    let bound = method.bind("", arguments).unwrap_or_default();
    method.parameters.iter().zip(bound).any(|(parameter, value)| {
        parameter.name == "ephemeral" && value.is_some_and(|value| *value != Value::Bool(false))
    })
}

/// Parses `CLASS/NAME/TOKEN`. The name may contain slashes.
fn parse_guard(text: &str, classes: &Classes) -> Result<Guard, Problem> {
    if let Some((class, rest)) = text.split_once('/')
        && let Some((name, token)) = rest.rsplit_once('/')
        && let Ok(token) = token.parse()
    {
        let class = classes.find(class)?.class.clone();
        return Ok(Guard { object: ObjectName { class, name: name.into() }, token });
    }
    Err(ProblemKind::BadRequest.with("write guard=CLASS/NAME/TOKEN, such as guard=Lock/deploy/7"))
}
