//! Finds out who sends a request, and which keys that identity may use.
//!
//! | credential | identity | keys |
//! | --- | --- | --- |
//! | a token of the cluster | its name | its prefixes |
//! | a client certificate | its common name | the [`Grant`]s for that name |
//! | none, or the password of `root` | only with [`AccessConfig::allows_anonymous`] | all |
//!
//! Each identity has one session with the replica, with the rights of an operator. So the services
//! must check each key. Credentials in use are checked again four times a second; if a credential
//! has become invalid, its streams end.

mod caller;
pub(crate) mod root_password;

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use concoord::Error;
use concoord_auth::{Identity, NamedClass, Right, Token};
use concoord_core::builtin::keyspace::CLASS;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

pub(crate) use self::caller::{Caller, Prefixes};
use crate::OBJECT;
use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::problem::Problem;
use crate::transport::Peer;

/// Maximum number of credentials in use.
const CALLERS_MAX: usize = 4096;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The session of a credential is closed after this time without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Who may use the API besides the holders of tokens.
#[derive(Clone, Debug, Default)]
pub struct AccessConfig {
    /// Whether a client without an identity may use all keys.
    pub allows_anonymous: bool,
    /// The rights of client certificates.
    pub grants: Vec<Grant>,
}

/// A right of the client certificates with a common name.
#[derive(Clone, Debug)]
pub struct Grant {
    /// The common name, or `*` for all.
    pub name: String,
    /// [`Right::Read`], or [`Right::Call`] to write as well.
    pub right: Right,
    /// The prefix of the keys.
    pub prefix: String,
}

/// What a request shows.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Credential {
    None,
    /// The common name.
    Certificate(String),
    /// The result of Authenticate: the text of a token, or a proof of the password of `root`.
    Token(String),
}

pub(crate) struct Access {
    pub(crate) config: AccessConfig,
    cluster: Rc<Cluster>,
    known: RefCell<HashMap<Credential, Known>>,
    /// Lets few strangers at a time ask the replica.
    new_credentials: Semaphore,
}

struct Known {
    caller: Rc<Caller>,
    from: IpAddr,
    used_at: Instant,
}

impl Access {
    pub(crate) fn new(config: AccessConfig, cluster: Rc<Cluster>) -> Self {
        Self { config, cluster, known: RefCell::default(), new_credentials: Semaphore::new(4) }
    }

    pub(crate) async fn caller(
        &self,
        credential: Credential,
        peer: &Peer,
    ) -> Result<Rc<Caller>, Problem> {
        if let Some(known) = self.known.borrow_mut().get_mut(&credential) {
            known.used_at = Instant::now();
            return Ok(Rc::clone(&known.caller));
        }
        let (from, _charge) = (peer.ip, peer.charge_stranger()?);
        self.cluster.await_facts().await?;
        let mut caller = {
            let _turn = self.new_credentials.acquire().await;
            self.identify(&credential, from).await?
        };
        let mut known = self.known.borrow_mut();
        // A token has many texts. They must not multiply its budget, or crowd out other clients.
        let namesakes = || known.values().filter(|it| it.caller.name == caller.name);
        if known.len() >= CALLERS_MAX || namesakes().count() >= CALLERS_MAX / 16 {
            return Err(Problem::TooManyRequests);
        }
        let budget = namesakes().next().map(|it| it.caller.budget.clone());
        caller.budget = budget.unwrap_or_else(|| Budget::within(&self.cluster.pool));
        let new = Known { caller: caller.into(), from, used_at: Instant::now() };
        Ok(Rc::clone(&known.entry(credential).or_insert(new).caller))
    }

    /// Checks the credentials in use again and again. It never returns.
    pub(crate) async fn follow(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.check_again().await;
        }
    }

    /// Forgets the credentials that are idle, and ends the requests of those that are invalid.
    pub(crate) async fn check_again(&self) {
        let is_used = |it: &Known| Rc::strong_count(&it.caller) > 1;
        self.known.borrow_mut().retain(|_, it| is_used(it) || it.used_at.elapsed() < IDLE_TIMEOUT);
        let all: Vec<_> =
            self.known.borrow().iter().map(|(it, of)| (it.clone(), of.from)).collect();
        for (credential, from) in all {
            if let Err(Problem::InvalidToken | Problem::NoIdentity) =
                self.identify(&credential, from).await
                && let Some(known) = self.known.borrow_mut().remove(&credential)
            {
                known.caller.invalidate();
            }
        }
    }

    async fn identify(&self, credential: &Credential, from: IpAddr) -> Result<Caller, Problem> {
        let facts = self.cluster.facts().ok_or(Problem::NoLeader)?;
        let is_open = self.config.allows_anonymous;
        match credential {
            Credential::None if is_open && !root_password::is_required(&facts) => {
                Ok(Caller::owner("anonymous"))
            }
            Credential::None => Err(Problem::NoIdentity),
            Credential::Certificate(name) => Ok(Caller::new(name, |right| {
                let own = self.config.grants.iter().filter(|it| it.name == *name || it.name == "*");
                Prefixes::of(own.filter(|it| it.right >= right).map(|it| it.prefix.as_str()))
            })),
            Credential::Token(proof) if is_open && root_password::is_proof(&facts, proof) => {
                Ok(Caller::owner(root_password::ROOT))
            }
            Credential::Token(text) => {
                let token: Token = text.parse().or(Err(Problem::InvalidToken))?;
                let has_short_name = self.cluster.replica.has_short_name(CLASS).await?;
                let class = NamedClass { dotted: CLASS, has_short_name };
                match self.cluster.replica.authenticate(token, from).await {
                    Ok(Identity::Client { name, rights, .. }) => Ok(Caller::new(&name, |right| {
                        // Only a pattern for all methods matches this name of a method.
                        if rights.allows(right, class, OBJECT, "") {
                            return Prefixes::All;
                        }
                        Prefixes::of(rights.key_prefixes(right))
                    })),
                    Ok(operator) => Ok(Caller::owner(&operator.to_string())),
                    Err(Error::Denied(_)) => Err(Problem::InvalidToken),
                    Err(error) => Err(error.into()),
                }
            }
        }
    }
}
