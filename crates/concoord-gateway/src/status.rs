//! `GET /v1/status`: the members of the cluster and their health, or the health of a folder.
//!
//! The route must report an outage at once, while the client of a token tries to reconnect for
//! seconds. So the route asks the members of the last known view directly.

use std::pin::pin;
use std::time::Duration;

use concoord::tokio::{Client, status_of};
use concoord::{Error, SessionState, Status};
use concoord_protocol::address::Address;
use concoord_protocol::view::{Member, Role, View};
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::problem::{Problem, ProblemKind};
use crate::tokens::{TokenClient, unavailable};

/// How long a member may take to send its status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// The status of each member that has answered, with the address of that member.
type Answers = Vec<(Address, Status)>;

/// Asks all members for their status. Returns `None` if only replicas of another cluster answer, as
/// after a restore.
pub(crate) async fn read(
    token_client: &TokenClient,
    has_faults: bool,
) -> Result<Option<Json>, Problem> {
    let known = token_client.view.borrow().clone();
    let addresses = addresses_of(&known);
    let (own, mut answers) =
        tokio::join!(status_unless_silent(&token_client.client), ask(token_client, &addresses));
    match own {
        Some(Ok(status)) => answers.push((status.replica.address.clone(), status)),
        Some(Err(Error::Refused(_))) => return Ok(None),
        Some(Err(error)) => return Err(unavailable(error)),
        None => {}
    }
    let views = || answers.iter().filter_map(|(_, status)| Some((status, status.view.as_ref()?)));
    let of_this_cluster = views().filter(|(_, view)| view.cluster == known.cluster);
    let Some((newest, view)) = of_this_cluster.max_by_key(|(status, _)| status.committed) else {
        return match views().next() {
            Some(_) => Ok(None),
            None => Err(ProblemKind::Unavailable.with("no replica answers")),
        };
    };
    let class = newest.class.clone();
    let view = view.clone();
    let mut added = addresses_of(&view);
    added.retain(|address| !addresses.contains(address));
    answers.extend(ask(token_client, &added).await);

    let committed = answers.iter().map(|(_, status)| status.committed).max().unwrap_or(0);
    let members = members(&view, &answers, committed, token_client.bootstrap.folder().is_some());
    let json = match token_client.bootstrap.folder() {
        Some(path) => json!({
            "folder": path.to_string_lossy(),
            "committed": committed,
            "members": members,
        }),
        None => json!({
            "cluster": view.cluster.to_string(),
            "class": class,
            "committed": committed,
            "members": members,
            "faults": has_faults,
        }),
    };
    token_client.view.replace(view);
    Ok(Some(json))
}

/// Asks the replica to which the client is connected. Returns `None` once the client has lost it.
async fn status_unless_silent(client: &Client) -> Option<Result<Status, Error>> {
    let mut request = pin!(client.status());
    loop {
        if let Ok(answer) = timeout(STATUS_TIMEOUT, &mut request).await {
            return Some(answer);
        }
        let state = client.health().await?.state;
        if matches!(state, SessionState::Reconnecting { .. } | SessionState::Doubtful) {
            return None;
        }
    }
}

fn addresses_of(view: &View) -> Vec<Address> {
    view.members.iter().map(|(member, _)| member.address.clone()).collect()
}

async fn ask(token_client: &TokenClient, addresses: &[Address]) -> Answers {
    let mut requests = JoinSet::new();
    for address in addresses {
        let request = status_of(token_client.bootstrap.with_address(address), STATUS_TIMEOUT);
        let address = address.clone();
        requests.spawn_local(async move { Some((address, request.await.ok()?)) });
    }
    requests.join_all().await.into_iter().flatten().collect()
}

/// Describes the members. The replica of a folder has no address and no role that users know.
fn members(view: &View, answers: &Answers, committed: u64, is_folder: bool) -> Json {
    let statuses = answers.iter().map(|(_, status)| status);
    let latest = statuses.filter(|it| it.leader.is_some()).max_by_key(|it| it.term);
    let leader = latest.and_then(|status| status.leader);
    let mut members = view.members.clone();
    members.sort_by(|(one, _), (other, _)| one.address.cmp(&other.address));
    let described = members.iter().map(|(Member { id, address, witness, .. }, role)| {
        let role = match role {
            Role::Learner => "learner",
            Role::Voter if *witness => "witness",
            Role::Voter if leader == Some(*id) => "leader",
            Role::Voter => "follower",
        };
        let answer = answers.iter().find(|(asked, _)| asked == address);
        let status = answer.map(|(_, status)| member_status(status, committed));
        if is_folder {
            return json!({ "id": id.to_string(), "status": status });
        }
        json!({ "id": id.to_string(), "address": address, "role": role, "status": status })
    });
    described.collect()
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
