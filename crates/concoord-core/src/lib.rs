//! The core of `ConCoord`: sessions, log, objects, and membership.
//!
//! ```text
//! client ─ call ─▶ leader ─ entry ─▶ log ─ commit ─▶ session ─ new ─▶ object
//!   ▲                                                   │ repeated      │
//!   └─────── reply ─────── stored outcome ◀─────────────┴───────────────┘
//! ```
//!
//! The core does no I/O, starts no threads, and reads no clock and no random source: it gets the
//! time and a seed. All input reaches it as a [`replica::Event`], and all output leaves it as a
//! [`replica::Action`]. So tests can simulate whole clusters, and repeat a simulation from its
//! seed.

pub mod builtin;
pub mod classes;
pub mod error;
pub mod format;
pub mod journal;
mod machine;
pub mod object;
mod old_versions;
pub mod peer;
pub mod raft;
pub mod reconcile;
pub mod replica;
pub mod state_tree;

pub use self::machine::saved_objects;
