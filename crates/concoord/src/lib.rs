//! The Rust client of ConCoord: calls replicated objects as if they were local, exactly once.
//!
//! ConCoord keeps identical copies of an object on several machines. A client connects to any of
//! them, finds the leader, and calls the methods of the object. If a replica dies during a call,
//! the client sends the call to another one. The call still takes effect only once.
//!
//! # Call an object
//!
//! Start replicas of the built-in counter:
//!
//! ```text
//! $ concoord replica -o concoord.object.counter.Counter -a 127.0.0.1 -p 14000
//! $ concoord replica -o concoord.object.counter.Counter -b 127.0.0.1:14000 -a 127.0.0.1 -p 14001
//! ```
//!
//! Then call it through a typed proxy:
//!
//! ```no_run
//! use concoord::proxy::Counter;
//!
//! # fn main() -> Result<(), concoord::Error> {
//! let counter = Counter::connect("127.0.0.1:14000, 127.0.0.1:14001")?;
//! counter.increment()?;
//! println!("{}", counter.getvalue()?);
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] calls methods of any class by name, including the methods of your own Python
//! classes:
//!
//! ```no_run
//! use concoord::{Arguments, Client, Options, Value};
//!
//! # fn main() -> Result<(), concoord::Error> {
//! let client = Client::connect("127.0.0.1:14000", Options::default())?;
//! let arguments = Arguments { positional: vec![Value::Int(2)], keyword: vec![] };
//! client.call("increment", &arguments)?;
//! # Ok(())
//! # }
//! ```
//!
//! All threads can share one client. For asynchronous programs, enable the feature `tokio` and use
//! `concoord::tokio::Client`.
//!
//! # Acquire a lock
//!
//! ```no_run
//! use concoord::{AcquireOptions, Client, Options};
//!
//! # fn main() -> Result<(), concoord::Error> {
//! let client = Client::connect("127.0.0.1:14000", Options::default())?;
//! if let Some(guard) = client.lock("deploy").acquire(&AcquireOptions::default())? {
//!     guard.on_lost(|| eprintln!("stop: another client may deploy now"));
//!     println!("deploying with fencing token {}", guard.token());
//! } // Dropping the guard releases the lock.
//! # Ok(())
//! # }
//! ```
//!
//! If the client loses contact with the cluster for the session timeout (10 seconds by default),
//! the cluster gives its locks to other clients. The fencing token lets other systems refuse
//! writes of a former holder. Semaphores, conditions, elections and read-write locks work in the
//! same way; see [`Resource`].
//!
//! # Read events
//!
//! [`Client::events`] returns what an object publishes, each event once and in order, also while
//! replicas fail.
//!
//! # What a call guarantees
//!
//! - **It takes effect once.** The client numbers its calls, and repeats a call with its old
//!   number. The cluster executes each number once, and stores the reply for repetitions.
//! - **It is linearizable.** It takes effect at one moment between its start and its return, in the
//!   same order on all replicas.
//!
//! If a call fails, the [`Error`] tells whether it has run:
//!
//! | error | has the call run? |
//! | --- | --- |
//! | [`Error::Raised`], [`Error::Decode`] | yes |
//! | [`Error::TimedOut`], [`Error::SessionExpired`], [`Error::Interrupted`] | unknown |
//! | [`Error::Overloaded`] | no |
//! | [`Error::Unreachable`], [`Error::Refusal`], [`Error::Closed`] | no |
//! | [`Error::Denied`], [`Error::Encode`], [`Error::TooLarge`] | no |
//!
//! If the outcome is unknown, [`Error::outcome_unknown`] returns true. Then check the effect of the
//! call before you repeat it. [`Error::Lost`] reports that the caller no longer holds its lock.
//!
//! # Find the cluster
//!
//! [`Client::connect`] accepts addresses and domain names of replicas. Prefer a domain name:
//! addresses change when replicas are replaced, and the client looks up a name again whenever it
//! loses its connection.
//!
//! # Authenticate
//!
//! The user who runs the replicas needs nothing on their host. Any other client needs a file with a
//! token (`concoord key client`): `"10.0.0.1:14000?key=/run/secrets/web"`.

// How the modules work together:
//
//     Client ── call ──▶ session ── frames ──▶ socket ──▶ replica
//                           ▲
//                           └── next address ── route ◀── addresses ── names
//
// `session` and `route` contain the protocol, without sockets, threads or clocks. `client` does the
// I/O with threads, `tokio` with a task.

mod bootstrap;
mod client;
mod error;
mod events;
mod finding;
mod folder_addresses;
pub mod history;
mod idle_buffer;
mod indexes;
mod names;
mod origin;
pub mod proxy;
mod reply;
mod request;
mod resource;
mod route;
#[cfg(test)]
mod scripted_replica;
mod session;
#[cfg(feature = "tokio")]
pub mod tokio;
mod transaction;
// The program `concoord` uses it, too.
#[doc(hidden)]
pub mod transport;

pub use bootstrap::Bootstrap;
pub use client::{
    CallOptions, Client, Completion, CompletionQueue, Options, PendingCall, PreparedCall,
    StartedCall, status_of, thread_number,
};
pub use concoord_protocol::call::{Guard, ObjectName, Refusal};
pub use concoord_protocol::interface::{Interface, Method, Parameter, ParameterKind};
pub use concoord_protocol::message::Status;
pub use concoord_protocol::value::{
    Arguments, Exception, ExceptionDetails, FromValue, Instance, InstanceKind, Value, ValueError,
};
pub use error::{Attempts, Error};
pub use events::{Event, EventKeys, EventOptions, Events, EventsError};
pub use finding::Objects;
#[doc(hidden)]
pub use folder_addresses::without_folder_addresses;
pub use indexes::{CountPage, Fields, Filter, Find, Page, Row, ValueCount, ValuePage};
#[doc(hidden)]
pub use names::message as dns_message;
#[doc(hidden)] // For the name server and the check of delegations.
pub use names::query::{DnsAnswer, Recursion, query_server};
#[doc(hidden)]
pub use reply::WholeReply;
pub use reply::{ReleasableReply, WarnedResult};
pub use resource::{
    AcquireOptions, Acquisition, LedgerHandle, Lost, Resource, ResourceGuard, ResourceKind,
    acquires,
};
#[doc(hidden)]
pub use route::REFUSED;
#[doc(hidden)] // Only for the Python package.
pub use session::BatchSession;
pub use session::{
    Creation, KnownToken, Loss, ReleaseOnCancel, ReleaseWhen, SessionHealth, SessionState,
};
pub use transaction::{Transaction, TransactionError};

#[doc(hidden)] // Only for the program `concoord`.
pub use crate::names::resolve;

/// The client without I/O, for the simulation of the core. It is no part of the API.
#[doc(hidden)]
pub mod without_io {
    pub use crate::events::EventReader;
    pub use crate::reply::value;
    pub use crate::route::Dial;
    pub use crate::session::{Ledger, NewCall, ReleasableCall, Reply, Session, Ticket};
}
