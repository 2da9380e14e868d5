//! The connections to the cluster: one for each token that HTTP clients use.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use concoord::history::OtherReplicas;
use concoord::tokio::Client;
use concoord::{Arguments, Bootstrap, Interface, ObjectName, Options, SessionState, Value};
use concoord_auth::{Identity, NamedClass, Right, TOKEN_BYTES_MAX, Token};
use concoord_protocol::call::Origin;
use concoord_protocol::classes::{Intent, Interfaces, NameError};
use concoord_protocol::operation::Operation;
use concoord_protocol::view::{ClusterId, View};
use hyper::http::request::Parts;
use serde_json::Value as Json;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

use crate::budget::Budget;
use crate::known_cluster::{KnownCluster, two_clusters};
use crate::owner::Owner;
use crate::problem::{Problem, ProblemKind};
use crate::request::{header, is_for_events};

/// The query parameter for the token, in a request for events. `EventSource` can't send a header.
pub(crate) const TOKEN_PARAMETER: &str = "token";

/// Maximum number of tokens with a connection.
const TOKENS_MAX: usize = 1024;

/// Maximum number of new tokens that the replicas check at the same time. The limit bounds the
/// connections that unauthenticated requests can open.
const CHECKS_MAX: usize = 32;

/// How long connecting to the cluster may take, and reading the interfaces.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The connection of a token is closed after this time without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the interfaces of hosted classes are cached. An upgrade may change them.
const INTERFACES_LIFETIME: Duration = Duration::from_secs(1);

/// How often a request looks whether another cluster has replaced that of its client.
const REPLACEMENT_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Tokens {
    bootstrap: Bootstrap,
    /// If this is set, only the owner's token is valid.
    owner: Option<Owner>,
    /// By the signed part of the token. Its holder can vary the rest.
    accepted: RefCell<HashMap<Vec<u8>, Rc<TokenClient>>>,
    checks: Semaphore,
    cluster: KnownCluster,
}

/// The client for a token that the replicas have accepted.
pub(crate) struct TokenClient {
    pub(crate) token: Token,
    pub(crate) bootstrap: Bootstrap,
    /// Makes all calls that name no session.
    pub(crate) client: Client,
    /// For the history. Only one request at a time has a thread for them.
    pub(crate) other_replicas: Arc<Mutex<OtherReplicas>>,
    pub(crate) budget: Budget,
    /// The members, as the gateway has last seen them.
    pub(crate) view: RefCell<View>,
    cluster: ClusterId,
    used_at: Cell<Instant>,
    /// When [`TokenClient::is_cluster_replaced`] has last looked.
    checked_at: Cell<Instant>,
    hosted: RefCell<Option<(Instant, Classes)>>,
}

/// The interfaces of all classes of the cluster.
#[derive(Clone)]
pub(crate) struct Classes {
    interfaces: Rc<Interfaces>,
}

impl Tokens {
    pub(crate) fn new(bootstrap: Bootstrap, owner: Option<Owner>) -> Self {
        let checks = Semaphore::new(CHECKS_MAX);
        Self {
            bootstrap,
            owner,
            accepted: RefCell::default(),
            checks,
            cluster: KnownCluster::default(),
        }
    }

    /// Returns the client for the token of a request. The replicas check a new token.
    pub(crate) async fn authenticate(&self, head: &Parts) -> Result<Rc<TokenClient>, Problem> {
        let Some(text) = token_in_url(head) else {
            return self.check(head, bearer_token(head)?).await;
        };
        let token_client = self.check(head, &text).await?;
        // URLs reach the logs of proxies. The replicas have confirmed the claim.
        if let Ok(Identity::Client { rights, until: Some(_), .. }) =
            token_client.token.claim().parse()
            && rights.iter().all(|(right, _)| right == Right::Read)
        {
            return Ok(token_client);
        }
        Err(ProblemKind::MissingRight.with(
            "a token in a URL may only read, and must expire: create one with `concoord key client \
             NAME --read PATTERN --expires 1d`, or send this one in the header `Authorization`",
        ))
    }

    async fn check(&self, head: &Parts, text: &str) -> Result<Rc<TokenClient>, Problem> {
        let token: Token = text.parse().map_err(|error| ProblemKind::InvalidToken.with(error))?;
        if self.owner.as_ref().is_some_and(|owner| !owner.has_signed(&token)) {
            return Err(ProblemKind::InvalidToken
                .with("open the address that the running `concoord console` has printed"));
        }
        if let Some(known) = self.find(&token) {
            // The next check waits for seconds during an outage. The status route has a faster one.
            if head.uri.path() == "/v1/status" {
                return Ok(known);
            }
            match known.is_cluster_replaced().await {
                Ok(false) => return Ok(known),
                Ok(true) => {}
                Err(problem) => return Err(self.forget_if_invalid(&token, problem)),
            }
        }
        self.accept(token).await
    }

