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

mod base;
pub mod durable;
pub mod entry;
pub mod error;
mod events;
mod health;
mod membership;
pub mod object;
pub mod objects;
pub mod peer;
pub mod raft;
mod readiness;
pub mod replica;
mod requests;
mod session;
pub mod snapshot;
mod snapshots;
mod state_machine;
mod upgrades;
pub mod wal;
mod witness;
