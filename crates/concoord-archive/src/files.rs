//! What an archive needs from the place that keeps its files.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

/// Fails once the present work must end. It is called several times a second.
pub type Interrupt = Arc<dyn Fn() -> io::Result<()> + Send + Sync>;

/// How often a request looks for an interrupt.
pub(crate) const POLL: Duration = Duration::from_millis(100);

/// Files by their names, whose parts are separated by slashes.
#[expect(clippy::missing_errors_doc, reason = "each method fails if the place does")]
pub trait Files: Send + Sync {
    /// Creates the root, unless it exists or the place needs none.
    fn create(&self) -> io::Result<()> {
        Ok(())
    }

    /// Persists a new file. After an error, it exists whole or not at all.
    fn put(&self, name: &str, content: Bytes) -> io::Result<()>;

    /// Reads a file of about this size.
    fn get(&self, name: &str, bytes: u64) -> io::Result<Bytes>;

    /// Returns the name and the size of each file below a folder. The empty name is the root.
    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>>;

    /// Deletes a file, if it exists.
    fn delete(&self, name: &str) -> io::Result<()>;
}
