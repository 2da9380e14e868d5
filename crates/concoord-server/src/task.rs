//! Tasks that end when they are dropped.

use std::pin::Pin;

use tokio::task::{JoinHandle, spawn_local};

/// A task on this thread. Dropping it ends the task.
pub(crate) struct Task(JoinHandle<()>);

impl Task {
    /// Starts a task.
    pub(crate) fn spawn(future: impl Future<Output = ()> + 'static) -> Self {
        // With one type for all futures, tokio's code for a task is compiled once.
        let future: Pin<Box<dyn Future<Output = ()>>> = Box::pin(future);
        Self(spawn_local(future))
    }

    /// Waits until the task has ended. Logs it if the task panicked.
    pub(crate) async fn finished(&mut self) {
        if let Err(error) = (&mut self.0).await
            && error.is_panic()
        {
            tracing::error!("a task failed, please report this: {error}");
        }
    }

    /// Returns whether the task has ended.
    pub(crate) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}
