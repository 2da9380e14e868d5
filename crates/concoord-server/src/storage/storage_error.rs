//! Why a data folder can't be used.

use std::fmt::Display;
use std::io;
use std::path::Path;

use super::file_io::lacks_space;

/// Why a data folder can't be used, and what to do.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct StorageError {
    pub(super) message: String,
    cause: Cause,
}

/// The causes for which a folder of `concoord.open` needs other advice than a replica.
#[derive(Debug)]
enum Cause {
    /// The text says what is damaged or missing.
    Damage(String),
    /// The folder has no data, but a file of another program with this name.
    OtherFile(String),
    Other,
}

impl StorageError {
    /// `text` follows the path of the file or folder: ` is in use` or `: a file is missing`.
    pub(crate) fn new(path: &Path, text: impl Display) -> Self {
        Self { message: format!("{}{text}", path.display()), cause: Cause::Other }
    }

    /// Persisted data is damaged or missing.
    pub(super) fn damaged(folder: &Path, flaw: &str) -> Self {
        let text = format!(
            ": {flaw}. To fetch the state from the peers instead, run `concoord rebuild --data-dir \
             {}`, and start the replica again with -b. If it has no peers, restore a backup",
            folder.display()
        );
        Self { cause: Cause::Damage(flaw.into()), ..Self::new(folder, text) }
    }

    /// Reading a file of the folder has failed. That is damage, unless this user may not read the file.
    pub(super) fn unreadable(folder: &Path, name: &str, error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::PermissionDenied {
            return Self::io(&folder.join(name), error);
        }
        Self::damaged(folder, &format!("{name} can't be read: {error}"))
    }

    /// A folder without data contains a file of another program.
    pub(super) fn other_file(folder: &Path, name: &str) -> Self {
        let text = format!(
            " contains {name}, which is not a file of a replica: name a new or empty folder with \
             --data-dir"
        );
        Self { cause: Cause::OtherFile(name.into()), ..Self::new(folder, text) }
    }

    /// Returns whether persisted data is damaged or missing.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        matches!(self.cause, Cause::Damage(_))
    }

    /// Words the advice for a folder of `concoord.open`, which has no peers and no options.
    pub(crate) fn for_folder(self, folder: &Path) -> Self {
        let message = match &self.cause {
            Cause::Damage(flaw) => format!(
                "{} is damaged: {flaw}. A copy that was made while the folder was open can be damaged, \
                 too. `concoord restore BACKUP -b {} --replace` restores a backup, and keeps the \
                 damaged files. The subfolder concoord-open may have backups",
                folder.display(),
                shell_word(folder)
            ),
            Cause::OtherFile(name) => format!(
                "{} has no data, and contains {name}, which is not a file of ConCoord: move that file \
                 away, or name another folder",
                folder.display()
            ),
            Cause::Other => return self,
        };
        Self { message, ..self }
    }

    pub(super) fn io(path: &Path, error: io::Error) -> Self {
        let advice = advice_for(&error);
        Self::new(path, format_args!(" can't be used: {error}{advice}"))
    }

    /// The mode of the folder can't be changed.
    pub(super) fn not_private(folder: &Path, error: io::Error) -> Self {
        if error.kind() != io::ErrorKind::PermissionDenied {
            return Self::io(folder, error);
        }
        let text = format!(
            " belongs to another user, so the replica can't make it private: change its owner, or \
             name a new folder inside it, as in --data-dir {}",
            folder.join("data").display()
        );
        Self::new(folder, text)
    }

    /// A newer version wrote the folder.
    pub(super) fn newer(folder: &Path, format: u32) -> Self {
        let text = format!(
            " has format {format}, which this version does not support: use the version that wrote \
             it, or a later one"
        );
        Self::new(folder, text)
    }
}

/// Returns the sentence that follows this error in a message; it may be empty.
pub(super) fn advice_for(error: &io::Error) -> &'static str {
    if lacks_space(error) { ". Free some space on its disk, and try again" } else { "" }
}

/// Returns a path as one word of a shell command, for advice that users copy.
#[must_use]
pub fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.chars().all(|it| it.is_alphanumeric() || "/._-".contains(it)) {
        return text.into();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
