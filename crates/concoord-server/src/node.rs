//! A running replica: its configuration, the task that drives it, and how other tasks reach it.

pub mod config;
mod default_quotas;
#[cfg(feature = "dns")]
pub(crate) mod dns_publishers;
pub(crate) mod driver;
pub(crate) mod fence_command;
pub(crate) mod inbox;
pub(crate) mod local_replica;
#[cfg(not(feature = "dns"))]
pub(crate) mod no_dns;
pub(crate) mod node_config;
pub(crate) mod node_error;
pub(crate) mod node_thread;
pub(crate) mod process_watch;
pub(crate) mod replica_handle;
pub mod restored_jobs;
pub(crate) mod run_error;
pub(crate) mod test_clock;

#[cfg(not(feature = "dns"))]
pub(crate) use self::no_dns as dns_publishers;
