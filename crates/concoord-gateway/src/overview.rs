//! The members and the objects of the cluster, as the console shows them.

use std::time::Duration;

use concoord::tokio::status_of;
use concoord::{Arguments, CallOptions, Error, Interface, ObjectName, Status, Value};
use concoord_json::{FailedTimer, activity_to_json, to_json};
use concoord_protocol::builtin;
use concoord_protocol::operation::Operation;
use concoord_protocol::view::{Member, Role};
use serde_json::{Value as Json, json};
use tokio::task::spawn_local;

use crate::problem::{Problem, ProblemKind};
use crate::tokens::TokenClient;

/// How long a member may take to send its status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum characters of the text that describes the state of an object.
const STATE_CHARS_MAX: usize = 300;

/// Asks all members for their status.
pub(crate) async fn status(token_client: &TokenClient, has_faults: bool) -> Result<Json, Problem> {
    let Status { view, class, .. } = token_client.client.status().await?;
    let view = view.ok_or_else(|| ProblemKind::Unavailable.with("the replica has no cluster"))?;
    let mut members = view.members.clone();
    members.sort_by(|(one, _), (other, _)| one.address.cmp(&other.address));
    let mut requests = Vec::new();
    for (member, _) in &members {
        let bootstrap = token_client.bootstrap.with_address(&member.address);
        requests.push(spawn_local(status_of(bootstrap, STATUS_TIMEOUT)));
    }
    let mut answers = Vec::new();
    for request in requests {
        answers.push(request.await.expect("a request does not panic").ok());
    }

    let latest = answers.iter().flatten().filter(|it| it.leader.is_some()).max_by_key(|it| it.term);
    let leader = latest.and_then(|status| status.leader);
    let committed = answers.iter().flatten().map(|status| status.committed).max().unwrap_or(0);
    let members = members.iter().zip(&answers).map(|((member, role), answer)| {
        let Member { id, address, witness, .. } = member;
        let role = match role {
            Role::Learner => "learner",
            Role::Voter if *witness => "witness",
            Role::Voter if leader == Some(*id) => "leader",
            Role::Voter => "follower",
        };
        let status = answer.as_ref().map(|status| member_status(status, committed));
        json!({ "id": id.to_string(), "address": address, "role": role, "status": status })
    });
    Ok(json!({
        "cluster": view.cluster.to_string(),
        "class": class,
        "committed": committed,
        "members": members.collect::<Json>(),
        "faults": has_faults,
    }))
}

fn member_status(status: &Status, committed: u64) -> Json {
    let latencies = status.latencies.iter().map(|(bound_us, calls)| {
        json!({ "up_to_us": (*bound_us < u64::MAX).then_some(bound_us), "calls": calls })
    });
    json!({
        "ready": status.ready,
        "reason": status.reason,
        "applied": status.applied,
        "lag": committed.saturating_sub(status.applied),
        "connections": status.connections,
        "uptime_ms": status.uptime_ms,
        "latencies": latencies.collect::<Json>(),
    })
}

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
