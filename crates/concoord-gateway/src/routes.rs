//! Passes each request to the code that answers it.

use std::borrow::Cow;
use std::net::IpAddr;
use std::rc::Rc;

use concoord::ObjectName;
use hyper::body::Incoming;
use hyper::header::ACCESS_CONTROL_ALLOW_ORIGIN;
use hyper::http::request::Parts;
use hyper::{Method, Request};
use percent_encoding::percent_decode_str;
use serde_json::{Value as Json, json};

use crate::calls::HttpCall;
use crate::connections::HttpPeer;
use crate::problem::{Problem, ProblemKind};
use crate::reply::{self, HttpReply};
use crate::request::{header, parameters};
use crate::sessions::{HttpSessions, SessionInUse};
use crate::tokens::{TokenClient, Tokens};
use crate::{
    FaultInjection, GatewayConfig, ReplicaFault, console, event_stream, history_route, inventory,
    objects, openapi, overview, site, watch,
};

pub(crate) struct Gateway {
    pub(crate) config: GatewayConfig,
    tokens: Tokens,
    sessions: HttpSessions,
}

impl Gateway {
    pub(crate) fn new(config: GatewayConfig) -> Self {
        let tokens = Tokens::new(config.bootstrap.clone());
        Self { config, tokens, sessions: HttpSessions::default() }
    }

    /// Performs periodic work.
    pub(crate) fn tick(&self) {
        self.tokens.close_idle();
        self.sessions.close_expired();
    }

    pub(crate) async fn answer(&self, request: Request<Incoming>, peer: &HttpPeer) -> HttpReply {
        let (head, body) = request.into_parts();
        let origin = site::allowed_origin(&head.headers, &self.config.origins);
        let reply = self.check_and_route(&head, body, origin.is_some(), peer).await;
        let mut reply = reply.unwrap_or_else(|problem| {
            event_stream::retry_later(&head, &problem).unwrap_or_else(|| problem.to_reply())
        });
        // No reply may be cached, so it needs no `Vary`.
        reply.headers_mut().extend(origin.map(|origin| (ACCESS_CONTROL_ALLOW_ORIGIN, origin)));
        reply
    }

    async fn check_and_route(
        &self,
        head: &Parts,
        body: Incoming,
        is_from_allowed_site: bool,
        peer: &HttpPeer,
    ) -> Result<HttpReply, Problem> {
        // Health checks send any host name, or none.
        if head.uri.path() == "/livez" {
            return Ok(reply::whole("text/plain", "ok\n"));
        }
        site::check_host(&head.headers, &self.config.hosts)?;
        if let Some(file) = console::file(head.uri.path()) {
            return Ok(file);
        }
        if !is_from_allowed_site {
            site::check_origin(&head.headers, &self.config.hosts)?;
        } else if head.method == Method::OPTIONS {
            return Ok(site::preflight());
        }
        // Read no body before the replicas have accepted the token.
        let token_client = self.tokens.authenticate(head).await?;
        peer.admit(&token_client.budget)?;
        self.route(head, body, &token_client, peer.ip).await.inspect_err(|problem| {
            if problem.kind == ProblemKind::InvalidToken {
                self.tokens.remove(&token_client.token);
            }
        })
    }

    async fn route(
        &self,
        head: &Parts,
        body: Incoming,
        token_client: &Rc<TokenClient>,
        peer: IpAddr,
    ) -> Result<HttpReply, Problem> {
        let path = head.uri.path().strip_prefix("/v1/").unwrap_or_default().split('/');
        let path: Vec<Cow<'_, str>> =
            path.map(|part| percent_decode_str(part).decode_utf8_lossy()).collect();
        let path: Vec<&str> = path.iter().map(AsRef::as_ref).collect();
        match (head.method.as_str(), path.as_slice()) {
            ("POST", ["call", class, method]) => {
                self.call(head, Some(body), token_client, (class, method)).await
            }
            ("GET", ["call", class, method]) => {
                self.call(head, None, token_client, (class, method)).await
            }
            ("POST", ["transaction"]) => self.transaction(head, body, token_client).await,
            ("GET", ["events", class]) => event_stream::start(head, token_client, class).await,
            ("GET", ["watch", class]) => {
                let [name] = parameters(head, ["name"])?;
                let class = token_client.classes_with(class).await?.find(class)?.class.clone();
                let object = ObjectName { class, name: name.unwrap_or_default() };
                watch::start(Rc::clone(token_client), object, self.config.timeout).await
            }
            ("GET", ["metrics"]) => {
                let [] = parameters(head, [])?;
                let text = crate::job_metrics::read(token_client, self.config.timeout).await?;
                let text = token_client.budget.charge_reply(text)?;
                Ok(reply::whole("text/plain; version=0.0.4", text))
            }
            _ => self.route_json(head, &path, body, token_client, peer).await,
        }
    }

