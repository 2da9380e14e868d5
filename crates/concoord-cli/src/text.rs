//! Formats times, the state of objects and the status of a cluster as text for people. Several
//! commands print these texts.

pub(crate) mod archive_status;
pub(crate) mod class_list;
pub(crate) mod differences;
pub(crate) mod disk_status;
pub(crate) mod history_status;
pub(crate) mod holders;
pub(crate) mod host_status;
pub(crate) mod link_faults;
pub(crate) mod state;
pub(crate) mod time;
pub(crate) mod token_status;
pub(crate) mod upgrade_status;
