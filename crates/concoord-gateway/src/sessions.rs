//! The sessions of HTTP clients, which hold their locks.
//!
//! Each HTTP session is a session of the cluster, with its own connection. The gateway keeps it
//! alive until the HTTP client has been silent for the session's time to live (TTL).
//!
//! # Failures
//!
//! - The HTTP client dies: the gateway closes the session, which releases its locks.
//! - The gateway dies or is cut off: the cluster expires the session after its session timeout. A
//!   gateway that stops closes no session, since the HTTP clients still rely on their locks.
//! - The cluster has expired the session: the client library would open a new one. So the gateway
//!   checks before and after each call that this has not happened.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use concoord::tokio::Client;
use concoord_auth::Token;
use concoord_json::DistinctKeys;
use concoord_os::parse_seconds;
use serde_json::{Value as Json, json};

use crate::problem::{Problem, ProblemKind};
use crate::tokens::{Classes, TokenClient};

/// Maximum number of sessions of one token.
const SESSIONS_MAX: usize = 1024;

const TTL_SECONDS_DEFAULT: u64 = 10;
const TTL_SECONDS_MAX: u64 = 3600;

/// The open sessions, by their random ids. Dropping a session closes it.
#[derive(Default)]
pub(crate) struct HttpSessions(RefCell<HashMap<String, Rc<HttpSession>>>);

struct HttpSession {
    id: String,
    /// The random number under which objects see the calls of this session.
    caller: u64,
    /// Only this token may use the session.
    token: Token,
    client: Client,
    ttl: Duration,
    used_at: Cell<Instant>,
}

/// A session that a request is using. Its TTL starts again when the request drops this value.
pub(crate) struct SessionInUse(Rc<HttpSession>);

impl HttpSessions {
    /// Opens a session. `body` is empty, or a JSON object with `ttl` and `label`.
    pub(crate) async fn open(
        &self,
        token_client: &TokenClient,
        peer: IpAddr,
        body: &str,
    ) -> Result<Json, Problem> {
        let (ttl, label) = parse_settings(body).ok_or_else(|| {
            ProblemKind::BadRequest.with(format!(
                "write {{\"ttl\": 10, \"label\": \"my program\"}}, with 1 to {TTL_SECONDS_MAX} whole \
                 seconds, or a text such as \"1m30s\""
            ))
        })?;
        let mut random = [0; 22];
        getrandom::fill(&mut random).map_err(|error| ProblemKind::Unavailable.with(error))?;
        let (caller, id) = random.split_at(6);
        let session = SessionInUse(Rc::new(HttpSession {
            id: hex::encode(id),
            caller: caller.iter().fold(1, |number, byte| number << 8 | u64::from(*byte)),
            token: token_client.token.clone(),
            client: token_client.connect_for(peer, &label).await?,
            ttl,
            used_at: Instant::now().into(),
        }));
        let opened = session.renew().await?;
        let mut sessions = self.0.borrow_mut();
        if sessions.values().filter(|it| it.belongs_to(&token_client.token)).count() >= SESSIONS_MAX
        {
            return Err(ProblemKind::Quota.with(format!("this token has {SESSIONS_MAX} sessions")));
        }
        sessions.insert(session.id().into(), Rc::clone(&session.0));
        Ok(opened)
    }

    /// Returns an open session of this token.
    pub(crate) async fn find(&self, id: &str, token: &Token) -> Result<SessionInUse, Problem> {
        let found = self.0.borrow().get(id).filter(|session| session.belongs_to(token)).cloned();
        let session = SessionInUse(found.ok_or_else(ended)?);
        session.0.used_at.set(Instant::now());
        session.check().await?;
        Ok(session)
    }

    /// Closes a session, which releases what it holds.
    pub(crate) async fn close(&self, session: SessionInUse) {
        self.0.borrow_mut().remove(session.id());
        session.client().close().await;
    }

    pub(crate) fn close_expired(&self) {
        self.0.borrow_mut().retain(|_, session| {
            let is_alive = session.used_at.get().elapsed() < session.ttl;
            if !is_alive {
                // A waiting call may still have a clone of the client.
                let client = session.client.clone();
                tokio::spawn(async move { client.close().await });
            }
            is_alive
        });
    }
}

impl HttpSession {
    fn belongs_to(&self, token: &Token) -> bool {
        self.token.wire() == token.wire()
    }
}

impl SessionInUse {
    pub(crate) fn caller(&self) -> u64 {
        self.0.caller
    }

    fn id(&self) -> &str {
        &self.0.id
    }

    pub(crate) fn client(&self) -> &Client {
        &self.0.client
    }

    /// Renews the session at the leader of the cluster. Returns its description.
    pub(crate) async fn renew(&self) -> Result<Json, Problem> {
        let read = Classes::read(self.client()).await;
        self.check().await?;
        read.map(|_| json!({ "session": self.id(), "ttl": self.0.ttl.as_secs() }))
    }

    /// Fails if the cluster has ended the session.
    pub(crate) async fn check(&self) -> Result<(), Problem> {
        if self.client().health().await.is_some_and(|health| health.losses == 0) {
            return Ok(());
        }
        self.client().close().await;
        Err(ended())
    }
}

impl Drop for SessionInUse {
    fn drop(&mut self) {
        self.0.used_at.set(Instant::now());
    }
}

fn parse_settings(body: &str) -> Option<(Duration, String)> {
    let mut ttl = TTL_SECONDS_DEFAULT;
    let mut label = "HTTP client".to_owned();
    let body = if body.trim().is_empty() { "{}" } else { body };
    let DistinctKeys(settings) = serde_json::from_str(body).ok()?;
    for (name, value) in settings.as_object()? {
        match name.as_str() {
            "ttl" => {
                ttl = whole_seconds(value).filter(|ttl| (1..=TTL_SECONDS_MAX).contains(ttl))?;
            }
            "label" => label = value.as_str()?.into(),
            _ => return None,
        }
    }
    Some((Duration::from_secs(ttl), label))
}

/// Parses a number of seconds, or a text with units.
fn whole_seconds(value: &Json) -> Option<u64> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let duration = parse_seconds(&text)?;
    (duration.subsec_nanos() == 0).then_some(duration.as_secs())
}

fn ended() -> Problem {
    ProblemKind::SessionEnded.with(
        "this gateway has no such session, and others may hold its locks by now: open a new one",
    )
}
