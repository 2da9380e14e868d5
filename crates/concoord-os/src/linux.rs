//! The functions of this crate on Linux.

mod memory;

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::personality::{self, Persona};
use nix::sys::socket::{getsockopt, sockopt};
use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::{FallocateFlags, OFlags, fallocate};
use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, Uid, getpid, pidfd_open, set_child_subreaper,
    set_parent_process_death_signal, setpriority_process,
};
use socket2::SockRef;

pub use self::memory::memory_limit;
use crate::{ProcessIdentity, add_descendants};

/// Whether this build uses the portable alternatives.
pub const IS_PORTABLE: bool = false;

/// The folder that lists the open files of this process. A chroot may lack `/dev/fd`.
pub const OPEN_FILES_FOLDER: &str = "/proc/self/fd";

/// A file descriptor that is readable while the event is set.
#[derive(Debug)]
pub struct Event(OwnedFd);

impl Event {
    /// Creates an event that is not set.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn new() -> io::Result<Self> {
        Ok(Self(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?))
    }

    /// Makes the descriptor readable.
    pub fn set(&self) {
        // The write fails only if the counter is full. The event is then set anyway.
        rustix::io::write(&self.0, &1_u64.to_ne_bytes()).ok();
    }

    /// Makes the descriptor unreadable.
    pub fn reset(&self) {
        rustix::io::read(&self.0, &mut [0; 8]).ok();
    }
}

impl AsRawFd for Event {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Returns the name of the local socket for an address in the network namespace of this thread.
pub(crate) fn socket_name(address: &str) -> io::Result<String> {
    Ok(format!("{}-{address}", fs::metadata("/proc/thread-self/ns/net")?.ino()))
}

/// Returns the user who listens at the other end of a connected socket.
pub(crate) fn user_of_listener(socket: &OwnedFd, _file: &Path) -> io::Result<Uid> {
    // A peer in another PID namespace has the pid 0, which the type of rustix can't represent.
    Ok(Uid::from_raw(getsockopt(socket, sockopt::PeerCredentials)?.uid()))
}

/// Calls `act` with a short path that leads to the folder.
pub(crate) fn with_short_path(
    folder: &Path,
    act: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let opened = File::open(folder)?;
    act(&Path::new(OPEN_FILES_FOLDER).join(opened.as_raw_fd().to_string()))
}

/// Returns whether a path is on the network file system NFS.
#[must_use]
pub fn is_on_nfs(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|it| it.f_type == rustix::fs::NFS_SUPER_MAGIC)
}

/// Returns the identity of this process, by which others can watch it. Returns `None` if the system
/// does not provide it.
#[must_use]
pub fn own_identity() -> Option<ProcessIdentity> {
    // In a time namespace with an offset, /proc shows shifted start times, which prove nothing.
    let offsets = fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
    if offsets.split_whitespace().any(|word| word.parse::<i64>().is_ok_and(|offset| offset != 0)) {
        return None;
    }
    let pid = std::process::id();
    Some(ProcessIdentity {
        boot: fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned(),
        namespace: fs::metadata("/proc/self/ns/pid").ok()?.ino(),
        pid,
        started: start_time(pid)?,
    })
}

/// Watches a process of this boot and namespace. Returns a file descriptor that becomes readable
/// when the process has ended, and never before; or `None` if it has ended already.
///
/// # Errors
/// If the process can't be watched. This does not prove that it has ended.
pub fn watch_exit(pid: u32, started: u64) -> io::Result<Option<OwnedFd>> {
    let Some(process) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let pidfd = match pidfd_open(process, PidfdFlags::NONBLOCK) {
        Ok(pidfd) => pidfd,
        // No process has this pid.
        Err(Errno::SRCH) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    // Compare the start times after opening the pidfd, so that another process can't take over the
    // pid in between. If the start time can't be read, the pidfd may belong to a later process with
    // the same pid. When that one has ended, the watched one has ended, too.
    Ok(start_time(pid).is_none_or(|found| found == started).then_some(pidfd))
}

/// Returns when the process with that pid started, in clock ticks after boot.
fn start_time(pid: u32) -> Option<u64> {
    /// Field 22 of proc_pid_stat(5), counted from the third one, which follows the command name in
    /// parentheses.
    const FIELD: usize = 22 - 3;
    // qemu invents `/proc/PID/stat` for its own process. A living one would then seem to have ended.
    let stat = fs::read_to_string(format!("/proc/{pid}/task/{pid}/stat")).ok()?;
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_whitespace().nth(FIELD)?.parse().ok()
}

/// Sends a signal to this process when the thread that started it ends. The caller must check
/// afterwards that the parent has not died already.
///
/// # Errors
/// If the system refuses.
pub fn signal_on_parent_death(signal: Signal) -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(signal))?)
}

