//! Tests of the core through its public API. Most run whole clusters in one thread, from a seed.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    clippy::wildcard_enum_match_arm,
    reason = "a failed test stops and prints its seed"
)]

mod batch_order;
mod class_changes;
mod deployments;
mod diverged_replicas;
mod environment_changes;
mod event_faults;
mod event_polls;
mod folders;
mod follower_reads;
mod founding;
mod golden;
mod history;
mod hosted_replica;
mod link_faults;
mod list;
mod logged_notices;
mod member_changes;
mod old_versions;
mod outages;
#[cfg(false)] // `tests/long/planted` enables it.
mod planted;
mod regressions;
mod released_messages;
mod repairs;
mod restore_faults;
mod sessions;
mod sim;
mod slow_hosts;
mod slow_units;
mod small_disks;
mod store_faults;
mod structure;
mod transfer;
mod unsaved_logs;
mod upgrade_faults;
mod witness_clusters;
mod worker_failures;
mod world;
