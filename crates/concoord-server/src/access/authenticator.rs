//! Finds out who is at the other end of a connection, and closes the connection once that identity
//! is no longer valid.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::{Rc, Weak};

use concoord_auth::{
    Identity, KEY_FILE_VARIABLE, NO_TOKEN, PublicKey, Rights, Token, TokenError, User,
    announced_bytes,
};
use concoord_protocol::message::{KeyChange, Welcome};
use concoord_protocol::token_report::{TokenFlaw, TokenReport};
use concoord_protocol::view::ClusterId;

use super::audit::{AuditLog, Source};
use super::keys::ReplicaKeys;
use super::token_watch::{TokenWatch, ending_tokens};
use crate::net::connection::{Connection, ReadError, Reader};
use crate::node::replica_handle::ReplicaHandle;

pub(crate) struct Authenticator {
    keys: Rc<ReplicaKeys>,
    audit: Rc<AuditLog>,
    /// Provides the revocations, which are part of the replicated state.
    replica: ReplicaHandle,
    /// The user who has started this replica.
    user: User,
    tracked: RefCell<Vec<Tracked>>,
    watch: RefCell<TokenWatch>,
}

/// An open connection whose identity was proven with `key`.
struct Tracked {
    connection: Weak<Connection>,
    identity: Identity,
    source: Source,
    key: PublicKey,
}

/// Why a connection has no valid identity.
#[derive(Debug, thiserror::Error)]
enum AuthenticationError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("the token was revoked ({0}): create a new one with `concoord key client`")]
    Revoked(Identity),
    #[error(
        "the token is for another cluster ({0}): create one for this cluster with `concoord key \
         client` and -b"
    )]
    OtherCluster(Identity),
    /// Another replica may accept the token, so this is no refusal.
    #[error(
        "this replica is joining its cluster or is a witness, and can't check the cluster that the \
         token names: ask another replica, or use a new token"
    )]
    UnknownCluster,
    /// Replicas and operators have the keys, so they need no new token.
    #[error("the key of this connection was removed")]
    RemovedKey,
    #[error(
        "the replica belongs to user {owner}, and uid {uid} has no token. {owner} can create one with \
         `concoord key client NAME --call '*' -o FILE`; name that file in {KEY_FILE_VARIABLE}"
    )]
    OtherUser { owner: String, uid: u32 },
}

impl Authenticator {
    pub(crate) fn new(keys: Rc<ReplicaKeys>, audit: Rc<AuditLog>, replica: ReplicaHandle) -> Self {
        Self {
            keys,
            audit,
            replica,
            user: User::current(),
            tracked: RefCell::default(),
            watch: RefCell::default(),
        }
    }

    /// Reads the token of a new connection, and returns its identity. If there is none, tells the
    /// other end and the audit log why.
    pub(crate) async fn authenticate(
        &self,
        connection: &Rc<Connection>,
        reader: &mut Reader,
        source: Source,
    ) -> Option<Identity> {
        match self.identify(connection, reader, source).await {
            Ok(identity) => return Some(identity),
            Err(AuthenticationError::Read(ReadError::Closed)) => {}
            Err(error @ AuthenticationError::UnknownCluster) => {
                connection.send(&Welcome::NotYet(error.to_string()));
            }
            Err(error) => {
                connection.send(&Welcome::Denied(self.refuse(&error, source)));
            }
        }
        None
    }

    async fn identify(
        &self,
        connection: &Rc<Connection>,
        reader: &mut Reader,
        source: Source,
    ) -> Result<Identity, AuthenticationError> {
        let token = loop {
            match announced_bytes(&reader.pending)? {
                Some(bytes) if bytes <= reader.pending.len() => {
                    break reader.pending.split_to(bytes);
                }
                _ => reader.fill().await?,
            };
        };
        // On the Unix socket, the kernel has identified the user.
        if let Source::User(uid) = source
            && *token == NO_TOKEN
        {
            let owner = self.user.name.clone();
            return match uid {
                0 => Ok(Identity::Operator("root".into())),
                _ if uid == self.user.uid => Ok(Identity::Operator(owner)),
                _ => Err(AuthenticationError::OtherUser { owner, uid }),
            };
        }
        let (identity, key) = self.verify(&token, source)?;
        self.track(connection, identity.clone(), source, key);
        Ok(identity)
    }

    /// Returns the identity in a token that a front end has got, or why there is none.
    pub(crate) fn check_token(&self, token: &Token, from: IpAddr) -> Result<Identity, String> {
        let source = Source::Host(from);
        match self.verify(token.wire(), source) {
            Ok((identity, _)) => Ok(identity),
            Err(error) => Err(self.refuse(&error, source)),
        }
    }

    /// Records that a connection is refused. Returns the reason for the other end.
    fn refuse(&self, error: &AuthenticationError, source: Source) -> String {
        let reason = error.to_string();
        self.audit.refusal("connection_refused", error.identity(), source, &reason);
        if let Some(flaw) = error.flaw() {
            let client = error.identity().and_then(Identity::client_name);
            self.watch.borrow_mut().note_refusal(client, source, flaw, self.replica.now());
        }
        reason
    }

