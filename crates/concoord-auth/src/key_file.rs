//! The file with the keys of a user's clusters.
//!
//! # The problem
//!
//! The first replica of a user creates the key, and all further ones must find it, without any
//! option. Several replicas may start at the same moment, some with sudo. Later an operator replaces
//! the key while the cluster runs. And nobody else may read it.
//!
//! # The file
//!
//! ```text
//! # A comment.
//! concoord-key-7f3a91c0-BASE64      the primary key, which `concoord key show` prints
//! concoord-key-91c0d2e4-BASE64      is accepted as well
//! ```
//!
//! A process never changes the file in place. It writes a new one and renames it, so readers see one
//! version or the other. To create the file, the rename must not replace another one: of several
//! processes that try, the first one wins, and all read its key.

#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File, Metadata, Permissions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{
    DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown, lchown,
};
use std::path::{Path, PathBuf, absolute};
use std::thread::sleep;
use std::time::{Duration, Instant};

use concoord_os::{Destination, decode_text, folder_of as folder};
use nix::unistd::geteuid;
use tempfile::{NamedTempFile, PersistError};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::identity::Identity;
use crate::key::{self, ClusterKey, KeyError, KeyRing};
use crate::token::{self, Token, TokenError, contains_secret};
use crate::user::User;

/// Maximum bytes of a file. It has room for hundreds of keys, and prevents an endless read.
const FILE_BYTES_MAX: usize = 64 << 10;

/// How long an edit waits for other edits.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

const HEADER: &str = "\
# Keys of ConCoord clusters. All are accepted. The first one is the primary key.
# A holder of a key can run code on the replicas. To copy a key to another host:
#   concoord key show | ssh HOST concoord key add
";

/// The keys in a file.
#[derive(Debug)]
pub struct KeyStore {
    path: PathBuf,
    /// `None` if the file has disappeared.
    version: Option<Version>,
    ring: KeyRing,
}

/// Where [`KeyStore::add`] puts a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// It becomes the primary key.
    First,
    /// It is only accepted.
    Last,
}

impl KeyStore {
    /// Reads the keys.
    ///
    /// # Errors
    /// If the file does not exist, has no valid keys, or is not private.
    pub fn load(path: &Path) -> Result<Self, KeyFileError> {
        let keys = read(path, &User::current()).and_then(|(text, it)| Ok((parse(&text)?, it)));
        let (ring, version) = keys.map_err(|problem| problem.of(path))?;
        Ok(Self { path: path.into(), version: Some(version), ring })
    }

    /// Reads the keys, and creates the file with a new key if it does not exist.
    ///
    /// # Errors
    /// As [`KeyStore::load`], or if the file can't be created.
    pub fn load_or_create(path: &Path) -> Result<Self, KeyFileError> {
        if !path.exists() && !contains_secret(&path.to_string_lossy()) {
            let text = Zeroizing::new(format!("{HEADER}{}\n", *ClusterKey::generate().to_text()));
            match write(path, &text, &User::current(), NamedTempFile::persist_noclobber) {
                // Another process was faster.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(Problem::NotCreated(error).of(path)),
                Ok(()) => {}
            }
        }
        Self::load(path)
    }

    /// The path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The keys that were last read.
    #[must_use]
    pub const fn ring(&self) -> &KeyRing {
        &self.ring
    }

    /// Reads the file again if it has changed. Returns whether it had changed.
    ///
    /// # Errors
    /// As [`KeyStore::load`], once for each change. The previous keys remain.
    pub fn reload_if_changed(&mut self) -> Result<bool, KeyFileError> {
        let found = fs::metadata(&self.path).ok().as_ref().map(Version::of);
        if found == self.version {
            return Ok(false);
        }
        *self = Self::load(&self.path).inspect_err(|error| {
            // An error of the system, such as too many open files, may pass by itself.
            if !matches!(&*error.problem, Problem::Io(error) if error.raw_os_error().is_some()) {
                self.version = found;
            }
        })?;
        Ok(true)
    }

