//! Completes the erasures of a folder that closes.
//!
//! An erasure leaves work to the background: the worker removes descendants and items, and the store
//! overwrites large records and the tables from before a migration. A closed folder does none of that.

use std::time::{Duration, Instant};

use concoord_core::replica::Event;
use tokio::task::spawn_blocking;

use super::Driver;

/// How long the worker's background work may delay the close. A timer that keeps setting itself looks
/// like such work, so there must be a limit.
const ERASING_TIMEOUT: Duration = Duration::from_mins(1);

/// The worker pauses for less than this between two steps of its background work.
const PAUSE_MAX: Duration = Duration::from_millis(50);

impl Driver {
    pub(super) fn closes_after_erasure(&self) -> bool {
        self.has_erased && self.replica.borrow().serves_folder()
    }

    /// Begins to stop. Returns for how long the replica may first go on with its erasures, if it does.
    pub(super) fn begin_stop(&self) -> Option<Duration> {
        if self.closes_after_erasure() {
            return Some(ERASING_TIMEOUT);
        }
        self.inbox.post(Event::Leave);
        None
    }

    /// Goes on with the stop once the erasures have ended, or their time is over.
    pub(super) fn stop_after_erasing(&self, until: &mut Option<Instant>) {
        let Some(end) = *until else { return };
        if self.replica.borrow().has_work_within(PAUSE_MAX) {
            if Instant::now() < end {
                return;
            }
            tracing::warn!(
                "the folder closes while its objects are still busy, so an erasure may be incomplete. \
                 The erasure continues when a program opens the folder"
            );
        }
        *until = None;
        self.inbox.post(Event::Leave);
    }

    /// Overwrites the deleted records that the store still has. After an error, the next start does.
    pub(super) async fn purge_store(&self) {
        let store = self.store.shared.store.clone();
        let purge = move || while store.delete_unused() == Ok(true) {};
        spawn_blocking(purge).await.expect("purging does not panic");
    }
}