    /// Returns the tokens in use that end soon, and the clients that were refused lately.
    pub(crate) fn token_report(&self) -> TokenReport {
        let now = self.replica.now();
        let mut watch = self.watch.borrow_mut();
        watch.forget_old(now);
        let tracked = self.tracked.borrow();
        let connected = tracked.iter().map(|it| &it.identity);
        let valid = watch.used().filter(|(identity, key)| self.check(identity, *key).is_ok());
        let identities = connected.chain(valid.map(|(identity, _)| identity));
        TokenReport { ending: ending_tokens(identities, now), refused: watch.refused() }
    }

    /// Records a request that a front end has refused.
    pub(crate) fn record_refusal(&self, from: IpAddr, name: Option<String>, reason: &str) {
        let rights = Rights::default();
        let client = name.map(|name| Identity::Client {
            name,
            rights,
            cluster: None,
            issued: None,
            until: None,
        });
        self.audit.refusal("request_refused", client.as_ref(), Source::Host(from), reason);
    }

    fn verify(
        &self,
        token: &[u8],
        source: Source,
    ) -> Result<(Identity, PublicKey), AuthenticationError> {
        // A client that shares this key file may already use a key that was just added.
        self.keys.reload();
        let key = self.keys.ring().signer(token).ok_or(TokenError::UnknownKey)?;
        let identity = self.keys.ring().verify(token, self.replica.now())?;
        self.check(&identity, key)?;
        self.watch.borrow_mut().note_use(&identity, key, source, self.replica.now());
        Ok((identity, key))
    }

    /// Changes the key file. Returns what has happened, with the clients that lose their connections.
    pub(crate) async fn change_keys(&self, change: KeyChange) -> Result<String, String> {
        let mut cut_off = BTreeSet::new();
        if let KeyChange::Remove(id) = &change {
            let tracked = self.tracked.borrow();
            let open =
                tracked.iter().filter(|it| it.connection.strong_count() > 0 && it.key.id() == *id);
            cut_off.extend(open.filter_map(|it| it.identity.client_name()).map(str::to_owned));
        }
        let done = self.keys.change(change).await.map_err(|error| error.to_string())?;
        if cut_off.is_empty() {
            return Ok(done);
        }
        Ok(format!(
            "{done}. These clients need a new token: {}",
            Vec::from_iter(cut_off).join(", ")
        ))
    }

    /// Makes [`Self::tick`] check this connection.
    pub(crate) fn track(
        &self,
        connection: &Rc<Connection>,
        identity: Identity,
        source: Source,
        key: PublicKey,
    ) {
        let connection = Rc::downgrade(connection);
        self.tracked.borrow_mut().push(Tracked { connection, identity, source, key });
    }

    /// Closes the connections whose identity is no longer valid.
    pub(crate) fn tick(&self) {
        self.keys.reload();
        self.tracked.borrow_mut().retain(|Tracked { connection, identity, source, key }| {
            let Some(connection) = connection.upgrade() else { return false };
            let Err(error) = self.check(identity, *key) else { return true };
            self.audit.refusal("connection_closed", Some(identity), *source, &error.to_string());
            connection.close();
            false
        });
    }

    /// Checks what may change while a connection is open.
    fn check(&self, identity: &Identity, key: PublicKey) -> Result<(), AuthenticationError> {
        if !self.keys.ring().keys().any(|accepted| accepted.public() == key) {
            return Err(match identity {
                Identity::Client { .. } => TokenError::UnknownKey.into(),
                Identity::Replica | Identity::Operator(_) => AuthenticationError::RemovedKey,
            });
        }
        if let Identity::Client { cluster: Some(named), .. } = identity {
            match self.replica.accepts_tokens_of(ClusterId(*named)) {
                Some(true) => {}
                Some(false) => return Err(AuthenticationError::OtherCluster(identity.clone())),
                None => return Err(AuthenticationError::UnknownCluster),
            }
        }
        if identity.has_expired(self.replica.now()) {
            return Err(TokenError::Expired(identity.clone()).into());
        }
        let revoked_at = identity.client_name().and_then(|name| self.replica.revoked_at(name));
        if revoked_at.is_some_and(|time| identity.is_revoked_at(time)) {
            return Err(AuthenticationError::Revoked(identity.clone()));
        }
        Ok(())
    }
}

impl AuthenticationError {
    /// Returns the identity in a genuine token.
    const fn identity(&self) -> Option<&Identity> {
        match self {
            Self::Revoked(identity)
            | Self::OtherCluster(identity)
            | Self::Token(TokenError::Expired(identity)) => Some(identity),
            Self::Read(_)
            | Self::Token(_)
            | Self::UnknownCluster
            | Self::RemovedKey
            | Self::OtherUser { .. } => None,
        }
    }

    /// Returns what is wrong with the token; `None` if the other end has sent no well-formed token.
    fn flaw(&self) -> Option<TokenFlaw> {
        match self {
            Self::Token(TokenError::Expired(_)) => Some(TokenFlaw::Expired),
            Self::Revoked(_) => Some(TokenFlaw::Revoked),
            Self::OtherCluster(_) => Some(TokenFlaw::OtherCluster),
            Self::Token(TokenError::UnknownKey) | Self::RemovedKey => Some(TokenFlaw::UnknownKey),
            Self::Read(error) if error.is_wrong_key() => Some(TokenFlaw::UnknownKey),
            Self::Read(_) | Self::Token(_) | Self::UnknownCluster | Self::OtherUser { .. } => None,
        }
    }
}
