//! The options with which commands find a cluster and authenticate.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use concoord::{Bootstrap, Error};
use concoord_auth::Credentials;
use concoord_os::{expand_home, names_folder};
use concoord_server::storage::closed_folder::ClosedFolder;

/// The default of `--boot`: the address of the first replica on this host.
pub(crate) const BOOTSTRAP: &str = "127.0.0.1:14000";

/// What the user can do if no replica answers.
pub(crate) const UNREACHABLE_ADVICE: &str =
    "name other replicas with -b HOST:PORT, or start a local cluster with `concoord dev`";

#[derive(Debug, clap::Args)]
pub(crate) struct ClusterOptions {
    /// address:port of a replica, or several separated by commas, or their domain name
    #[arg(short, long, value_name = "BOOTSTRAP", default_value = BOOTSTRAP, global = true)]
    boot: String,
    #[command(flatten)]
    key: KeyOption,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct KeyOption {
    /// File with the cluster key, or with a client's token [default: $CONCOORD_KEY_FILE, or
    /// ~/.config/concoord/keys]
    #[arg(long, value_name = "FILE", global = true)]
    key: Option<PathBuf>,
}

impl ClusterOptions {
    pub(crate) const fn new(boot: String, key: KeyOption) -> Self {
        Self { boot, key }
    }

    /// Returns both options as the client library takes them.
    pub(crate) fn bootstrap(&self) -> String {
        match &self.key.key {
            Some(path) => with_key(&self.boot, path),
            None => self.boot.clone(),
        }
    }

    /// Returns the value of `-b`.
    pub(crate) fn boot_as_given(&self) -> &str {
        &self.boot
    }

    /// Returns the data folder that `-b` names, if it names an existing one.
    pub(crate) fn folder(&self) -> Option<PathBuf> {
        folder_in(&self.boot).filter(|folder| ClosedFolder::exists(folder))
    }

    /// Returns the folder whose running replica `-b` names. The Python package opens a folder that the user
    /// has named, and then passes the bootstrap of its replica.
    pub(crate) fn open_folder(&self) -> Option<PathBuf> {
        self.boot.parse::<Bootstrap>().ok()?.folder().map(PathBuf::from)
    }

    /// Returns `the folder` or `the cluster`.
    pub(crate) fn noun(&self) -> &'static str {
        if self.open_folder().is_some() { "the folder" } else { "the cluster" }
    }

    pub(crate) const fn key(&self) -> &KeyOption {
        &self.key
    }

    /// Returns where the key or token is.
    pub(crate) fn credentials(&self) -> Result<Credentials, Error> {
        if self.folder().is_some() {
            return Ok(self.key.credentials());
        }
        Ok(self.bootstrap().parse::<Bootstrap>()?.credentials().clone())
    }
}

impl KeyOption {
    /// Returns the option that names this file.
    pub(crate) fn of(key_file: &Path) -> Self {
        Self { key: Some(key_file.into()) }
    }

    pub(crate) const fn is_given(&self) -> bool {
        self.key.is_some()
    }

    pub(crate) fn credentials(&self) -> Credentials {
        Credentials::find(self.key.as_deref())
    }
}

/// Returns the folder that a value of `-b` names, or `None` if the value names replicas.
pub(crate) fn folder_in(boot: &str) -> Option<PathBuf> {
    names_folder(boot).then(|| expand_home(Path::new(boot)).components().collect())
}

/// Adds the option `key` to a bootstrap.
pub(crate) fn with_key(boot: &str, path: &Path) -> String {
    let separator = if boot.contains('?') { '&' } else { '?' };
    format!("{boot}{separator}key={}", path.to_string_lossy().replace('&', "&&"))
}

/// Returns the bootstrap of one replica, with the options of `boot`.
pub(crate) fn with_address(boot: &str, address: &impl Display) -> String {
    match boot.split_once('?') {
        Some((_, options)) => format!("{address}?{options}"),
        None => address.to_string(),
    }
}

/// Returns the file that keeps what `concoord key remove` has taken out of this one.
pub(crate) fn file_of_removed_keys(key_file: &Path) -> PathBuf {
    let mut name = key_file.as_os_str().to_owned();
    name.push(".removed");
    name.into()
}