    /// Answers the requests whose reply the gateway builds as JSON.
    async fn route_json(
        &self,
        head: &Parts,
        path: &[&str],
        body: Incoming,
        token_client: &Rc<TokenClient>,
        peer: IpAddr,
    ) -> Result<HttpReply, Problem> {
        let json = match (head.method.as_str(), path) {
            ("POST", ["sessions"]) => {
                self.sessions
                    .open(token_client, peer, &token_client.budget.read(body).await?.0)
                    .await?
            }
            ("PUT", ["sessions", id]) => {
                self.sessions.find(id, &token_client.token).await?.renew().await?
            }
            ("DELETE", ["sessions", id]) => {
                self.sessions.close(self.sessions.find(id, &token_client.token).await?).await;
                json!({})
            }
            ("GET", ["objects"]) => objects::list(head, token_client, self.config.timeout).await?,
            ("GET", ["objects", class, "exists"]) => {
                objects::exists(head, token_client, class, self.config.timeout).await?
            }
            ("GET", ["objects", class, "state"]) => {
                objects::state(head, token_client, class, self.config.timeout).await?
            }
            ("DELETE", ["objects", class]) => {
                objects::remove(head, token_client, class, self.config.timeout).await?
            }
            ("GET", ["objects", class]) => {
                let [name] = parameters(head, ["name"])?;
                let classes = token_client.classes_with(class).await?;
                overview::describe(token_client, classes.find(class)?, name.unwrap_or_default())
                    .await?
            }
            ("GET", ["history"]) => {
                history_route::page(head, token_client, self.config.timeout).await?
            }
            ("GET", ["locks", "hosted"]) => {
                let after = parameters(head, ["after_class", "after_name"])?;
                overview::held_hosted(token_client, after).await?
            }
            ("GET", ["locks"]) => {
                let [after] = parameters(head, ["after"])?;
                let after = after.map(|id| id.parse()).transpose();
                overview::held(token_client, after.map_err(|it| ProblemKind::BadRequest.with(it))?)
                    .await?
            }
            ("GET", ["status"]) => {
                overview::status(token_client, self.faults(token_client).is_some()).await?
            }
            ("GET", ["classes"]) => inventory::classes(token_client).await?,
            ("GET", ["quotas"]) => inventory::quotas(token_client).await?,
            ("GET", ["openapi.json"]) => openapi::document(token_client).await?,
            ("POST", ["members", address, "kill"]) => {
                self.inject(token_client, address, ReplicaFault::Kill)?
            }
            ("POST", ["members", address, "pause"]) => {
                self.inject(token_client, address, ReplicaFault::Pause)?
            }
            _ => return Err(ProblemKind::NotFound.with("/v1/openapi.json lists all requests")),
        };
        Ok(reply::whole("application/json", token_client.budget.charge_reply(format!("{json}\n"))?))
    }

    async fn call(
        &self,
        head: &Parts,
        body: Option<Incoming>,
        token_client: &TokenClient,
        class_and_method: (&str, &str),
    ) -> Result<HttpReply, Problem> {
        let session = self.session_of(head, token_client).await?;
        let body = match body {
            Some(body) => Some(token_client.budget.read(body).await?),
            None => None,
        };
        let classes = token_client.classes_with(class_and_method.0).await?;
        let call = HttpCall::parse(head, body, &classes, class_and_method)?;
        let text = call.run(token_client, session, self.config.timeout).await?;
        Ok(reply::whole("application/json", token_client.budget.charge_reply(text)?))
    }

    async fn transaction(
        &self,
        head: &Parts,
        body: Incoming,
        token_client: &TokenClient,
    ) -> Result<HttpReply, Problem> {
        let session = self.session_of(head, token_client).await?;
        let body = token_client.budget.read(body).await?;
        let call = HttpCall::parse_transaction(head, body, token_client).await?;
        let text = call.run(token_client, session, self.config.timeout).await?;
        Ok(reply::whole("application/json", token_client.budget.charge_reply(text)?))
    }

    async fn session_of(
        &self,
        head: &Parts,
        token_client: &TokenClient,
    ) -> Result<Option<SessionInUse>, Problem> {
        let Some(id) = header(head, "Concoord-Session")? else { return Ok(None) };
        self.sessions.find(id, &token_client.token).await.map(Some)
    }

    fn faults(&self, token_client: &TokenClient) -> Option<&FaultInjection> {
        self.config
            .faults
            .as_ref()
            .filter(|faults| faults.token.wire() == token_client.token.wire())
    }

    fn inject(
        &self,
        token_client: &TokenClient,
        address: &str,
        fault: ReplicaFault,
    ) -> Result<Json, Problem> {
        let faults = self.faults(token_client).ok_or_else(|| {
            ProblemKind::MissingRight.with("this needs the token that `concoord dev` has printed")
        })?;
        if address.parse().is_ok_and(|address| (faults.inject)(&address, fault)) {
            return Ok(json!({}));
        }
        Err(ProblemKind::NotFound.with(format!("no replica runs at {address}")))
    }
}
