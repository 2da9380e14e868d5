//! The functions of this crate on macOS and BSD, and on Linux with the feature `portable`.

mod lock_files;
mod process_table;

use std::fs::{File, OpenOptions};
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::{MetadataExt, symlink};
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use rustix::io::{Errno, ioctl_fionbio};
use rustix::process::{Pid, Signal, Uid, getpgrp, getpid, getppid, getsid, kill_process};
use rustix::termios::tcgetpgrp;

pub use self::lock_files::{own_identity, watch_exit};
pub use self::process_table::{descendants, memory_limit, resident_bytes, track_descendants};

/// Whether this build uses the portable alternatives.
pub const IS_PORTABLE: bool = true;

/// The folder that lists the open files of this process.
pub const OPEN_FILES_FOLDER: &str = "/dev/fd";

/// How often a process checks whether its parent has died.
const PARENT_INTERVAL: Duration = Duration::from_millis(20);

/// A file descriptor that is readable while the event is set.
#[derive(Debug)]
pub struct Event(PipeReader, PipeWriter);

impl Event {
    /// Creates an event that is not set.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn new() -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        ioctl_fionbio(&reader, true)?;
        ioctl_fionbio(&writer, true)?;
        Ok(Self(reader, writer))
    }

    /// Makes the descriptor readable.
    pub fn set(&self) {
        // The write fails only if the pipe is full. The event is then set anyway.
        (&self.1).write_all(&[1]).ok();
    }

    /// Makes the descriptor unreadable.
    pub fn reset(&self) {
        let mut bytes = [0; 64];
        while (&self.0).read(&mut bytes).is_ok_and(|count| count == bytes.len()) {}
    }
}

impl AsRawFd for Event {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Returns the name of the local socket for a network address.
#[expect(clippy::unnecessary_wraps, reason = "the function for Linux can fail")]
pub(crate) fn socket_name(address: &str) -> io::Result<String> {
    Ok(address.into())
}

/// Returns the user who listens at the other end of a connected socket: the owner of its file.
pub(crate) fn user_of_listener(_socket: &OwnedFd, file: &Path) -> io::Result<Uid> {
    Ok(Uid::from_raw(file.metadata()?.uid()))
}

/// Calls `act` with a short path that leads to the folder.
pub(crate) fn with_short_path(
    folder: &Path,
    act: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = tempfile::tempdir()?;
    let link = temporary.path().join("f");
    symlink(std::path::absolute(folder)?, &link)?;
    act(&link)
}

/// Returns false. Only Linux is asked for the type of a file system.
#[must_use]
pub const fn is_on_nfs(_path: &Path) -> bool {
    false
}

/// Sends a signal to this process when its parent has died. The caller must check afterwards that
/// the parent has not died already.
///
/// # Errors
/// If no thread can be started.
pub fn signal_on_parent_death(signal: Signal) -> io::Result<()> {
    let parent = getppid();
    // The loop takes no lock, so the process may fork meanwhile.
    let watch = move || {
        while getppid() == parent {
            thread::sleep(PARENT_INTERVAL);
        }
        kill_process(getpid(), signal).expect("a process may signal itself");
    };
    thread::Builder::new().name("parent".into()).spawn(watch).map(drop)
}

/// Returns whether the terminal has sent a signal to all processes in its foreground.
///
/// macOS does not mark such signals, and may name the terminal emulator as their sender. So this is
/// true for each signal that a key can cause, if this process is in the foreground and the sender
/// is outside its session.
#[must_use]
pub fn is_from_terminal(signal: Signal, _is_from_kernel: bool, sender: Option<Pid>) -> bool {
    let foreground = || tcgetpgrp(File::open("/dev/tty").ok()?).ok();
    [Signal::INT, Signal::QUIT, Signal::TSTP].contains(&signal)
        && sender.is_none_or(|sender| getsid(Some(sender)) != getsid(None))
        && foreground() == Some(getpgrp())
}

/// Fails as a file system without direct I/O does. `O_DSYNC` is no alternative: on macOS it does not
/// flush the cache of the disk, whereas [`File::sync_data`] does.
///
/// # Errors
/// Always `EINVAL`.
pub fn open_direct(_options: &mut OpenOptions, _path: &Path) -> io::Result<File> {
    Err(Errno::INVAL.into())
}

/// Fails, because only Linux has abstract Unix sockets.
///
/// # Errors
/// Always.
pub fn abstract_address(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Does nothing. Writes allocate the space.
pub const fn preallocate(_file: &File, _bytes: u64) -> io::Result<()> {
    Ok(())
}

/// Does nothing. The system chooses the capacity.
pub const fn set_pipe_size(_pipe: BorrowedFd<'_>, _bytes: usize) -> io::Result<()> {
    Ok(())
}

/// Does nothing. TCP closes the connection after the system's number of retransmissions.
pub const fn set_unacknowledged_timeout(_socket: BorrowedFd<'_>, _: Duration) -> io::Result<()> {
    Ok(())
}

/// Does nothing. The socket takes as much as its send buffer holds.
pub const fn limit_unsent(_socket: BorrowedFd<'_>, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// Does nothing. The file system decides where it writes.
pub const fn overwrite_in_place(_folder: &Path) -> io::Result<()> {
    Ok(())
}

/// Does nothing. `setpriority` would affect all threads of the process.
pub const fn set_thread_priority(_nice: i32) -> io::Result<()> {
    Ok(())
}

/// Does nothing. The system chooses which process it kills.
pub const fn kill_first_without_memory(_child: u32) -> io::Result<()> {
    Ok(())
}

/// Does nothing. Memory addresses differ between runs.
pub const fn disable_address_randomization() -> io::Result<bool> {
    Ok(false)
}

/// Only calls `spawn`.
pub fn without_address_randomization<T>(spawn: impl FnOnce() -> T) -> T {
    spawn()
}

/// Creates a file without a name.
///
/// # Errors
/// If the system refuses it.
pub fn anonymous_file() -> io::Result<File> {
    tempfile::tempfile()
}

/// Does nothing.
pub const fn release_free_memory() {}

/// Does nothing.
pub const fn limit_free_memory() {}

pub(crate) fn unnamed_file_in(folder: &Path) -> io::Result<File> {
    tempfile::tempfile_in(folder)
}

/// Returns no process: only Linux knows which thread has started one.
#[must_use]
pub const fn descendants_of_thread(_thread: u32) -> Vec<u32> {
    Vec::new()
}