/// Prepares the start of a command, so that [`descendants`] also finds the command's processes
/// whose parents have ended. This process becomes their parent.
///
/// # Errors
/// If such processes will not be found.
pub fn track_descendants(_command: &mut Command) -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// Returns all descendants of this process that have not ended.
#[must_use]
pub fn descendants() -> Vec<Pid> {
    let mut children = HashMap::<i32, Vec<i32>>::new();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Some(pid) = process.file_name().to_str().and_then(|name| name.parse().ok())
            && let Ok(stat) = fs::read_to_string(process.path().join("stat"))
            && let Some(parent) = parent_of_running(&stat)
        {
            children.entry(parent).or_default().push(pid);
        }
    }
    let mut found = children.remove(&getpid().as_raw_pid()).unwrap_or_default();
    add_descendants(&mut found, children);
    found.into_iter().filter_map(Pid::from_raw).collect()
}

/// Parses proc_pid_stat(5). Returns the parent of the process, or `None` if the process has ended.
fn parent_of_running(stat: &str) -> Option<i32> {
    // The command name is in parentheses, and may contain some itself.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_whitespace();
    let state = fields.next()?;
    let parent = fields.next()?.parse().ok()?;
    (!matches!(state, "Z" | "X")).then_some(parent)
}

/// Returns whether the terminal has sent a signal to all processes in its foreground.
/// `is_from_kernel` and `sender` are what the system reports about the signal.
#[must_use]
pub const fn is_from_terminal(_signal: Signal, is_from_kernel: bool, _sender: Option<Pid>) -> bool {
    is_from_kernel
}

/// Returns the resident memory of this process.
#[must_use]
pub fn resident_bytes() -> Option<usize> {
    // See proc_pid_statm(5).
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: usize = statm.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size())
}

/// Opens a file for direct I/O: reads and writes bypass the page cache, and a write returns when
/// the data is persisted.
///
/// # Errors
/// `EINVAL` if the file system does not support this.
pub fn open_direct(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    options.custom_flags((OFlags::DIRECT | OFlags::DSYNC).bits().cast_signed()).open(path)
}

/// Returns the address of an abstract Unix socket.
///
/// # Errors
/// If the name is too long.
pub fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Allocates the first bytes of a file in one piece, if the file system supports this.
///
/// # Errors
/// If the disk is full or fails.
pub fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Sets the capacity of a pipe.
///
/// # Errors
/// If that exceeds a limit of the system.
pub fn set_pipe_size(pipe: BorrowedFd<'_>, bytes: usize) -> io::Result<()> {
    Ok(rustix::pipe::fcntl_setpipe_size(pipe, bytes).map(drop)?)
}

/// Sets how long sent data may stay unacknowledged before TCP closes the connection.
///
/// # Errors
/// If this is no TCP socket.
pub fn set_unacknowledged_timeout(socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
    SockRef::from(&socket).set_tcp_user_timeout(Some(timeout))
}

/// Lets a TCP socket take data only while it has less than this unsent. Data in flight does not count.
///
/// # Errors
/// If this is no TCP socket.
pub fn limit_unsent(socket: BorrowedFd<'_>, bytes: u32) -> io::Result<()> {
    SockRef::from(&socket).set_tcp_notsent_lowat(bytes)
}

/// Lets btrfs overwrite the future files of a folder in place. Otherwise each write needs free space.
///
/// # Errors
/// On other file systems.
pub fn overwrite_in_place(folder: &Path) -> io::Result<()> {
    let folder = File::open(folder)?;
    let flags = rustix::fs::ioctl_getflags(&folder)? | rustix::fs::IFlags::NOCOW;
    Ok(rustix::fs::ioctl_setflags(&folder, flags)?)
}

/// Sets the nice value of the calling thread alone.
///
/// # Errors
/// If that would raise the priority without the right to do so.
pub fn set_thread_priority(nice: i32) -> io::Result<()> {
    Ok(setpriority_process(None, nice)?)
}

