//! The gateway: a client of a cluster that serves HTTP and JSON, and the console.
//!
//! ```text
//! connection ─▶ site ─▶ routes ─▶ tokens ─▶ calls, event_stream, overview, openapi ─▶ replicas
//!                │        │          └─▶ sessions
//!                │        └─▶ the files of the console
//!                └─ refuses foreign hosts and cross-site requests
//! ```
//!
//! The gateway has no key and no rights of its own. Each request carries a token, and the gateway
//! connects to the replicas with that token. So the replicas check rights, quotas and revocations
//! as they do for any client. The exception is the gateway of `concoord console`; see [`Owner`].
//!
//! Idempotency keys are part of the replicated state, so a request may be repeated at any gateway.
//! Only sessions belong to one gateway.
//! `openapi.json` describes the API, and `docs/guide/http.md` is the users' page.

mod body;
mod budget;
mod calls;
mod connections;
mod console;
mod endpoint;
mod event_stream;
mod history_route;
mod index_routes;
mod inventory;
mod job_metrics;
mod known_cluster;
mod objects;
mod openapi;
mod overview;
mod owner;
mod peer;
mod problem;
mod query;
mod reply;
mod request;
mod routes;
mod sessions;
mod site;
mod status;
mod tokens;
mod watch;

use std::time::Duration;

use concoord::Bootstrap;
use concoord_auth::Token;
use concoord_protocol::address::Address;

pub use concoord_auth::pem_files::CertificateError;

pub use self::connections::{Certificate, serve, serve_owner, serve_stream};
pub use self::owner::Owner;
pub use self::site::{AllowedOrigin, OriginError};

/// The configuration of a gateway.
pub struct GatewayConfig {
    /// The addresses of the replicas. Its key file is not used.
    pub bootstrap: Bootstrap,
    /// With a certificate, the gateway serves HTTPS.
    pub certificate: Option<Certificate>,
    /// The names that the `Host` header may contain, besides IP addresses and `localhost`. Pages
    /// under these names may use the gateway.
    pub hosts: Vec<String>,
    /// The origins of other sites whose pages may use the gateway.
    pub origins: Vec<AllowedOrigin>,
    /// How long a call may take. Waiting at its object, as for a lock, does not count.
    pub timeout: Duration,
    /// How long a connection may wait for its next request, once it has shown a valid token.
    pub idle_timeout: Duration,
    /// Only for `concoord dev`.
    pub faults: Option<FaultInjection>,
}

/// Lets the console kill and pause replicas.
pub struct FaultInjection {
    /// The only token that may do so.
    pub token: Token,
    /// Causes a fault.
    pub inject: InjectFault,
}

/// Causes a fault of the replica at an address. Returns false if no replica runs there.
pub type InjectFault = Box<dyn Fn(&Address, ReplicaFault) -> bool>;

/// A fault that ends by itself after some seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaFault {
    /// The process is killed, and started again.
    Kill,
    /// The process is suspended, and resumed.
    Pause,
}