    /// Lets the replicas check a token, and returns its client for the cluster that answers now.
    pub(crate) async fn accept(&self, token: Token) -> Result<Rc<TokenClient>, Problem> {
        let permit = timeout(CONNECT_TIMEOUT, self.checks.acquire()).await;
        let _permit = permit.map_err(|_| {
            ProblemKind::Unavailable.with("too many new tokens wait for their check")
        })?;
        let bootstrap = match self.owner {
            Some(_) => self.bootstrap.clone(),
            None => self.bootstrap.with_token(token.clone()),
        };
        let program = if self.has_owner() { "concoord console" } else { "concoord gateway" };
        let (client, view) = connect(origin(None, program), &bootstrap).await?;
        let cluster = view.cluster;
        self.cluster.follow(view.clone(), &bootstrap).await?;
        self.accepted.borrow_mut().retain(|_, known| known.cluster == cluster);

        // A concurrent request with the same token may have connected in the meantime.
        if let Some(known) = self.find(&token) {
            return Ok(known);
        }
        let mut accepted = self.accepted.borrow_mut();
        if accepted.len() >= TOKENS_MAX {
            return Err(ProblemKind::Quota.with(format!("{TOKENS_MAX} other tokens are in use")));
        }
        let new = TokenClient {
            token,
            other_replicas: Arc::new(Mutex::new(OtherReplicas::new(bootstrap.clone()))),
            bootstrap,
            client,
            budget: Budget::new(),
            view: view.into(),
            cluster,
            used_at: Instant::now().into(),
            checked_at: Instant::now().into(),
            hosted: None.into(),
        };
        Ok(Rc::clone(accepted.entry(new.token.wire().into()).or_insert_with(|| Rc::new(new))))
    }

    /// Whether only the link of `concoord console` is valid.
    pub(crate) const fn has_owner(&self) -> bool {
        self.owner.is_some()
    }

    fn find(&self, token: &Token) -> Option<Rc<TokenClient>> {
        let known = Rc::clone(self.accepted.borrow().get(token.wire())?);
        known.used_at.set(Instant::now());
        Some(known)
    }

    /// Forgets a token if the problem is that the replicas no longer accept it. Returns the problem.
    pub(crate) fn forget_if_invalid(&self, token: &Token, problem: Problem) -> Problem {
        if problem.kind == ProblemKind::InvalidToken {
            self.accepted.borrow_mut().remove(token.wire());
        }
        problem
    }

    /// Closes the connections that no request has used for a while.
    pub(crate) fn close_idle(&self) {
        self.accepted.borrow_mut().retain(|_, known| {
            Rc::strong_count(known) > 1 || known.used_at.get().elapsed() < IDLE_TIMEOUT
        });
    }
}

impl TokenClient {
    /// Creates another client with this token, for the HTTP client at `peer`.
    pub(crate) async fn connect_for(&self, peer: IpAddr, label: &str) -> Result<Client, Problem> {
        let (client, view) = connect(origin(Some(peer), label), &self.bootstrap).await?;
        if view.cluster != self.cluster {
            return Err(two_clusters(self.cluster, view.cluster));
        }
        Ok(client)
    }

    /// Whether the token has `--admin` for that method. The replicas have confirmed its claim.
    pub(crate) fn is_admin(&self, object: &ObjectName, method: &str) -> bool {
        let hosted = self.hosted.borrow();
        let has_short_name =
            hosted.as_ref().is_some_and(|(_, it)| it.interfaces.has_short_name(&object.class));
        let class = NamedClass { dotted: &object.class, has_short_name };
        let identity = self.token.claim().parse::<Identity>();
        identity.is_ok_and(|it| it.check(Right::Admin, class, &object.name, method).is_ok())
    }

    /// Whether the client finds only replicas of another cluster, as after a restore.
    async fn is_cluster_replaced(&self) -> Result<bool, Problem> {
        if self.checked_at.get().elapsed() < REPLACEMENT_INTERVAL {
            return Ok(false);
        }
        self.checked_at.set(Instant::now());
        if self.client.health().await.is_some_and(|it| it.state == SessionState::Connected) {
            return Ok(false);
        }
        match self.client.status().await {
            Err(concoord::Error::Refused(_)) => Ok(true),
            status => status.map(|_| false).map_err(unavailable),
        }
    }

    pub(crate) async fn classes(&self) -> Result<Classes, Problem> {
        if let Some((read_at, classes)) = &mut *self.hosted.borrow_mut() {
            if read_at.elapsed() < INTERFACES_LIFETIME {
                return Ok(classes.clone());
            }
            // Concurrent requests use the old interfaces, so that only this one reads them.
            *read_at = Instant::now();
        }
        self.read_classes().await
    }