    /// Adds a key to a file, and creates the file if it does not exist. If the file has the key
    /// already, it moves to the given place.
    ///
    /// # Errors
    /// If the file can't be read or written.
    pub fn add(path: &Path, key: &ClusterKey, place: Place) -> Result<(), KeyFileError> {
        let add = |lines: &mut Vec<Zeroizing<String>>| {
            lines.retain(|line| line.parse().as_ref() != Ok(key));
            let first = lines.iter().position(|line| is_entry(line)).unwrap_or(lines.len());
            lines.insert(if place == Place::First { first } else { lines.len() }, key.to_text());
        };
        edit(path, add).map_err(|problem| problem.of(path))
    }

    /// Removes the key with this id from a file.
    ///
    /// # Errors
    /// If the file can't be read or written, or would have no key left.
    pub fn remove(path: &Path, id: &str) -> Result<(), KeyFileError> {
        let is_other =
            |line: &str| !line.parse().is_ok_and(|key: ClusterKey| key.public().id() == id);
        let remove = |lines: &mut Vec<Zeroizing<String>>| lines.retain(|line| is_other(line));
        edit(path, remove).map_err(|problem| problem.of(path))
    }
}

/// Reads the primary key from a stream, which has a key or a whole key file. Messages call the
/// stream by its `name`.
///
/// # Errors
/// If the stream can't be read, or has no valid keys.
pub fn read_key(from: impl Read, name: &str) -> Result<ClusterKey, KeyFileError> {
    let keys = read_text(from).map_err(Problem::Io).and_then(|text| parse(&text));
    keys.map(|keys| keys.primary().clone()).map_err(|problem| problem.of(Path::new(name)))
}

/// Reads what a client needs to connect. The file contains a token, or the keys of the cluster. With
/// the keys, the client connects as an operator.
///
/// # Errors
/// If the file can't be read, contains neither, or is not private.
pub(crate) fn read_token(path: &Path) -> Result<Token, KeyFileError> {
    let user = User::current();
    let token = read(path, &user).and_then(|(text, _)| {
        if let Some(token) = text.lines().find(|line| is_token(line)) {
            return Ok(token.parse()?);
        }
        match parse(&text) {
            Err(Problem::Line(number, KeyError::OtherText)) => Err(Problem::Neither(number)),
            keys => Ok(Token::sign(keys?.primary(), &Identity::Operator(user.name))?),
        }
    });
    token.map_err(|problem| problem.of(path))
}

/// Writes a token to a file that only its owner can read. It may replace another token.
///
/// # Errors
/// If the file can't be written, or contains keys.
pub fn write_token(path: &Path, token: &Token) -> Result<(), KeyFileError> {
    if path.is_file() {
        match File::open(path).and_then(read_text) {
            Ok(text) if text.contains(key::PREFIX) => return Err(Problem::HasKeys.of(path)),
            // A file that can't be decoded may contain keys, too.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(Problem::Io(error).of(path));
            }
            Ok(_) | Err(_) => {}
        }
    }
    let text = Zeroizing::new(format!("{}\n", *token.to_text()));
    let user = User::current();
    let written = check_path(path, &user)
        .and_then(|()| Destination::of(path)?.into_file())
        .and_then(|file| write(&file, &text, &user, NamedTempFile::persist));
    written.map_err(|error| Problem::from(error).of(path))
}

/// Distinguishes versions of a file. The time is that of the last change of the content, the owner
/// or the permissions. Unlike the modification time, no program can set it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version {
    inode: u64,
    changed: (i64, i64),
    bytes: u64,
}

impl Version {
    fn of(file: &Metadata) -> Self {
        let changed = (file.ctime(), file.ctime_nsec());
        Self { inode: file.ino(), changed, bytes: file.len() }
    }
}

