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
pub mod date;
mod fail_point;
pub mod hosting;
pub mod net;
pub mod node;
pub mod observe;
pub mod storage;
mod task;

pub use hosting::worker::LoadError;
pub use node::config::{ConfigError, ObjectSpec, ReplicaConfig, WorkerSpec};
pub use node::driver::{run, runtime};
pub use node::run_error::RunError;
