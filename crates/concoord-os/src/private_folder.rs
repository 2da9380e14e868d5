//! `/tmp/concoord-UID`, a folder that only its user and root can access.
//!
//! The path does not depend on the environment, so that all processes of a user agree on it, also
//! under sudo. It needs no writable home folder. A container with its own `/tmp` has its own folder.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

/// The mode bit of a folder in which users can rename only their own files.
const STICKY: u32 = 0o1000;

/// Returns the path of a user's folder, which need not exist.
pub(crate) fn path_of(user: u32) -> PathBuf {
    format!("/tmp/concoord-{user}").into()
}

/// Creates the folder of a user if it does not exist, and checks it. Root may do so for any user.
pub(crate) fn create(folder: &Path, user: u32) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    // The folder may also be from a process of root that was killed before this step.
    if user != 0 && geteuid().is_root() && check(folder, 0).is_ok() {
        lchown(folder, Some(user), None)?;
    }
    check(folder, user)
}

/// Checks that no other user has created the folder, can access it, or can replace it.
pub(crate) fn check(folder: &Path, user: u32) -> io::Result<()> {
    let found = fs::symlink_metadata(folder)?;
    let parent = fs::metadata(folder.parent().unwrap_or(folder))?.mode();
    let is_replaceable = parent & 0o022 != 0 && parent & STICKY == 0;
    let is_own = found.is_dir() && found.uid() == user;
    if is_own && found.mode() & 0o077 == 0 && !is_replaceable {
        return Ok(());
    }
    Err(io::Error::other(format!("{} is not a private folder of this user", folder.display())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn create_own(folder: &Path) -> io::Result<()> {
        create(folder, geteuid().as_raw())
    }

    #[test]
    fn folder_that_others_can_replace_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        for (mode, is_private) in [(0o1777, true), (0o777, false)] {
            fs::set_permissions(&parent, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(create_own(&parent.path().join("folder")).is_ok(), is_private);
        }
    }

    #[test]
    fn link_or_folder_that_others_can_access_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        fs::set_permissions(&parent, fs::Permissions::from_mode(0o700)).unwrap();
        let (folder, link) = (parent.path().join("folder"), parent.path().join("link"));
        create_own(&folder).unwrap();
        assert!(check(&folder, geteuid().as_raw() + 1).is_err());
        symlink(&folder, &link).unwrap();
        assert!(create_own(&link).is_err());
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o770)).unwrap();
        assert!(create_own(&folder).is_err());
    }
}
