//! Serves the API of etcd 3.5 from a replica of ConCoord. `docs/guide/etcd.md` is the users' page.
//!
//! ```text
//! etcd's client ─ gRPC or JSON ─▶ transport ─▶ access ─▶ services ─▶ store ─ calls ─▶ replica
//!                                                           ▲                            │
//!                                                           └── watching ◀─ local reads ─┘
//! ```
//!
//! All replicated state is in one built-in object, the `Keyspace` with the name `etcd`. This crate is
//! a front end for it, on a thread of its own. It keeps nothing that a client could miss at another
//! replica.
//!
//! A request runs at most once, also across a change of the leader. A client that repeats a request
//! may make it run again, as with etcd.

mod access;
pub mod api;
mod budget;
mod cluster;
mod fields;
mod front_end;
mod moving;
mod problem;
mod rare_warning;
mod routes;
mod services;
mod store;
mod transport;
mod turns;
mod watching;

pub use self::access::{AccessConfig, Grant};
pub use self::front_end::{EtcdConfig, FrontEnd, spawn, start};
pub use self::moving::{ImportError, Imported, import};
#[doc(hidden)]
pub use self::transport::decode_for_fuzzing;
pub use self::transport::{ClientError, Connection, Responses, ServerTls, client_tls};

/// The name of the `Keyspace` that etcd's clients use.
pub const OBJECT: &str = concoord_core::builtin::keyspace::ETCD_OBJECT;
