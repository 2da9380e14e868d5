//! The code that only cluster version 1 needs. That version keeps all hosted objects in one dump, and
//! not in the records of a store. Each module serves the module of the same name in `hosting`:
//!
//! - `local_code` migrates the dump of a backup, when a cluster starts from that backup.
//! - `worker_switch` migrates the dump of a worker, when a replica replays an upgrade in its log.
//!
//! `format1` is unrelated: it reads an old format of files, and not a cluster version.

pub(crate) mod local_code;
pub(crate) mod worker_switch;
