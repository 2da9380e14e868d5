//! Passes each request to its service.

use std::rc::Rc;

use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, ORIGIN};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use tokio::task::spawn_local;

use crate::access::{Access, Credential};
use crate::api::{Divisible, Empty, GrantRoleRequest, Message, RoleRequest, UserRequest};
use crate::budget::{Budget, Charge, REQUEST_BYTES};
use crate::cluster::Cluster;
use crate::problem::Problem;
use crate::services::auth::{self, RootChange};
use crate::services::{election, health, kv, leadership, lease, maintenance, renewals, watch};
use crate::store::Store;
use crate::transport::{Encoding, Peer, Replies, RequestBody, Requests, Response, plain_error};
use crate::watching::Feed;

/// The paths of JSON requests without `/v3/`, and the services and methods of gRPC that they mean.
const JSON_PATHS: &[(&str, &str)] = &[
    ("kv/range", "KV/Range"),
    ("kv/put", "KV/Put"),
    ("kv/deleterange", "KV/DeleteRange"),
    ("kv/txn", "KV/Txn"),
    ("kv/compaction", "KV/Compact"),
    ("watch", "Watch/Watch"),
    ("lease/grant", "Lease/LeaseGrant"),
    ("lease/revoke", "Lease/LeaseRevoke"),
    ("kv/lease/revoke", "Lease/LeaseRevoke"),
    ("lease/keepalive", "Lease/LeaseKeepAlive"),
    ("lease/timetolive", "Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "Lease/LeaseTimeToLive"),
    ("lease/leases", "Lease/LeaseLeases"),
    ("kv/lease/leases", "Lease/LeaseLeases"),
    ("lock/lock", "Lock/Lock"),
    ("lock/unlock", "Lock/Unlock"),
    ("election/campaign", "Election/Campaign"),
    ("election/proclaim", "Election/Proclaim"),
    ("election/leader", "Election/Leader"),
    ("election/observe", "Election/Observe"),
    ("election/resign", "Election/Resign"),
    ("cluster/member/list", "Cluster/MemberList"),
    ("maintenance/status", "Maintenance/Status"),
    ("maintenance/alarm", "Maintenance/Alarm"),
    ("maintenance/defragment", "Maintenance/Defragment"),
    ("maintenance/hash", "Maintenance/Hash"),
    ("maintenance/snapshot", "Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "Maintenance/MoveLeader"),
    ("auth/authenticate", "Auth/Authenticate"),
    ("auth/status", "Auth/AuthStatus"),
    ("auth/enable", "Auth/AuthEnable"),
    ("auth/disable", "Auth/AuthDisable"),
    ("auth/user/add", "Auth/UserAdd"),
    ("auth/user/changepw", "Auth/UserChangePassword"),
    ("auth/user/delete", "Auth/UserDelete"),
    ("auth/user/grant", "Auth/UserGrantRole"),
    ("auth/role/add", "Auth/RoleAdd"),
    ("auth/role/delete", "Auth/RoleDelete"),
];

/// Maximum bytes of a request that needs no identity.
const STRANGER_BYTES_MAX: usize = 8 << 10;

pub(crate) struct Router {
    pub(crate) cluster: Rc<Cluster>,
    pub(crate) access: Access,
    pub(crate) feed: Rc<Feed>,
}

impl Router {
    pub(crate) fn new(cluster: Rc<Cluster>, access: Access) -> Self {
        let feed = Rc::new(Feed::new(Rc::clone(&cluster)));
        Self { cluster, access, feed }
    }

    pub(crate) async fn answer(&self, request: Request<Incoming>, peer: &Peer) -> Response {
        let (head, body) = request.into_parts();
        let body = RequestBody::new(body, head.version);
        let path = head.uri.path();
        let json_path =
            ["/v3/", "/v3beta/", "/v3alpha/"].iter().find_map(|it| path.strip_prefix(it));
        let (encoding, method) = match json_path {
            _ if text(&head, CONTENT_TYPE.as_str()).starts_with("application/grpc") => {
                (Encoding::Grpc, path.rsplit('.').next().unwrap_or(path))
            }
            Some(path) if head.method == Method::POST => {
                let is_etcds =
                    ["cluster/", "maintenance/", "auth/"].iter().any(|it| path.starts_with(it));
                match JSON_PATHS.iter().find(|(known, _)| *known == path) {
                    Some((_, method)) => (Encoding::Json, *method),
                    None if is_etcds => (Encoding::Json, path),
                    None => return plain_error(StatusCode::NOT_FOUND, "there is no such request"),
                }
            }
            Some(_) => return plain_error(StatusCode::NOT_IMPLEMENTED, "use POST"),
            None => {
                return health::over_http(
                    &self.cluster,
                    path,
                    head.uri.query().unwrap_or_default(),
                );
            }
        };
        // Any page could make its visitor's browser send a request to a port of that host.
        if head.headers.contains_key(ORIGIN) {
            return plain_error(StatusCode::FORBIDDEN, "requests of web pages are not accepted");
        }
        let answered = self.answer_method(method, encoding, (&head, body), peer).await;
        answered.unwrap_or_else(|problem| encoding.refuse(problem))
    }

    async fn answer_method(
        &self,
        method: &str,
        encoding: Encoding,
        (head, body): (&Parts, RequestBody),
        peer: &Peer,
    ) -> Result<Response, Problem> {
        if matches!(method, "Health/Check" | "Health/Watch") {
            let (charge, budget) = (peer.charge_stranger()?, Budget::of(STRANGER_BYTES_MAX));
            let request = Requests::new(encoding, body, &budget).single().await?;
            if method == "Health/Check" {
                return Ok(encoding.answer(health::check(&request)?, &budget));
            }
            let (response, replies) = encoding.stream(budget);
            spawn_local(health::watch(Rc::clone(&self.cluster), request, replies, charge));
            return Ok(response.await);
        }
        if method == "Auth/Authenticate" {
            let (_charge, budget) = (peer.charge_stranger()?, Budget::of(STRANGER_BYTES_MAX));
            let request = Requests::new(encoding, body, &budget).single().await?;
            let response = auth::authenticate((&self.access, &self.cluster), request, peer).await;
            if let Err(Problem::WrongPassword) = response {
                self.cluster
                    .replica
                    .record_refusal(peer.ip, None, Problem::WrongPassword.to_string())
                    .await;
            }
            return Ok(encoding.answer(response?, &budget));
        }
        let caller = match self.access.caller(credential(head, peer), peer).await {
            // As in etcd, clients may look for the members before they authenticate.
            Err(Problem::NoIdentity | Problem::InvalidToken) if method == "Cluster/MemberList" => {
                let members = maintenance::member_list(&self.cluster).await?;
                return Ok(encoding.answer(members, &Budget::default()));
            }
            Err(problem @ (Problem::NoIdentity | Problem::InvalidToken)) => {
                // In a flood, skip the record but keep the error: it makes a client log in again.
                if let Ok(_charge) = peer.charge_stranger() {
                    let reason = format!("{problem}: {method}");
                    self.cluster.replica.record_refusal(peer.ip, None, reason).await;
                }
                return Err(problem);
            }
            caller => caller?,
        };
        peer.admit(&caller.budget)?;
        let exchange = Exchange {
            method,
            charge: caller.budget.for_overhead().reserve(REQUEST_BYTES)?,
            encoding,
            requests: Requests::new(encoding, body, &caller.budget),
            needs_leader: ["hasleader", "grpc-metadata-hasleader"]
                .iter()
                .any(|it| text(head, it) == "true"),
            store: Store {
                cluster: Rc::clone(&self.cluster),
                answers: caller.budget.weighted(encoding.percent()),
                caller,
                feed: Rc::clone(&self.feed),
                from: peer.ip,
            },
        };
        match method.split_once('/').unwrap_or_default() {
            ("KV", "Range") => exchange.unary(kv::range).await,
            ("KV", "Put") => exchange.unary(kv::put).await,
            ("KV", "DeleteRange") => exchange.unary(kv::delete_range).await,
            ("KV", "Txn") => exchange.unary(kv::txn).await,
            ("KV", "Compact") => exchange.unary(kv::compact).await,
            ("Watch", "Watch") => Ok(exchange.stream(watch::watch).await),
            ("Lease", "LeaseKeepAlive") => Ok(exchange.stream(renewals::keep_alive).await),
            // The future of a common request stays small.
            (service, method) => {
                let answered = Box::pin(self.answer_other(service, method, exchange)).await;
                let is_recipe = matches!(service, "Lock" | "Election");
                answered.map_err(|problem| if is_recipe { problem.of_recipe() } else { problem })
            }
        }
    }

    async fn answer_other(
        &self,
        service: &str,
        method: &str,
        exchange: Exchange<'_>,
    ) -> Result<Response, Problem> {
        match (service, method) {
            ("Lease", "LeaseGrant") => exchange.unary(lease::grant).await,
            ("Lease", "LeaseRevoke") => exchange.unary(lease::revoke).await,
            ("Lease", "LeaseTimeToLive") => exchange.unary(lease::time_to_live).await,
            ("Lease", "LeaseLeases") => exchange.unary(lease::leases).await,
            ("Lock", "Lock") => exchange.waiting(election::lock).await,
            ("Lock", "Unlock") => exchange.unary(election::unlock).await,
            ("Election", "Campaign") => exchange.waiting(election::campaign).await,
            ("Election", "Proclaim") => exchange.unary(election::proclaim).await,
            ("Election", "Leader") => exchange.unary(election::leader).await,
            ("Election", "Resign") => exchange.unary(election::resign).await,
            ("Election", "Observe") => Ok(exchange.stream(election::observe).await),
            ("Cluster", "MemberList") => {
                exchange
                    .unary(async |_, _: Empty| maintenance::member_list(&self.cluster).await)
                    .await
            }
            ("Maintenance", "Status") => exchange.unary(maintenance::status).await,
            ("Maintenance", "Alarm") => exchange.unary(maintenance::alarm).await,
            ("Maintenance", "Defragment") => exchange.unary(maintenance::defragment).await,
            ("Maintenance", "Hash") => exchange.unary(maintenance::hash).await,
            ("Maintenance", "MoveLeader") => exchange.unary(leadership::move_leader).await,
            ("Maintenance", "Snapshot") => Ok(exchange.stream(maintenance::snapshot).await),
            ("Auth" | "auth", _) => self.answer_auth(method, exchange).await,
            _ => Err(Problem::Unimplemented(match (service, method) {
                ("Cluster" | "cluster", _) => {
                    "`concoord members` adds, promotes and removes replicas"
                }
                (_, "HashKV" | "hashkv") => "replicas compare their state, see `concoord status`",
                (_, "Downgrade" | "downgrade") => "`concoord snapshot` moves data between releases",
                _ => "it is no part of the API of etcd 3.5",
            })),
        }
    }

    async fn answer_auth(&self, method: &str, exchange: Exchange<'_>) -> Result<Response, Problem> {
        let change = async |store: &Store, names: &[&str], change| {
            auth::change_root((&self.access, store), names, change).await
        };
        match method {
            "AuthStatus" => {
                exchange.unary(async |store, it| auth::status(&self.access, store, it).await).await
            }
            "AuthEnable" | "AuthDisable" => {
                let switch =
                    if method == "AuthEnable" { RootChange::Enable } else { RootChange::Disable };
                exchange.unary(async |store, _: Empty| change(store, &[], switch).await).await
            }
            "UserAdd" | "UserChangePassword" | "UserDelete" => {
                let user = async |store: &Store, UserRequest { name, password }| {
                    let what = match method {
                        "UserAdd" => RootChange::AddUser(password),
                        "UserChangePassword" => RootChange::ChangePassword(password),
                        _ => RootChange::DeleteUser,
                    };
                    change(store, &[&name], what).await
                };
                exchange.unary(user).await
            }
            "RoleAdd" | "RoleDelete" => {
                let what =
                    if method == "RoleAdd" { RootChange::AddRole } else { RootChange::DeleteRole };
                let role = async |store: &Store, RoleRequest { name, role }| {
                    change(store, &[if name.is_empty() { &role } else { &name }], what).await
                };
                exchange.unary(role).await
            }
            "UserGrantRole" => {
                let grant = async |store: &Store, GrantRoleRequest { user, role }| {
                    change(store, &[&user, &role], RootChange::GrantRole).await
                };
                exchange.unary(grant).await
            }
            _ => Err(auth::USE_TOKENS),
        }
    }
}

/// A request whose caller is known.
struct Exchange<'a> {
    method: &'a str,
    store: Store,
    encoding: Encoding,
    requests: Requests,
    /// Whether the client prefers an error to a replica without a leader.
    needs_leader: bool,
    charge: Charge,
}

impl Exchange<'_> {
    /// Answers with one message.
    async fn unary<T: Message, R: Divisible>(
        mut self,
        service: impl AsyncFnOnce(&Store, T) -> Result<R, Problem>,
    ) -> Result<Response, Problem> {
        let request = self.requests.single().await?;
        self.store.caller.check_valid()?;
        if self.needs_leader && self.store.cluster.is_leaderless() {
            return Err(Problem::NoLeader);
        }
        let response = service(&self.store, request).await;
        if let Err(problem) = &response {
            self.store.audit(problem, self.method).await;
        }
        Ok(self.encoding.answer(response?, &self.store.caller.budget))
    }

    /// Like [`Exchange::unary`], for a request that may wait for other clients.
    async fn waiting<T: Message, R: Divisible>(
        self,
        service: impl AsyncFnOnce(&Store, T) -> Result<R, Problem>,
    ) -> Result<Response, Problem> {
        let needs_leader = self.needs_leader;
        self.unary(async |store, it| while_allowed(store, needs_leader, service(store, it)).await)
            .await
    }

    /// Answers with a stream, which a task of its own fills.
    async fn stream(
        self,
        service: impl AsyncFnOnce(&Store, Requests, &Replies) -> Result<(), Problem> + 'static,
    ) -> Response {
        let Self { method, store, encoding, requests, needs_leader, charge } = self;
        let method = method.to_owned();
        let (response, replies) = encoding.stream(store.caller.budget.clone());
        spawn_local(async move {
            let _charge = charge;
            let ended = tokio::select! {
                ended = while_allowed(&store, needs_leader, service(&store, requests, &replies)) => ended,
                () = replies.closed() => Ok(()),
                _ = store.cluster.stopping.wait() => Err(Problem::Stopped),
            };
            if let Err(problem) = ended {
                store.audit(&problem, &method).await;
                replies.fail(problem).await;
            }
        });
        response.await
    }
}

/// Runs a request until its credential is invalid, or the leader that it needs is lost.
async fn while_allowed<T>(
    store: &Store,
    needs_leader: bool,
    request: impl Future<Output = Result<T, Problem>>,
) -> Result<T, Problem> {
    tokio::select! {
        biased;
        () = store.caller.invalidated() => Err(Problem::InvalidToken),
        () = store.cluster.leaderless(), if needs_leader => Err(Problem::NoLeader),
        result = request => result,
    }
}

/// A token comes before a certificate, so that a proxy with a certificate can pass tokens on.
fn credential(head: &Parts, peer: &Peer) -> Credential {
    let token = [text(head, "token"), text(head, AUTHORIZATION.as_str())].into_iter();
    match token.map(|it| it.strip_prefix("Bearer ").unwrap_or(it)).find(|it| !it.is_empty()) {
        Some(token) => Credential::Token(token.into()),
        None => {
            peer.certificate_name.get().cloned().map_or(Credential::None, Credential::Certificate)
        }
    }
}

fn text<'a>(head: &'a Parts, header: &str) -> &'a str {
    head.headers.get(header).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
