//! Who may do what in a cluster: keys, tokens, rights, and the TLS configurations of connections.
//!
//! A cluster has one secret, its [`ClusterKey`]. The secrets for TLS, tokens and backups are
//! derived from it:
//!
//! ```text
//!  key file ─▶ cluster key ─┬─▶ key pair of the replicas ─▶ TLS: a client pins the public key
//!                           └─▶ MACs of tokens ─▶ identity of a client ─▶ its rights
//! ```
//!
//! A connection starts like this:
//!
//! 1. The client opens a TLS connection. The replica proves that it has the cluster key ([`tls`]).
//! 2. The client sends its [`Token`], which says who it is and what it may do. The replica checks
//!    the MAC of the token, and only then reads the text ([`KeyRing::verify`]).
//! 3. For each call, the replica checks the rights of the client ([`Identity::check`]).
//!
//! Replicas connect to each other in the same way; their token says `replica`. Each holder of the
//! cluster key can create any token. So a program gets a token, and only replicas and operators get
//! the key.
//!
//! This crate has no sockets, and knows no messages of ConCoord. It reads and writes key files and
//! token files, and looks up the current user.

mod channel;
mod cluster_notes;
mod credentials;
mod expiry;
mod identity;
mod key;
mod key_file;
mod password;
pub mod pem_files;
mod rights;
mod side_file;
mod signature;
pub mod tls;
mod token;
mod user;

pub use channel::Channel;
pub use cluster_notes::{ClusterNote, HeldNote};
pub use credentials::{Credentials, KEY_FILE_VARIABLE};
pub use expiry::Expiry;
pub use identity::{Identity, IdentityError, MissingRight};
pub use key::{ClusterKey, KeyError, KeyRing, PublicKey};
pub use key_file::{KeyFileError, KeyStore, Place, read_key, write_token};
pub use password::SessionPasswords;
pub use rights::{NamedClass, Pattern, PatternError, Right, Rights, Scope};
pub use side_file::SideFile;
pub use signature::{Signature, Signed};
pub use token::{NO_TOKEN, TOKEN_BYTES_MAX, Token, TokenError, announced_bytes, contains_secret};
pub use user::User;
