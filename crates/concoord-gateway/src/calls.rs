//! Turns an HTTP request into a method call, and runs the call.

mod edit;
mod transaction;

use std::time::Duration;

use concoord::{Arguments, CallOptions, Guard, Interface, Method, ObjectName, Value, WarnedResult};
use concoord_json::{convert_durations, float_texts};
use concoord_os::parse_seconds;
use concoord_protocol::builtin::{self, Declaration, SessionRule};
use concoord_protocol::classes::Intent;
use concoord_protocol::interface::is_callable;
use concoord_protocol::json_mark::JsonMark;
use concoord_protocol::operation::Operation;
use hyper::http::request::Parts;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::problem::{Problem, ProblemKind};
use crate::query::{CallQuery, ResultForm, guess};
use crate::sessions::SessionInUse;
use crate::tokens::{Classes, TokenClient};

/// How long a call with an idempotency key may wait. It must end before the cluster forgets the key.
const KEYED_WAIT_MAX: Duration = Duration::from_secs(600);

/// A call, as a request describes it.
pub(crate) struct HttpCall {
    options: CallOptions,
    method: String,
    arguments: Arguments,
    form: ResultForm,
    /// Whether the call acquires or releases something that belongs to its session.
    needs_session: bool,
    /// The object and the method of this call, or of each call of a transaction.
    targets: Vec<(ObjectName, String)>,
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
        let interface = classes.find_for(class, Intent::of(method))?;
        check_public(method)?;
        let read = body.is_none().then(|| read_only(interface, method)).transpose()?;
        let mut query = CallQuery::parse(head, read)?;
        let (text, memory) = body.unzip();
        if text.is_some() && query.args.is_some() {
            return Err(ProblemKind::BadRequest.with("a POST has its arguments in the body"));
        }
        query.args = text.or(query.args);
        Ok(Self { _memory: memory, ..Self::new(classes, (interface, method), query, read)? })
    }

    /// Converts the arguments and the options of a call. `read` is the method of a `GET`.
    fn new(
        classes: &Classes,
        (interface, method): (&Interface, &str),
        CallQuery { name, args, guard, form, texts }: CallQuery,
        read: Option<&Method>,
    ) -> Result<Self, Problem> {
        let text = args.as_deref().filter(|text| !text.trim().is_empty()).unwrap_or("[]");
        let mut arguments =
            concoord_json::arguments(text).map_err(|it| ProblemKind::BadRequest.with(it))?;
        for (name, texts) in &texts {
            if arguments.keyword.iter().any(|(given, _)| given == name) {
                return Err(ProblemKind::BadRequest.with(format!("{name} is in args, too")));
            }
            arguments.keyword.extend(read.map(|read| (name.clone(), guess(read, name, texts))));
        }
        convert_durations((&interface.class, method), &mut arguments, parse_seconds)
            .map_err(|it| ProblemKind::BadRequest.with(it))?;
        // Built-in classes and edits have no annotations to which the worker could convert arguments.
        if builtin::interface(&interface.class).is_none() && method != Operation::Edit.method() {
            let is_plain = form == ResultForm::Plain;
            JsonMark { is_plain, texts, float_texts: float_texts(text) }.add_to(&mut arguments);
        }
        let object = ObjectName { class: interface.class.clone(), name: name.unwrap_or_default() };
        Ok(Self {
            needs_session: builtin::declarations()
                .get(&object.class)
                .is_some_and(|it| needs_session(it, method, &arguments)),
            targets: vec![(object.clone(), method.into())],
            options: CallOptions {
                object: Some(object),
                guard: guard.map(|text| parse_guard(&text, classes)).transpose()?,
                ..CallOptions::default()
            },
            method: method.into(),
            arguments,
            form,
            _memory: None,
        })
    }

    /// Makes the call, in the session if there is one. Returns the text of the reply.
    pub(crate) async fn run(
        mut self,
        token_client: &TokenClient,
        session: Option<SessionInUse>,
        idempotency_key: Option<String>,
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
        let (form, targets) = (self.form, std::mem::take(&mut self.targets));
        let is_admin = |at: usize| {
            targets.get(at).is_some_and(|(object, method)| token_client.is_admin(object, method))
        };
        let field =
            if self.method == Operation::Transaction.method() { "results" } else { "result" };
        let WarnedResult { result, warnings } = match idempotency_key {
            // If the HTTP client disconnects, this cancels a call that waits at its object.
            None => {
                client.call_warned(None, &self.options, &self.method, &self.arguments, limit).await
            }
            // This call continues in a task of its own, so that a retry finds its result.
            Some(key) => tokio::spawn(async move {
                let Self { options, method, arguments, .. } = &self;
                let call = client.call_warned(Some(&key), options, method, arguments, limit);
                let error = concoord::Error::TimedOut { timeout: KEYED_WAIT_MAX, reason: None };
                let timed_out = WarnedResult { result: Err(error), warnings: Vec::new() };
                timeout(KEYED_WAIT_MAX, call).await.unwrap_or(timed_out)
            })
            .await
            .expect("the call does not panic"),
        };
        if let Some(session) = &session {
            session.check().await?;
        }
        let result = match result {
            Ok(result) => form.write(&result),
            Err(error) => {
                return Err(Problem::from(error)
                    .with_warnings(warnings)
                    .with_traceback_if(is_admin));
            }
        };
        if warnings.is_empty() {
            return Ok(format!("{{\"{field}\":{result}}}\n"));
        }
        let warnings = serde_json::Value::from(warnings);
        Ok(format!("{{\"{field}\":{result},\"warnings\":{warnings}}}\n"))
    }
}