    /// Returns the classes. Reads them again if they lack this one, which may have just been added.
    pub(crate) async fn classes_with(&self, name: &str) -> Result<Classes, Problem> {
        let classes = self.classes().await?;
        if classes.find(name).is_ok() { Ok(classes) } else { self.read_classes().await }
    }

    /// Returns the result of [`Operation::GetSchemas`].
    pub(crate) async fn schemas(&self) -> Result<Json, Problem> {
        let text = self.client.call(Operation::GetSchemas.method(), &Arguments::default()).await;
        let Value::Str(text) = text.map_err(unavailable)? else { return Ok(Json::Null) };
        text.parse().map_err(|_| ProblemKind::Unavailable.with("the schemas can't be decoded"))
    }

    async fn read_classes(&self) -> Result<Classes, Problem> {
        let classes = Classes::read(&self.client).await?;
        self.hosted.replace(Some((Instant::now(), classes.clone())));
        Ok(classes)
    }
}

impl Classes {
    /// Reads the interfaces. Like any read, this renews the session of the client at the leader.
    pub(crate) async fn read(client: &Client) -> Result<Self, Problem> {
        let value = client
            .call(Operation::GetInterfaces.method(), &Arguments::default())
            .await
            .map_err(unavailable)?;
        let interfaces = Interfaces::from_value(&value)
            .ok_or_else(|| ProblemKind::Unavailable.with("the interfaces can't be decoded"))?;
        Ok(Self { interfaces: interfaces.into() })
    }

    /// Returns all classes, the hosted ones first.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Interface> {
        self.interfaces.all()
    }

    /// Finds a class by a present or former name, with or without the module.
    pub(crate) fn find(&self, name: &str) -> Result<&Interface, Problem> {
        self.find_for(name, Intent::Use)
    }

    /// As [`Classes::find`], for a request that may destroy objects.
    pub(crate) fn find_for(&self, name: &str, intent: Intent) -> Result<&Interface, Problem> {
        self.interfaces.find(name, intent).map_err(|error| match error {
            // A client might take the status 404 to mean that the object is gone.
            NameError::Ambiguous { .. } => ProblemKind::BadRequest.with(error),
            NameError::NotAdded(_) | NameError::Unknown { .. } => ProblemKind::NotFound.with(error),
        })
    }

    /// Returns the shortest name under which [`Classes::find`] finds this class.
    pub(crate) fn name_of<'a>(&self, interface: &'a Interface) -> &'a str {
        self.interfaces.shortest_name(&interface.class, Intent::Use)
    }
}

fn token_in_url(head: &Parts) -> Option<String> {
    let query = head.uri.query().filter(|_| is_for_events(head))?;
    let mut parameters = form_urlencoded::parse(query.as_bytes());
    parameters.find(|(name, _)| name == TOKEN_PARAMETER).map(|(_, text)| text.into_owned())
}

fn bearer_token(head: &Parts) -> Result<&str, Problem> {
    // The text of a token is longer than its wire form, but not twice as long.
    match header(head, "Authorization")?.and_then(|value| value.split_once(' ')) {
        Some((scheme, text))
            if scheme.eq_ignore_ascii_case("Bearer") && text.len() <= 2 * TOKEN_BYTES_MAX =>
        {
            Ok(text.trim())
        }
        _ => Err(ProblemKind::InvalidToken.with(
            "send the header `Authorization: Bearer TOKEN`. `concoord dev` prints a token. For \
             other clusters, an operator creates one with `concoord key client NAME --call '*'`",
        )),
    }
}

fn origin(peer: Option<IpAddr>, program: &str) -> Origin {
    let host = peer.map(|ip| ip.to_canonical().to_string()).unwrap_or_default();
    Origin { host, program: program.into(), ..Origin::default() }
}

async fn connect(origin: Origin, bootstrap: &Bootstrap) -> Result<(Client, View), Problem> {
    let options = Options { timeout: CONNECT_TIMEOUT, ..Options::default() };
    let client =
        Client::connect_for(origin, bootstrap.clone(), options).await.map_err(unavailable)?;
    let view = client.status().await.map_err(unavailable)?.view;
    let view = view.ok_or_else(|| ProblemKind::Unavailable.with("the replica has no cluster"))?;
    Ok((client, view))
}

/// Converts an error from connecting or from reading the interfaces. The HTTP client's call has not
/// run yet, so an unknown outcome becomes `Unavailable`.
pub(crate) fn unavailable(error: concoord::Error) -> Problem {
    if let concoord::Error::TimedOut { reason, .. } = error {
        ProblemKind::Unavailable.with(reason.as_deref().unwrap_or("no replica answers in time"))
    } else if error.outcome_unknown() {
        ProblemKind::Unavailable.with("the connection to the cluster was lost")
    } else {
        error.into()
    }
}
