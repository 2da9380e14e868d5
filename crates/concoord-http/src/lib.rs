//! What the HTTP servers of ConCoord share.
//!
//! - [`Connections`] accepts and limits the connections of the gateway and of etcd's API.
//! - [`Exposition`] writes the metrics of a replica and of the gateway for Prometheus.

mod connections;
mod exposition;

pub use self::connections::{ConnectionLimits, Connections};
pub use self::exposition::{Exposition, Metric};
