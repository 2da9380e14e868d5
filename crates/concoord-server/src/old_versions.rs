//! The code that only the data of release 2.0 and earlier needs. Cluster version 1 keeps all hosted objects
//! in one dump, and not in the records of a store.
//!
//! - `local_code` migrates the dump of a backup, when a cluster starts from that backup.
//! - `worker_switch` migrates the dump of a worker, when a replica replays an upgrade in its log.
//! - `format1` converts a backup from before release 2.0 to cluster version 1.

pub mod format1;
pub(crate) mod local_code;
pub(crate) mod worker_switch;
