//! Integration tests: replicas as threads and as processes on loopback, the command line, and
//! checks of the repository itself.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "a failed test stops"
)]

mod attacks;
mod aws;
mod backups;
mod calls;
mod cli;
mod client;
mod delegation;
mod durable;
mod etcd;
mod failover;
mod failpoints;
mod flood;
mod hosted;
mod hostile;
mod http;
mod key_commands;
mod large;
mod lock_commands;
mod lock_holder;
mod lost_locks;
mod membership;
mod monitoring;
mod names;
mod nameserver;
mod nodes;
mod operators;
mod outside_programs;
mod partition;
mod processes;
mod queue_timeouts;
mod rebuild_command;
mod released_files;
mod restored_queues;
mod route53;
mod route53_commands;
mod shutdown;
mod snapshot_transfers;
mod store_faults;
mod threads;
mod tidy;
mod tls_stream;
mod witness;

/// Other tests run this program again with only this test.
#[test]
#[ignore = "other tests run it as a process"]
fn fake_worker() {
    concoord_test::fake_worker::run();
}