fn read(path: &Path, user: &User) -> Result<(Zeroizing<String>, Version), Problem> {
    // Without the flag, a named pipe would block until somebody writes to it.
    let file = File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path)?;
    check_path(path, user)?;
    let found = file.metadata()?;
    if found.is_dir() {
        return Err(Problem::Folder);
    }
    // Root administers the key files of services.
    if !user.trusts(found.uid()) && !geteuid().is_root() {
        return Err(Problem::Foreign);
    }
    // Kubernetes and systemd let a service read files of root through its group.
    let others = if found.uid() == 0 { 0o007 } else { 0o077 };
    if found.mode() & others != 0 {
        return Err(Problem::Exposed);
    }
    Ok((read_text(file)?, Version::of(&found)))
}

/// Returns the text with `\n` for each kind of line end.
pub(crate) fn read_text(from: impl Read) -> io::Result<Zeroizing<String>> {
    let mut bytes = Zeroizing::new(Vec::new());
    if from.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > FILE_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let text = Zeroizing::new(decode_text(&bytes)?);
    let text = Zeroizing::new(text.replace("\r\n", "\n"));
    Ok(Zeroizing::new(text.replace('\r', "\n")))
}

/// Refuses a path that another user may have prepared: any user can create files, folders and links
/// in a folder such as /var/tmp.
pub(crate) fn check_path(path: &Path, user: &User) -> io::Result<()> {
    for part in absolute(path)?.ancestors() {
        if let Some(Ok(parent)) = part.parent().map(fs::metadata)
            && parent.mode() & 0o002 != 0
            && part.symlink_metadata().is_ok_and(|found| !user.trusts(found.uid()))
        {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
    }
    Ok(())
}

fn is_entry(line: &str) -> bool {
    !line.trim().is_empty() && !line.trim().starts_with('#')
}

fn is_token(line: &str) -> bool {
    line.trim().starts_with(token::PREFIX)
}

fn parse(text: &str) -> Result<KeyRing, Problem> {
    if text.lines().any(is_token) {
        return Err(Problem::HasToken);
    }
    let entries = text.lines().zip(1..).filter(|(line, _)| is_entry(line));
    let mut keys =
        entries.map(|(line, number)| line.parse().map_err(|it| Problem::Line(number, it)));
    let primary = keys.next().ok_or(Problem::Empty)??;
    Ok(KeyRing::new(primary, keys.collect::<Result<_, _>>()?))
}

/// Changes the lines of a file.
fn edit(path: &Path, change: impl FnOnce(&mut Vec<Zeroizing<String>>)) -> Result<(), Problem> {
    let user = User::current();
    check_path(path, &user)?;
    // The file may be a link, which a rename would replace.
    let path = &fs::canonicalize(path).or_else(|_| Destination::of(path)?.into_file())?;
    create_folder(folder(path), &user)?;
    // Several replicas of a host may add a key at once. Some network file systems have no locks. The
    // edit works there, too, but one of two at the same moment may get lost.
    let lock = File::open(folder(path))?;
    // Any user who can read the folder can lock it, so the wait has a limit.
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) && Instant::now() < deadline {
        sleep(Duration::from_millis(5));
    }
    let text = match read(path, &user) {
        Err(Problem::Missing) => Zeroizing::new(HEADER.into()),
        found => found?.0,
    };
    let mut lines = text.lines().map(|line| Zeroizing::new(line.to_owned())).collect();
    change(&mut lines);
    let lines = lines.iter().flat_map(|line| [line.as_str(), "\n"]);
    let text: Zeroizing<String> = Zeroizing::new(lines.collect());
    parse(&text)?;
    Ok(write(path, &text, &user, NamedTempFile::persist)?)
}

/// Writes a file that only its owner can read. `persist` gives it its name.
fn write(
    path: &Path,
    text: &str,
    user: &User,
    persist: fn(NamedTempFile, PathBuf) -> Result<File, PersistError>,
) -> io::Result<()> {
    let folder = folder(path);
    create_folder(folder, user)?;
    check_path(path, user)?;
    let mut file = NamedTempFile::with_prefix_in(".keys-", folder)?;
    file.write_all(text.as_bytes())?;
    match fs::metadata(path) {
        Ok(old) if !old.is_file() => return Err(io::Error::other("it is not a regular file")),
        // If root edits the file of a service, the service must still be able to read it.
        Ok(old) if geteuid().is_root() => {
            fchown(file.as_file(), Some(old.uid()), Some(old.gid()))?;
            file.as_file().set_permissions(Permissions::from_mode(old.mode() & 0o640))?;
        }
        _ => {
            let (uid, gid) = owner_in(folder, user)?;
            fchown(file.as_file(), uid, gid)?;
        }
    }
    // A key must not get lost once it was copied to other hosts.
    file.as_file().sync_all()?;
    persist(file, path.into())?;
    File::open(folder)?.sync_all()
}

