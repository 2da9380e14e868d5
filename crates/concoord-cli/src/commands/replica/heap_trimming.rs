//! Returns the free parts of a replica's heap to the system.
//!
//! Buffers of the log and of checkpoints come and go between records that stay. The C library keeps the
//! gaps, so the process would grow although its data does not. A program that embeds a replica owns its
//! heap, so only the command does this.

use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use tokio::time::sleep;

const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_mins(10);

/// Allocations wait for a trim. So the pause is this many times as long as the last trim.
const PAUSE_FACTOR: u32 = 1000;

/// Never returns.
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
