//! Code that the tests of several crates share, and the fuzz targets.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    missing_docs,
    reason = "a failed test stops, and most names say enough"
)]

pub mod bank_checker;
pub mod checker;
pub mod event_checker;
pub mod fake_worker;
pub mod fuzz;
pub mod history;
pub mod list_checker;
pub mod lock_checker;
mod needs;
mod random;
mod reserved_port;
pub mod responder;
pub mod revision_checker;
pub mod transaction;
mod wait;
pub mod watch_checker;

pub use needs::{Need, SKIPPED_VARIABLE, lacks, venv_python};
pub use random::Random;
pub use reserved_port::ReservedPort;
pub use wait::{SOON, assert_can_take_less, at_once, holds_soon, until};
