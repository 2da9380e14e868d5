//! A small private file that belongs with a key file.
//!
//! Like the key, it belongs to the user who called sudo, and has a place if the home folder is read-only.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::fchown;
use std::path::{Path, PathBuf};

use concoord_os::folder_of;
use tempfile::NamedTempFile;

use crate::credentials::{can_create, spare_folder};
use crate::key_file::{check_path, create_folder, owner_in};
use crate::user::User;

/// A file in a folder beside a key file.
#[derive(Clone, Debug)]
pub struct SideFile {
    path: PathBuf,
    user: User,
}

impl SideFile {
    /// Returns the file `KEY_FILE.KIND/NAME`. If the user can't create that file, it is
    /// `/var/tmp/concoord-UID/KIND/NAME`.
    #[must_use]
    pub fn new(key_file: &Path, kind: &str, name: &str) -> Self {
        let user = User::current();
        let folder = key_file.with_added_extension(kind);
        let folder =
            if can_create(&folder, &user) { folder } else { spare_folder(&user).join(kind) };
        Self { path: folder.join(name), user }
    }

    /// The path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the text; `None` if there is no such file.
    ///
    /// # Errors
    /// If the file can't be read, or another user may have prepared it.
    pub fn read(&self) -> io::Result<Option<String>> {
        if !self.path.exists() {
            return Ok(None);
        }
        check_path(&self.path, &self.user)?;
        fs::read_to_string(&self.path).map(Some)
    }

    /// Replaces the file in one step, and does not wait for the disk. Returns the file and its folder,
    /// for the caller to sync.
    ///
    /// # Errors
    /// If the file can't be written.
    pub fn write(&self, text: &str) -> io::Result<[File; 2]> {
        let folder = folder_of(&self.path);
        check_path(&self.path, &self.user)?;
        create_folder(folder, &self.user)?;
        let mut file = NamedTempFile::new_in(folder)?;
        file.write_all(text.as_bytes())?;
        let (uid, gid) = owner_in(folder, &self.user)?;
        fchown(file.as_file(), uid, gid)?;
        Ok([file.persist(&self.path)?, File::open(folder)?])
    }

    /// Deletes the file, if it exists.
    ///
    /// # Errors
    /// If the file can't be deleted.
    pub fn remove(&self) -> io::Result<()> {
        if !self.path.exists() {
            return Ok(());
        }
        check_path(&self.path, &self.user)?;
        fs::remove_file(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn file_is_beside_the_key_file_unless_its_folder_is_read_only() {
        let folder = tempfile::tempdir().unwrap();
        let key_file = folder.path().join("keys");
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o500)).unwrap();
        let spare = format!("/var/tmp/concoord-{}/members/a", User::current().uid);
        assert_eq!(SideFile::new(&key_file, "members", "a").path(), Path::new(&spare));

        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o700)).unwrap();
        let file = SideFile::new(&key_file, "members", "a");
        assert_eq!(file.path(), folder.path().join("keys.members/a"));
        file.write("text").unwrap();
        assert_eq!(file.read().unwrap().unwrap(), "text");
        file.remove().unwrap();
        assert_eq!(file.read().unwrap(), None);
    }
}