pub(crate) fn create_folder(path: &Path, user: &User) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    create_folder(folder(path), user)?;
    match DirBuilder::new().mode(0o700).create(path) {
        // Another process was faster.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        created => created?,
    }
    let (uid, gid) = owner_in(folder(path), user)?;
    lchown(path, uid, gid)
}

/// Returns the owner that a new file in this folder needs, if it is not the user of this process.
/// If root creates the file, it belongs to the owner of the folder. In a world-writable folder such
/// as /var/tmp, it belongs to the user who called sudo.
pub(crate) fn owner_in(folder: &Path, user: &User) -> io::Result<(Option<u32>, Option<u32>)> {
    let folder = fs::metadata(folder)?;
    Ok(if !geteuid().is_root() {
        (None, None)
    } else if folder.uid() == user.uid || folder.mode() & 0o002 != 0 {
        (Some(user.uid), Some(user.gid))
    } else {
        (Some(folder.uid()), Some(folder.gid()))
    })
}

/// A file of keys can't be used.
#[derive(Debug, Error)]
#[error("{}: {problem}", path.display())]
pub struct KeyFileError {
    path: PathBuf,
    problem: Box<Problem>,
}

impl KeyFileError {
    /// Returns the path of the file, for messages.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether there is no such file.
    #[must_use]
    pub const fn is_missing(&self) -> bool {
        matches!(*self.problem, Problem::Missing)
    }
}

/// Why a file can't be used. The texts contain no line of it.
#[derive(Debug, Error)]
enum Problem {
    #[error(
        "there is no such file: name another one, or create it with `concoord key add`. For a new \
         key, run `concoord key show`"
    )]
    Missing,
    #[error("this is a folder: name the file with the key or the token")]
    Folder,
    #[error("the file or its folder belongs to another user, or its mode denies this access")]
    Foreign,
    #[error(
        "there is no such file, and it can't be created ({0}): name another one with --key or \
         CONCOORD_KEY_FILE"
    )]
    NotCreated(io::Error),
    #[error(
        "other users have access to the file: prevent it with `chmod 600`, or mount a secret of \
         Kubernetes with `defaultMode: 0440` and an `fsGroup`"
    )]
    Exposed,
    #[error("the file system is read-only: if the file is a mounted secret, edit that secret")]
    ReadOnly,
    #[error("the file contains no key")]
    Empty,
    #[error("the file contains cluster keys, which a token must not replace: name another file")]
    HasKeys,
    #[error("the file contains a client's token, but this needs the cluster key")]
    HasToken,
    #[error("line {0}: {1}")]
    Line(usize, KeyError),
    #[error(
        "line {0}: neither a token nor a cluster key: the line must start with {token} or {key}, \
         without quotes or other text",
        token = token::PREFIX,
        key = key::PREFIX
    )]
    Neither(usize),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("can't read or write the file: {0}")]
    Io(io::Error),
}

impl Problem {
    fn of(self, path: &Path) -> KeyFileError {
        let is_secret = contains_secret(&path.to_string_lossy());
        let path = if is_secret { Path::new("(a key or token instead of a path)") } else { path };
        KeyFileError { path: path.into(), problem: Box::new(self) }
    }
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::NotFound {
            Self::Missing
        } else if error.kind() == io::ErrorKind::PermissionDenied {
            Self::Foreign
        } else if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
            Self::ReadOnly
        } else {
            Self::Io(error)
        }
    }
}
