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

use super::audit::{AuditLog, Source};
use super::keys::ReplicaKeys;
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
        "the replica belongs to user {owner}, and uid {uid} has no token. {owner} can create one with \
         `concoord key client NAME --call '*' -o FILE`; name that file in {KEY_FILE_VARIABLE}"
    )]
    OtherUser { owner: String, uid: u32 },
}

impl Authenticator {
    pub(crate) fn new(keys: Rc<ReplicaKeys>, audit: Rc<AuditLog>, replica: ReplicaHandle) -> Self {
        Self { keys, audit, replica, user: User::current(), tracked: RefCell::default() }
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
            Err(error) => {
                let reason = error.to_string();
                self.audit.refusal("connection_refused", error.identity(), source, &reason);
                connection.send(&Welcome::Denied(reason));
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
        let (identity, key) = self.verify(&token)?;
        self.track(connection, identity.clone(), source, key);
        Ok(identity)
    }

    /// Returns the identity in a token that a front end has got, or why there is none.
    pub(crate) fn check_token(&self, token: &Token, from: IpAddr) -> Result<Identity, String> {
        self.verify(token.wire()).map(|(identity, _)| identity).map_err(|error| {
            let reason = error.to_string();
            self.audit.refusal("connection_refused", error.identity(), Source::Host(from), &reason);
            reason
        })
    }

    /// Records a request that a front end has refused.
    pub(crate) fn record_refusal(&self, from: IpAddr, name: Option<String>, reason: &str) {
        let rights = Rights::default();
        let client = name.map(|name| Identity::Client { name, rights, issued: None, until: None });
        self.audit.refusal("request_refused", client.as_ref(), Source::Host(from), reason);
    }

    fn verify(&self, token: &[u8]) -> Result<(Identity, PublicKey), AuthenticationError> {
        // A client that shares this key file may already use a key that was just added.
        self.keys.reload();
        let key = self.keys.ring().signer(token).ok_or(TokenError::UnknownKey)?;
        let identity = self.keys.ring().verify(token, self.replica.now())?;
        self.check(&identity, key)?;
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
            return Err(TokenError::UnknownKey.into());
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
            Self::Revoked(identity) | Self::Token(TokenError::Expired(identity)) => Some(identity),
            Self::Read(_) | Self::Token(_) | Self::OtherUser { .. } => None,
        }
    }
}
