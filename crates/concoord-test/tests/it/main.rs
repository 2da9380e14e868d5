//! Tests of the checkers, and the saved inputs of the fuzz targets.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    clippy::wildcard_enum_match_arm,
    reason = "a failed test stops and prints its input"
)]

mod bank_histories;
mod checkers;
mod corpus;
mod event_histories;
mod list_histories;
mod watch_histories;
