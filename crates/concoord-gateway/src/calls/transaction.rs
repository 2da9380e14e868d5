//! Turns the body of `POST /v1/transaction` into the call that carries a transaction.

use concoord::{Error, ObjectName, Transaction};
use concoord_protocol::classes::Intent;
use concoord_protocol::limits::TRANSACTION_CALLS_MAX;
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction::Flaw;
use hyper::http::request::Parts;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use tokio::sync::OwnedSemaphorePermit;

use super::{HttpCall, check_public};
use crate::problem::{Problem, ProblemKind};
use crate::query::{CallQuery, ResultForm};
use crate::request::parameters;
use crate::tokens::TokenClient;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    calls: Vec<InnerCall>,
}

/// The parts that a single call has in its path, its query and its body.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct InnerCall {
    class: String,
    method: String,
    #[serde(default, deserialize_with = "not_null")]
    name: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    args: Option<Box<RawValue>>,
    #[serde(default, deserialize_with = "not_null")]
    guard: Option<String>,
}

/// Reads a key that may be omitted. A program sends `null` if a value is missing by mistake, and its
/// call would then reach the default object, or run with default arguments or without its guard.
fn not_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    let advice = "name, args and guard can't be null, so give a value or omit the key";
    Option::<T>::deserialize(from)?.map(Some).ok_or_else(|| D::Error::custom(advice))
}

impl HttpCall {
    /// Parses the request for a transaction.
    pub(crate) async fn parse_transaction(
        head: &Parts,
        (text, memory): (String, OwnedSemaphorePermit),
        token_client: &TokenClient,
    ) -> Result<Self, Problem> {
        let [plain] = parameters(head, ["plain"])?;
        let form = ResultForm::parse(plain.as_deref())?;
        let (mut transaction, mut needs_session) = (Transaction::new(), false);
        let mut targets = Vec::new();
        for (position, inner) in parse_body(&text)?.into_iter().enumerate() {
            let added = inner.add_to(&mut transaction, &mut targets, form, token_client).await;
            needs_session |= added.map_err(|problem| problem.at_call(Some(position)))?;
        }
        let (options, method, arguments) = transaction.as_call();
        let (method, arguments) = (method.into(), arguments.clone());
        Ok(Self { options, method, arguments, form, needs_session, targets, _memory: Some(memory) })
    }
}

fn parse_body(text: &str) -> Result<Vec<InnerCall>, Problem> {
    let example = r#"{"calls": [{"class": "Counter", "name": "a", "method": "get"}]}"#;
    if text.trim_start().starts_with('[') {
        let text = format!("the body must be an object, not an array: write it as {example}");
        return Err(ProblemKind::BadRequest.with(text));
    }
    let body = concoord_json::parse(text, |it| format!("{it}: write a body such as {example}"));
    let Body { calls } = body.map_err(|text| ProblemKind::BadRequest.with(text))?;
    if calls.len() > TRANSACTION_CALLS_MAX {
        return Err(ProblemKind::TooLarge.with(Flaw::TooManyCalls));
    }
    Ok(calls)
}

impl InnerCall {
    /// Adds this to a transaction and its targets. Returns whether it needs a session.
    async fn add_to(
        self,
        transaction: &mut Transaction,
        targets: &mut Vec<(ObjectName, String)>,
        form: ResultForm,
        token_client: &TokenClient,
    ) -> Result<bool, Problem> {
        let Self { class, method, name, args, guard } = self;
        let classes = token_client.classes_with(&class).await?;
        let interface = classes.find_for(&class, Intent::of(&method))?;
        if !matches!(Operation::of(&method), Some(Operation::Remove | Operation::Edit)) {
            check_public(&method)?;
        }
        let args = args.map(|json| json.get().to_owned());
        let query = CallQuery { name, args, guard, form, texts: Vec::new() };
        let HttpCall { options, arguments, needs_session, .. } =
            HttpCall::new(&classes, (interface, &method), query, None)?;
        let object = options.object.unwrap_or_default();
        let added = match &options.guard {
            Some(guard) => transaction.call_guarded(guard, &object, &method, &arguments),
            None => transaction.call(&object, &method, &arguments),
        };
        if let Err(Error::Refused(flaw)) = added {
            return Err(ProblemKind::BadRequest.with(flaw));
        }
        targets.push((object, method));
        Ok(added.map(|()| needs_session)?)
    }
}
