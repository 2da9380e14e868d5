//! Finds the file with the key or token of this process.

use std::env;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};

use concoord_os::expand_home;
use nix::unistd::{AccessFlags, access};

use crate::key_file::{KeyFileError, read_token};
use crate::token::Token;
use crate::user::User;

/// The environment variable that names the file with the keys or the token.
pub const KEY_FILE_VARIABLE: &str = "CONCOORD_KEY_FILE";

/// Where the keys or the token of a process are. The file need not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Credentials {
    /// In a file that the user has named.
    Named(PathBuf),
    /// In memory: a token that a gateway has received.
    Received(Token),
    /// In the default file of the user, or of the one who called sudo.
    #[default]
    Default,
}

impl Credentials {
    /// Selects the `given` file, or else that in [`KEY_FILE_VARIABLE`], or else the default file.
    #[must_use]
    pub fn find(given: Option<&Path>) -> Self {
        let trimmed =
            |path: &Path| expand_home(path.to_str().map_or(path, |it| it.trim().as_ref()));
        let variable = env::var_os(KEY_FILE_VARIABLE).map(|path| trimmed(path.as_ref()));
        let variable = variable.filter(|path| !path.as_os_str().is_empty());
        match given.map(trimmed).or(variable) {
            // The file is read again later, when the process may have another current folder.
            Some(path) => Self::Named(absolute(&path).unwrap_or(path)),
            None => Self::Default,
        }
    }

    /// Returns the path of the file. It is empty for a received token.
    ///
    /// The default file is `concoord/keys` below `XDG_CONFIG_HOME` or `~/.config`. If the user can't
    /// create that file, it is `/var/tmp/concoord-UID/keys`.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        match self {
            Self::Named(path) => path.clone(),
            Self::Received(_) => PathBuf::new(),
            Self::Default => {
                default_path(env::var_os("XDG_CONFIG_HOME").map(PathBuf::from), &User::current())
            }
        }
    }

    /// Reads the token in the file. If the file contains keys, returns an operator's token.
    ///
    /// # Errors
    /// If the file can't be read, contains neither, or is not private.
    pub fn token(&self) -> Result<Token, KeyFileError> {
        match self {
            Self::Received(token) => Ok(token.clone()),
            Self::Named(_) | Self::Default => read_token(&self.path()),
        }
    }
}

fn default_path(config: Option<PathBuf>, user: &User) -> PathBuf {
    // The XDG standard says that relative paths must be ignored.
    let config = config.filter(|folder| folder.is_absolute());
    let config = config.or_else(|| Some(user.home.as_ref()?.join(".config")));
    match config.map(|folder| folder.join("concoord/keys")) {
        Some(path) if path.exists() || can_create(&path, user) => path,
        _ => spare_folder(user).join("keys"),
    }
}

/// Returns the folder for the files of a user whose home folder is read-only.
pub(crate) fn spare_folder(user: &User) -> PathBuf {
    // Unlike /tmp, this folder survives a reboot. Unlike XDG_RUNTIME_DIR, sudo can't hide it.
    format!("/var/tmp/concoord-{}", user.uid).into()
}

/// Returns whether the user can create this file with its folders. The answer must be the same
/// with sudo, so this also checks the permission bits, which `access` ignores for root.
pub(crate) fn can_create(path: &Path, user: &User) -> bool {
    let existing = path.ancestors().find_map(|it| Some((it, fs::metadata(it).ok()?)));
    let Some((folder, found)) = existing else { return false };
    let write_bit = if found.uid() == user.uid { 0o200 } else { 0o002 };
    found.mode() & write_bit != 0 && access(folder, AccessFlags::W_OK).is_ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn default_file_is_in_the_configuration_folder_unless_that_is_read_only() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path();
        let uid = home.metadata().unwrap().uid();
        let user = User { uid, home: Some(home.into()), ..User::current() };
        assert_eq!(default_path(None, &user), home.join(".config/concoord/keys"));
        assert_eq!(default_path(Some("relative".into()), &user), default_path(None, &user));
        assert_eq!(default_path(Some(home.join("xdg")), &user), home.join("xdg/concoord/keys"));
        fs::set_permissions(home, fs::Permissions::from_mode(0o555)).unwrap();
        assert_eq!(default_path(None, &user), Path::new(&format!("/var/tmp/concoord-{uid}/keys")));
    }
}
