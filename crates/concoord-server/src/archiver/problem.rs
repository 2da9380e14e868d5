//! Holds the current reason why this replica can't use the archive, if there is any. The thread
//! that writes the archive sets the reason, and `concoord status` shows it.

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

    /// Records how the latest use of the archive has ended: with an error message, or with `None`
    /// for success. Logs a line only if this differs from the previous outcome.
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
