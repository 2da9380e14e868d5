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

pub mod address;
mod base;
pub mod call;
pub mod code;
pub mod durable;
pub mod entry;
pub mod error;
mod events;
pub mod fingerprint;
mod health;
pub mod limits;
mod membership;
pub mod object;
pub mod objects;
pub mod protocol;
pub mod raft;
mod readiness;
pub mod replica;
mod requests;
mod session;
pub mod snapshot;
mod snapshots;
mod state_machine;
mod upgrades;
pub mod value;
pub mod version;
pub mod view;
pub mod wal;
mod witness;
