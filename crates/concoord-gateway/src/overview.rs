//! The objects of the cluster, as the console shows them.

use std::time::Duration;

use concoord::{Arguments, CallOptions, Error, Interface, ObjectName, Value};
use concoord_json::{FailedTimer, activity_to_json, to_json};
use concoord_protocol::builtin;
use concoord_protocol::operation::Operation;
use serde_json::Value as Json;

use crate::problem::{Problem, ProblemKind};
use crate::tokens::TokenClient;

const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum characters of the text that describes the state of an object.
const STATE_CHARS_MAX: usize = 300;

/// Returns one page of the objects with holders or waiters. `after` is the id of the last object of
/// the previous page.
pub(crate) async fn held(token_client: &TokenClient, after: Option<u64>) -> Result<Json, Problem> {
    let after = after.map(Value::from).into_iter().collect();
    Ok(to_json(
        &read(token_client, ObjectName::default(), Operation::ListHeld.method(), after).await?,
    ))
}

/// Returns one page of the hosted objects with holders. They have no `id`, so a page starts after a
/// class and a name.
pub(crate) async fn held_hosted(
    token_client: &TokenClient,
    [class, name]: [Option<String>; 2],
) -> Result<Json, Problem> {
    let after = vec![Value::Str(class.unwrap_or_default()), Value::Str(name.unwrap_or_default())];
    let method = Operation::ListHeldHosted.method();
    Ok(to_json(&read(token_client, ObjectName::default(), method, after).await?))
}

/// Returns what `concoord top --json` prints.
pub(crate) async fn worker(TokenClient { client, .. }: &TokenClient) -> Result<Json, Problem> {
    Ok(activity_to_json(&client.activity().await?))
}

/// Returns the failed timers of one page of objects.
pub(crate) async fn failed_timers(
    token_client: &TokenClient,
    after: [Option<String>; 2],
) -> Result<Json, Problem> {
    let after = after.map(|it| Value::Str(it.unwrap_or_default())).into();
    let page =
        read(token_client, ObjectName::default(), Operation::ListFailedTimers.method(), after)
            .await?;
    Ok(FailedTimer::of_page(&page).iter().flatten().map(FailedTimer::to_json).collect())
}

/// Describes an object, with its holders, its waiters and its state.
pub(crate) async fn describe(
    token_client: &TokenClient,
    interface: &Interface,
    name: String,
) -> Result<Json, Problem> {
    let object = ObjectName { class: interface.class.clone(), name };
    let mut description =
        match read(token_client, object.clone(), Operation::Describe.method(), vec![true.into()])
            .await
        {
            Err(error @ Error::Raised(_)) => return Err(ProblemKind::NotFound.with(error)),
            description => to_json(&description?),
        };
    // Prefer the length of a built-in collection: its `__str__` may list millions of items.
    let is_built_in = builtin::interface(&interface.class).is_some();
    let methods = if is_built_in { ["__len__", "__str__"] } else { ["__str__", "__repr__"] };
    let mut state = None;
    if let Some(method) = methods.into_iter().find(|method| interface.is_read_only(method)) {
        state = Some(match read(token_client, object, method, Vec::new()).await {
            Ok(Value::Str(text)) => format!("{text:.STATE_CHARS_MAX$}"),
            Ok(length) => format!("length {}", to_json(&length)),
            Err(error) => error.to_string(),
        });
    }
    if let Some(fields) = description.as_object_mut() {
        fields.insert("state".into(), state.into());
    }
    Ok(description)
}

async fn read(
    token_client: &TokenClient,
    object: ObjectName,
    method: &str,
    positional: Vec<Value>,
) -> Result<Value, Error> {
    let options = CallOptions { object: Some(object), ..CallOptions::default() };
    let arguments = Arguments { positional, keyword: Vec::new() };
    token_client.client.call_as(&options, method, &arguments, READ_TIMEOUT).await
}