fn check_public(method: &str) -> Result<(), Problem> {
    if is_callable(method) || method == Operation::Create.method() {
        return Ok(());
    }
    Err(ProblemKind::NotFound.with(format!("{method:?} is not a public method")))
}

/// Returns the method that a `GET` names.
fn read_only<'a>(interface: &'a Interface, name: &str) -> Result<&'a Method, Problem> {
    let class = interface.class_name();
    match interface.method(name) {
        Some(method) if method.read_only => Ok(method),
        None if name != Operation::Create.method() => {
            Err(ProblemKind::NotFound.with(format!("{class} has no public method {name:?}")))
        }
        _ => {
            Err(ProblemKind::BadRequest.with(format!("{class}.{name} is not read-only: use POST")))
        }
    }
}

/// Whether the call acquires or releases something that belongs to its session.
fn needs_session(declaration: &Declaration, method: &str, arguments: &Arguments) -> bool {
    match declaration.session_rule(method) {
        SessionRule::Never => false,
        SessionRule::Always => true,
        SessionRule::If(name) => declaration.interface().method(method).is_some_and(|method| {
            let bound = method.bind("", arguments).unwrap_or_default();
            method.parameters.iter().zip(bound).any(|(parameter, value)| {
                parameter.name == name && value.is_some_and(|value| *value != Value::Bool(false))
            })
        }),
    }
}

fn parse_guard(text: &str, classes: &Classes) -> Result<Guard, Problem> {
    let advice = "write guard=CLASS/NAME/TOKEN, such as guard=Lock/deploy/7";
    let mut guard = Guard::parse(text).ok_or_else(|| ProblemKind::BadRequest.with(advice))?;
    guard.object.class = classes.find(&guard.object.class)?.class.clone();
    Ok(guard)
}

#[cfg(test)]
mod tests {
    use concoord_protocol::builtin::Declarations;

    use super::*;

    #[test]
    fn declaration_says_which_calls_need_a_session() {
        let declarations = Declarations::new(
            r#"
class Hotel:
    @_acquires("check_out")
    @_call
    def check_in(self) -> bool: ...
    @_needs_session
    @_releases(by="session")
    @_call
    def check_out(self) -> None: ...
    @_leases(release="bring_back")
    @_call
    def borrow(self) -> tuple[int, Any]: ...
    @_takes(put_back="restock")
    @_call
    def buy(self) -> Any: ...
    @_needs_session_if("for_stay")
    @_call
    def order(self, count: int = 1, for_stay: bool = False) -> None: ...
"#,
        );
        let hotel = declarations.get("concoord.object.hotel.Hotel").unwrap();
        for (method, arguments, expected) in [
            ("check_in", "[]", true),
            ("check_out", "[]", true),
            ("borrow", "[]", true),
            ("buy", "[]", false),
            ("order", "[2]", false),
            ("order", "[2, false]", false),
            ("order", "[2, true]", true),
            ("order", r#"{"for_stay": true}"#, true),
        ] {
            let parsed = concoord_json::arguments(arguments).unwrap();
            assert_eq!(needs_session(hotel, method, &parsed), expected, "{method} {arguments}");
        }
    }
}