/// Gives the programs that this process executes the same memory addresses in each run. Returns
/// whether that is a change.
///
/// # Errors
/// If a sandbox forbids this.
pub fn disable_address_randomization() -> io::Result<bool> {
    Ok(personality::set(Persona::ADDR_NO_RANDOMIZE)? != Persona::ADDR_NO_RANDOMIZE)
}

/// Does the same only for the programs that `spawn` starts, unless a sandbox forbids it.
pub fn without_address_randomization<T>(spawn: impl FnOnce() -> T) -> T {
    // The setting belongs to this thread, and its children inherit it.
    let before = personality::set(Persona::ADDR_NO_RANDOMIZE);
    let spawned = spawn();
    before.and_then(personality::set).ok();
    spawned
}

/// Makes the kernel prefer a child to this process, if it must kill one for lack of memory.
///
/// # Errors
/// If the child has ended, or a sandbox forbids this.
pub fn kill_first_without_memory(child: u32) -> io::Result<()> {
    let path = format!("/proc/{child}/oom_score_adj");
    let inherited: i32 = fs::read_to_string(&path)?.trim().parse().map_err(io::Error::other)?;
    // The child counts as larger by half of the memory. With the maximum, 1000, it would be killed
    // even if another program had taken nearly all.
    fs::write(path, (inherited + 500).min(1000).to_string())
}

/// Creates a file without a name.
///
/// # Errors
/// If the system refuses it.
pub fn anonymous_file() -> io::Result<File> {
    Ok(rustix::fs::memfd_create("concoord", rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

/// Returns freed memory to the system. By itself, the C library does that only at the end of the heap.
#[cfg_attr(target_env = "gnu", expect(unsafe_code, reason = "no crate wraps this function safely"))]
pub fn release_free_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it may be called at any time, and changes no memory that is in use.
    unsafe {
        nix::libc::malloc_trim(0);
    }
}

/// Limits the free memory at the end of each thread's heap, which [`release_free_memory`] can't
/// return. Call this function before the process starts threads.
///
/// By default, glibc lets each heap keep twice the size of the largest buffer that the process has
/// freed, up to 64 MiB.
#[cfg_attr(target_env = "gnu", expect(unsafe_code, reason = "no crate wraps this function safely"))]
pub fn limit_free_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the parameters only decide when the allocator maps and returns memory.
    unsafe {
        use nix::libc::{M_MMAP_THRESHOLD, M_TRIM_THRESHOLD, mallopt};
        mallopt(M_TRIM_THRESHOLD, 512 << 10);
        // After the call above, glibc no longer adapts this second threshold to the program. At its
        // initial value, each buffer of 128 KiB or more could cost a new mapping.
        mallopt(M_MMAP_THRESHOLD, 4 << 20);
    }
}

pub(crate) fn unnamed_file_in(folder: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(rustix::fs::open(folder, flags, rustix::fs::Mode::RUSR)?.into())
}

/// Returns the ids of the processes that a thread has started, and of their descendants.
#[must_use]
pub fn descendants_of_thread(thread: u32) -> Vec<u32> {
    let children = |thread: &Path| -> Vec<u32> {
        let list = fs::read_to_string(thread.join("children")).unwrap_or_default();
        list.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
    };
    let (mut found, mut seen) = (children(Path::new(&format!("/proc/self/task/{thread}"))), 0);
    while let Some(pid) = found.get(seen) {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        found.extend(threads.flat_map(|thread| children(&thread.path())));
        seen += 1;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_of_an_ended_process_is_none() {
        assert_eq!(parent_of_running("7 (a (b) c) S 3 7 7"), Some(3));
        assert_eq!(parent_of_running("7 (a) Z 3 7 7"), None);
        assert_eq!(parent_of_running("7 (a)"), None);
    }

    #[test]
    fn unused_pid_proves_that_the_process_has_ended() {
        let mut child = Command::new("true").spawn().unwrap();
        let started = start_time(child.id()).unwrap();
        child.wait().unwrap();
        assert!(watch_exit(child.id(), started).unwrap().is_none());
    }

    #[test]
    fn pid_of_a_later_process_proves_that_the_earlier_one_has_ended() {
        let ProcessIdentity { pid, started, .. } = own_identity().unwrap();
        assert!(watch_exit(pid, started).unwrap().is_some());
        assert!(watch_exit(pid, started - 1).unwrap().is_none());
    }
}
