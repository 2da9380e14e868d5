//! Runs a replica of ConCoord inside a Rust program, and replicates the program's own types.
//!
//! 1. Implement [`Object`] for a type that serde can serialize. Its [`Interface`] declares the
//!    methods.
//! 2. Register the class in a [`NodeConfig`], and start a [`Node`] on each host.
//! 3. Call the objects through [`Node::client`], from other programs, or from Python.
//!
//! ```no_run
//! use std::sync::LazyLock;
//!
//! use concoord_server::client::Options;
//! use concoord_server::{
//!     BoundCall, Context, Exception, Interface, Method, Node, NodeConfig, Object, Output, Reply,
//! };
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Tally(u64);
//!
//! static TALLY: LazyLock<Interface> = LazyLock::new(|| {
//!     Interface::new("votes.Tally")
//!         .with(Method::new("add").required("votes", "int"))
//!         .with(Method::read_only("total"))
//! });
//!
//! impl Object for Tally {
//!     fn interface(&self) -> &'static Interface {
//!         &TALLY
//!     }
//!
//!     fn call(&mut self, call: &BoundCall<'_>, _: &mut Context<'_>) -> Result<Reply, Exception> {
//!         self.0 = self.0.saturating_add(call.get("votes")?);
//!         Ok(self.0.into())
//!     }
//!
//!     fn query(&self, _: &BoundCall<'_>) -> Result<Output, Exception> {
//!         Ok(self.0.into())
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let config = NodeConfig::new("127.0.0.1:14000").data_dir("data").class(Tally::default);
//! let node = Node::start(config)?;
//! let total = node.client(Options::default()).call("add", &[2.into()].into())?;
//! assert_eq!(total.to(), Some(2));
//! # Ok(())
//! # }
//! ```
//!
//! `docs/guide/rust.md` in the repository explains the rules for objects, and how classes change.
//!
//! The features `dns` and `route53` serve only the command `concoord`. Turn the default features off
//! for a smaller build.

// How a replica runs:
//
//            ┌─ clients ─▶ inbox ─▶ driver ─▶ Replica::turn ─▶ actions ─┐
// sockets ───┤   peers ──────┘                                          ├─▶ clients, peers
//            └─ HTTP       worker, disk ─▶ inbox                        └─▶ worker, disk
//
// One thread runs everything that uses the replica. Tasks read sockets and add events to the
// inbox. The driver passes all events to the replica, which then takes one turn, and performs the
// actions that the turn returned. Each socket gets its messages in one write.
//
// The replica itself is in `concoord_core`, which does no I/O. It makes all decisions about the
// replicated state. The server decides only who may talk to it (`access`).

mod access;
mod archiver;
mod fail_point;
mod history;
mod task;

// The hidden items are for the command `concoord` and for tests. They may change in any release.
#[doc(hidden)]
pub mod date;
#[doc(hidden)]
pub mod hosting;
#[doc(hidden)]
pub mod net;
#[doc(hidden)]
pub mod node;
#[doc(hidden)]
pub mod observe;
#[doc(hidden)]
pub mod old_versions;
#[doc(hidden)]
mod retention_clock;
pub mod storage;

/// The crate `concoord`, with the clients and their options and errors.
pub use concoord as client;
pub use concoord_core::error::RestoreError;
pub use concoord_core::object::{
    BoundCall, Context, ItemChange, Items, Object, Output, Reply, Restore, Step, TransactionPhase,
    Undo,
};
pub use concoord_protocol::call::{CallId, Caller, SessionId};
pub use concoord_protocol::interface::{INIT, Interface, Method};
pub use concoord_protocol::value::{Arguments, Exception, FromValue, Value};
pub use node::local_replica::{FrontEndLink, LocalReplica};
pub use node::node_config::NodeConfig;
pub use node::node_error::NodeError;
pub use node::node_thread::Node;
#[doc(inline)]
pub use observe::logging;
#[doc(hidden)]
pub use {
    history::HISTORY_BYTES_MIN,
    hosting::worker::LoadError,
    node::driver::{run, runtime},
    node::run_error::RunError,
};
