//! Regularly returns the unused memory of the replica's heap to the operating system ("trimming").
//!
//! Short-lived buffers for the log and for checkpoints are allocated between long-lived records.
//! The C library does not release the gaps that the buffers leave, so the process would grow
//! although its data does not. Only the command trims: a program that embeds a replica manages its
//! own heap.

use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use tokio::time::sleep;

const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_mins(10);

/// The pause between two trims is this many times the duration of the last trim. That limits the
/// cost of trimming, which blocks memory allocations in other threads.
const PAUSE_FACTOR: u32 = 1000;

/// Trims the heap again and again, with a pause in between. Never returns.
pub(super) async fn trim_regularly() {
    let mut pause = PAUSE_MIN;
    loop {
        sleep(pause).await;
        let taken = spawn_blocking(trim).await.expect("trimming does not panic");
        tracing::debug!("trimming the heap took {taken:?}");
        pause = (PAUSE_FACTOR * taken).clamp(PAUSE_MIN, PAUSE_MAX);
    }
}

fn trim() -> Duration {
    let start = Instant::now();
    concoord_os::release_free_memory();
    start.elapsed()
}
