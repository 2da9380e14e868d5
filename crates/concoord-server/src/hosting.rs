//! The worker, which hosts the objects of Python classes.

pub(crate) mod conversion;
mod crash_file;
mod largest_objects;
pub mod local_code;
mod migration;
pub(crate) mod monitor;
pub mod next_code;
pub(crate) mod package_changes;
pub mod python_process;
pub(crate) mod record_service;
pub(crate) mod statistics;
pub(crate) mod worker;
pub(crate) mod worker_secret;
pub(crate) mod worker_switch;
