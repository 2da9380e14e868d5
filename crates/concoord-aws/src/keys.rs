//! The AWS keys that `concoord route53id` and `route53key` store for this user.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use concoord_os::{Destination, decode_text, folder_of};
use tempfile::NamedTempFile;

/// The name of the access key id, here and in the environment.
pub const KEY_ID: &str = "AWS_ACCESS_KEY_ID";

/// The name of the secret access key, here and in the environment.
pub const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";

/// A file of lines `NAME=VALUE` that only its owner can read.
#[derive(Debug)]
pub struct KeyFile(PathBuf);

impl KeyFile {
    /// The file of this user, below `XDG_CONFIG_HOME` or `~/.config`.
    #[must_use]
    pub fn of_user() -> Option<Self> {
        let folder = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
        // The XDG standard says that relative paths must be ignored.
        let folder = folder
            .filter(|folder| folder.is_absolute())
            .or_else(|| Some(std::env::home_dir()?.join(".config")))?;
        Some(Self(folder.join("concoord/CONFIG")))
    }

    /// The path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The value that is stored under that name.
    ///
    /// # Errors
    /// If the file can't be read.
    pub fn get(&self, name: &str) -> io::Result<Option<String>> {
        let text = self.text()?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        Ok(value.map(|it| it.trim().to_owned()))
    }

    /// Stores a value under that name.
    ///
    /// # Errors
    /// If the file can't be written. Then it has not changed.
    pub fn set(&self, name: &str, value: &str) -> io::Result<()> {
        let path = Destination::of(&self.0)?.into_file()?;
        let start = format!("{name}=");
        let mut text = String::new();
        for line in self.text()?.lines() {
            if !line.starts_with(&start) {
                text += line;
                text.push('\n');
            }
        }
        text += &format!("{start}{value}\n");
        let folder = folder_of(&path);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        // Only the owner can read temporary files.
        let mut file = NamedTempFile::new_in(folder)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        Ok(())
    }

    fn text(&self) -> io::Result<String> {
        match fs::read(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            bytes => decode_text(&bytes?),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_the_owner_can_read_stored_keys() {
        let folder = tempfile::tempdir().unwrap();
        let file = KeyFile(folder.path().join("a/b/CONFIG"));
        assert_eq!(file.get("ID").unwrap(), None);
        file.set("ID", "one").unwrap();
        file.set("KEY", "x=y").unwrap();
        fs::set_permissions(file.path(), fs::Permissions::from_mode(0o644)).unwrap();
        file.set("ID", "two").unwrap();
        assert_eq!(file.get("ID").unwrap().as_deref(), Some("two"));
        assert_eq!(file.get("KEY").unwrap().as_deref(), Some("x=y"));
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(file.path()), 0o600);
        assert_eq!(mode(file.path().parent().unwrap()), 0o700);
        assert_eq!(fs::read_dir(file.path().parent().unwrap()).unwrap().count(), 1);
    }
}
