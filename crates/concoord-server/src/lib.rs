//! The server of `ConCoord`: runs a replica with its sockets, files, clock and worker.
//!
//! ```text
//!            ┌─ clients ─▶ inbox ─▶ driver ─▶ Replica::turn ─▶ actions ─┐
//! sockets ───┤   peers ──────┘                                          ├─▶ clients, peers
//!            └─ HTTP       worker, disk ─▶ inbox                        └─▶ worker, disk
//! ```
//!
//! One thread runs everything that uses the replica. Tasks read sockets and add events to the
//! inbox. The driver passes all events to the replica, which then takes one turn, and performs the
//! actions that the turn returned. Each socket gets its messages in one write.
//!
//! The replica itself is in `concoord_core`, which does no I/O. It makes all decisions about the
//! replicated state. The server decides only who may talk to it (`access`).

mod access;
pub mod cli;
mod clients;
pub mod config;
mod connection;
mod date;
mod dialer;
mod dns_publishers;
mod driver;
mod endpoint;
mod escape;
mod fail_point;
// Public for its fuzz target.
#[doc(hidden)]
pub mod http_endpoints;
mod inbox;
mod journal;
mod listener;
mod local_code;
pub mod logging;
mod metrics;
mod own_address;
mod peers;
mod process_watch;
mod python_process;
mod replica_handle;
mod snapshot_transfer;
pub mod storage;
mod task;
mod test_clock;
mod worker;
mod worker_switch;

pub use config::{ConfigError, ObjectSpec, ReplicaConfig, WorkerSpec};
pub use driver::{RunError, run, runtime};
pub use worker::LoadError;
