//! Access control: decides who may connect, and which requests reach the replica.
//!
//! # The problem
//!
//! Replicas exchange pickled objects, so an attacker who poses as a peer could run code on them. As
//! a client, the attacker could take locks, and as an operator remove members. The core trusts
//! every event. So the server must check each one before it enters the inbox.
//!
//! # The steps
//!
//! 1. A TCP connection starts with a TLS handshake, in which the replica proves that it has the
//!    cluster key (`keys`). A Unix socket needs no handshake.
//! 2. The other end sends a token. The [`Authenticator`] checks its MAC, its cluster, its expiry date
//!    and the revocations. On a Unix socket, the replica's own user and root need no token.
//! 3. Only then does the listener decode the hello. The hello of a peer needs a replica's token.
//! 4. The [`Authorizer`] of a client's connection checks each request: the session must be the
//!    client's own, and the token must grant the right. It also removes the names that the client
//!    may not read from lists of objects (`listings`).
//! 5. The authenticator checks the tokens of open connections five times a second. It closes a
//!    connection if its token has expired or was revoked, or if its key was removed.
//!
//! The [`AuditLog`] records refusals, and the requests of operators. `token_watch` remembers the tokens
//! that end soon, and the clients that were refused.
//!
//! # Invariants
//!
//! - Until it has verified a token's MAC or a local user, the server parses only TLS records and
//!   the length of the token. The exception is HTTP (`http_endpoints`), which needs no token.
//! - A refused request never enters the log. So replicas can't diverge because their keys or clocks
//!   differ.
//! - A revocation ends no session. The session expires like that of any disconnected client, so the
//!   client knows of the loss of its locks before another one gets them.

mod audit;
mod authenticator;
mod authorizer;
mod keys;
mod listings;
mod searched_fields;
mod token_watch;
mod watchers;

pub(crate) use self::audit::{AuditLog, Source};
pub(crate) use self::authenticator::Authenticator;
pub(crate) use self::authorizer::{Authorizer, Denial};
pub(crate) use self::keys::ReplicaKeys;
pub(crate) use self::listings::Filtered;
