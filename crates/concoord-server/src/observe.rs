//! What operators see of a replica: logs, metrics and health checks.

pub mod escape;
pub mod http_endpoints;
pub mod logging;
pub(crate) mod metrics;
pub(crate) mod worker_view;
