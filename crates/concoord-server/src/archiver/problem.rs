//! What keeps this replica from using the archive. The thread of the archive writes it, and `status` reads it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use concoord_archive::Location;

pub(super) struct Problem {
    location: Location,
    text: Mutex<Option<String>>,
}

impl Problem {
    pub(super) const fn new(location: Location) -> Self {
        Self { location, text: Mutex::new(None) }
    }

    pub(super) fn get(&self) -> Option<String> {
        self.lock().clone()
    }

    /// Sets the outcome of some work, and logs it if it differs from the last one.
    pub(super) fn set(&self, new: Option<String>) {
        let url = &self.location;
        let mut text = self.lock();
        match &new {
            _ if new == *text => {}
            Some(problem) => tracing::error!("the archive {url} fails: {problem}"),
            None => tracing::info!("the archive {url} works again"),
        }
        *text = new;
    }

    fn lock(&self) -> MutexGuard<'_, Option<String>> {
        self.text.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
