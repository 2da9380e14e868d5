//! Passes each request to the code that answers it.

use std::borrow::Cow;
use std::net::IpAddr;
use std::rc::Rc;

use hyper::body::Incoming;
use hyper::header::{ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request};
use percent_encoding::percent_decode_str;
use serde_json::{Value as Json, json};

use crate::calls::HttpCall;
use crate::endpoint::{Endpoint, JsonEndpoint};
use crate::owner::Owner;
use crate::peer::HttpPeer;
use crate::problem::{Problem, ProblemKind};
use crate::reply::{self, HttpReply};
use crate::request::{header, integers, parameters};
use crate::sessions::{HttpSessions, SessionInUse};
use crate::tokens::{TokenClient, Tokens};
use crate::{
    FaultInjection, GatewayConfig, ReplicaFault, console, event_stream, history_route,
    index_routes, inventory, objects, openapi, overview, site, status, watch,
};

pub(crate) struct Gateway {
    pub(crate) config: GatewayConfig,
    tokens: Tokens,
    sessions: HttpSessions,
}

impl Gateway {
    pub(crate) fn new(config: GatewayConfig, owner: Option<Owner>) -> Self {
        let tokens = Tokens::new(config.bootstrap.clone(), owner);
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
            event_stream::retry_later(&head, &problem)
                .unwrap_or_else(|| problem.to_reply(integers(&head).unwrap_or_default()))
        });
        if let Some(origin) = origin {
            // No reply may be cached, so it needs no `Vary`.
            reply.headers_mut().extend([
                (ACCESS_CONTROL_ALLOW_ORIGIN, origin),
                (ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("Retry-After")),
            ]);
        }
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
        let setting = console::Setting {
            has_owner: self.tokens.has_owner(),
            is_folder: self.config.bootstrap.folder().is_some(),
        };
        if let Some(file) = console::file(head.uri.path(), setting) {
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
        let reply = self.route(head, body, &token_client, peer.ip).await;
        reply.map_err(|problem| self.tokens.forget_if_invalid(&token_client.token, problem))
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
        let endpoint = Endpoint::find(head.method.as_str(), &path)?;
        let (integers, timeout) = (integers(head)?, self.config.timeout);
        let json = match endpoint {
            Endpoint::Call(class, method) => {
                self.call(head, Some(body), token_client, (class, method)).await?
            }
            Endpoint::Read(class, method) => {
                self.call(head, None, token_client, (class, method)).await?
            }
            Endpoint::Transaction => self.transaction(head, body, token_client).await?,
            Endpoint::Edit(class) => self.edit(head, body, token_client, class).await?,
            Endpoint::Find(class, index) => {
                index_routes::find(head, token_client, (class, index), timeout).await?
            }
            Endpoint::Distinct(class, index) => {
                index_routes::distinct(head, token_client, (class, index), timeout).await?
            }
            Endpoint::Json(endpoint) => {
                format!("{}\n", self.route_json(head, endpoint, body, token_client, peer).await?)
            }
            Endpoint::Events(class) => return event_stream::start(head, token_client, class).await,
            Endpoint::Watch(class) => {
                return watch::start(head, Rc::clone(token_client), class, timeout).await;
            }
            Endpoint::Metrics => {
                let [] = parameters(head, [])?;
                let text = crate::job_metrics::read(token_client, timeout).await?;
                return whole(token_client, "text/plain; version=0.0.4", text);
            }
            // The bounds in its schemas must stay numbers.
            Endpoint::OpenApi => {
                let document = openapi::document(head, token_client).await?;
                return whole(token_client, "application/json", format!("{document}\n"));
            }
        };
        whole(token_client, "application/json", integers.apply(json))
    }

    async fn route_json(
        &self,
        head: &Parts,
        endpoint: JsonEndpoint<'_>,
        body: Incoming,
        token_client: &Rc<TokenClient>,
        peer: IpAddr,
    ) -> Result<Json, Problem> {
        let timeout = self.config.timeout;
        match endpoint {
            JsonEndpoint::OpenSession => {
                let (text, _memory) = token_client.budget.read(head, body).await?;
                self.sessions.open(token_client, peer, &text).await
            }
            JsonEndpoint::RenewSession(id) => {
                self.sessions.find(id, &token_client.token).await?.renew().await
            }
            JsonEndpoint::CloseSession(id) => {
                self.sessions.close(self.sessions.find(id, &token_client.token).await?).await;
                Ok(json!({}))
            }
            JsonEndpoint::Objects => objects::list(head, token_client, timeout).await,
            JsonEndpoint::Count(class, index) => {
                index_routes::count(head, token_client, (class, index), timeout).await
            }
            JsonEndpoint::Exists(class) => {
                objects::exists(head, token_client, class, timeout).await
            }
            JsonEndpoint::State(class) => objects::state(head, token_client, class, timeout).await,
            JsonEndpoint::Remove(class) => {
                objects::remove(head, token_client, class, timeout).await
            }
            JsonEndpoint::Describe(class) => {
                let [name] = parameters(head, ["name"])?;
                let classes = token_client.classes_with(class).await?;
                overview::describe(token_client, classes.find(class)?, name.unwrap_or_default())
                    .await
            }
            JsonEndpoint::History => history_route::page(head, token_client, timeout).await,
            JsonEndpoint::HostedLocks => {
                let after = parameters(head, ["after_class", "after_name"])?;
                overview::held_hosted(token_client, after).await
            }
            JsonEndpoint::Locks => {
                let [after] = parameters(head, ["after"])?;
                let after = after.map(|id| id.parse()).transpose();
                let advice = |_| ProblemKind::BadRequest.with("after must be the id of an object");
                overview::held(token_client, after.map_err(advice)?).await
            }
            JsonEndpoint::Status => self.status(token_client).await,
            JsonEndpoint::Worker => overview::worker(token_client).await,
            JsonEndpoint::FailedTimers => {
                let after = parameters(head, ["after_class", "after_name"])?;
                overview::failed_timers(token_client, after).await
            }
            JsonEndpoint::Classes => inventory::classes(token_client).await,
            JsonEndpoint::Quotas => inventory::quotas(token_client).await,
            JsonEndpoint::Fault(address, fault) => self.inject(token_client, address, fault),
        }
    }

    async fn call(
        &self,
        head: &Parts,
        body: Option<Incoming>,
        token_client: &TokenClient,
        class_and_method: (&str, &str),
    ) -> Result<String, Problem> {
        let session = self.session_of(head, token_client).await?;
        let body = match body {
            Some(body) => Some(token_client.budget.read(head, body).await?),
            None => None,
        };
        let classes = token_client.classes_with(class_and_method.0).await?;
        let call = HttpCall::parse(head, body, &classes, class_and_method)?;
        let key = header(head, "Idempotency-Key")?.map(str::to_owned);
        call.run(token_client, session, key, self.config.timeout).await
    }

    async fn transaction(
        &self,
        head: &Parts,
        body: Incoming,
        token_client: &TokenClient,
    ) -> Result<String, Problem> {
        let session = self.session_of(head, token_client).await?;
        let body = token_client.budget.read(head, body).await?;
        let call = HttpCall::parse_transaction(head, body, token_client).await?;
        let key = header(head, "Idempotency-Key")?.map(str::to_owned);
        call.run(token_client, session, key, self.config.timeout).await
    }

    async fn edit(
        &self,
        head: &Parts,
        body: Incoming,
        token_client: &TokenClient,
        class: &str,
    ) -> Result<String, Problem> {
        let body = token_client.budget.read(head, body).await?;
        let classes = token_client.classes_with(class).await?;
        let call = HttpCall::parse_edit(head, body, &classes, class)?;
        let key = header(head, "Idempotency-Key")?.map(str::to_owned);
        call.run(token_client, None, key, self.config.timeout).await
    }

    async fn status(&self, token_client: &TokenClient) -> Result<Json, Problem> {
        let has_faults = self.faults(token_client).is_some();
        if let Some(json) = status::read(token_client, has_faults).await? {
            return Ok(json);
        }
        let renewed = self.tokens.accept(token_client.token.clone()).await?;
        let json = status::read(&renewed, has_faults).await?;
        json.ok_or_else(|| ProblemKind::Unavailable.with("the replicas belong to another cluster"))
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

fn whole(
    token_client: &TokenClient,
    content_type: &'static str,
    text: String,
) -> Result<HttpReply, Problem> {
    Ok(reply::whole(content_type, token_client.budget.charge_reply(text)?))
}
