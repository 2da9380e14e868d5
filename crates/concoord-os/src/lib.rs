//! The facilities of Linux that ConCoord uses, and their alternatives on other systems.
//!
//! No other crate uses a facility that only Linux has. `linux.rs` and `portable.rs` define the same
//! functions. The feature `portable` selects the second on Linux, too, so that tests can run it.
//! `docs/platforms.md` describes the differences for users.
//!
//! | function | on Linux | elsewhere |
//! | --- | --- | --- |
//! | [`listen_locally`], [`connect_locally`] | each network namespace has its own sockets | all processes that share `/tmp` have the same sockets |
//! | [`SocketFile`] with a long path | `/proc` | a link in the folder for temporary files |
//! | [`is_on_nfs`] | `statfs` | always false |
//! | [`own_identity`], [`watch_exit`] | a pidfd | a file lock |
//! | [`signal_on_parent_death`] | `PR_SET_PDEATHSIG` | a thread polls the id of the parent |
//! | [`track_descendants`], [`descendants`] | `PR_SET_CHILD_SUBREAPER` and `/proc` | a thread polls the process table; a mark in the environment |
//! | [`descendants_of_thread`] | `/proc` | finds none |
//! | [`is_from_terminal`] | the kernel is the sender | the process is in the foreground, and the sender outside its session |
//! | [`Event`] | an eventfd | a pipe |
//! | [`anonymous_file`] | a memfd | a temporary file |
//! | [`Spool`] | `O_TMPFILE` | a file that is deleted at once |
//! | [`resident_bytes`] | `/proc` | the process table |
//! | [`memory_limit`] | the host, control groups and resource limits | the host and `RLIMIT_DATA` |
//! | [`open_direct`] | `O_DIRECT` and `O_DSYNC` | fails, so the caller writes and syncs |
//! | [`abstract_address`] | an abstract socket address | fails |
//! | [`preallocate`] | `fallocate` | does nothing |
//! | [`release_free_memory`] | `malloc_trim` | does nothing |
//! | [`limit_free_memory`] | `mallopt` | does nothing |
//! | [`set_pipe_size`] | `F_SETPIPE_SZ` | does nothing |
//! | [`set_unacknowledged_timeout`] | `TCP_USER_TIMEOUT` | does nothing; a replica probes its peers instead |
//! | [`limit_unsent`] | `TCP_NOTSENT_LOWAT` | does nothing |
//! | [`overwrite_in_place`] | `FS_NOCOW_FL` | does nothing |
//! | [`set_thread_priority`] | `setpriority` | does nothing |
//! | [`kill_first_without_memory`] | `oom_score_adj` | does nothing |
//! | [`disable_address_randomization`], [`without_address_randomization`] | `personality` | does nothing |
//!
//! [`Destination`] tells regular files from links, pipes and devices, on all systems. [`decode_text`],
//! [`variable`] and [`parse_duration`] read files, variables and durations as people write them.

use std::collections::HashMap;
use std::hash::Hash;
use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

mod destination;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
mod local_socket;
mod polled_socket;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
mod portable;
mod private_folder;
mod shared_page;
mod socket_file;
mod spool;
mod user_durations;
mod user_text;

pub use self::destination::{Destination, folder_of};
#[cfg(all(target_os = "linux", not(feature = "portable")))]
use self::linux as system;
pub use self::local_socket::{connect_locally, listen_locally};
pub use self::polled_socket::{PolledSocket, wait_readable};
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
use self::portable as system;
pub use self::shared_page::SharedPage;
pub use self::socket_file::SocketFile;
pub use self::spool::Spool;
pub use self::system::{
    Event, IS_PORTABLE, OPEN_FILES_FOLDER, abstract_address, anonymous_file, descendants,
    descendants_of_thread, disable_address_randomization, is_from_terminal, is_on_nfs,
    kill_first_without_memory, limit_free_memory, limit_unsent, memory_limit, open_direct,
    overwrite_in_place, own_identity, preallocate, release_free_memory, resident_bytes,
    set_pipe_size, set_thread_priority, set_unacknowledged_timeout, signal_on_parent_death,
    track_descendants, watch_exit, without_address_randomization,
};
pub use self::user_durations::{parse_duration, parse_seconds};
pub use self::user_text::{
    check_path, decode_text, expand_home, is_quoted, names_folder, variable,
};

/// Maximum connections that a local socket has not accepted yet.
const BACKLOG: i32 = 1024;

/// The limit on open files that macOS grants if it refuses a higher one: `OPEN_MAX`.
const OPEN_FILES_FALLBACK: u64 = 10_240;

/// Identifies a process. A process with the same `boot` and `namespace` can watch it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessIdentity {
    /// The boot id of the kernel. Outside Linux, the name of the host.
    pub boot: String,
    /// The inode of the pid namespace. Outside Linux, the user.
    pub namespace: u64,
    /// The process id.
    pub pid: u32,
    /// The start time. It tells processes with the same id apart.
    pub started: u64,
}

/// Returns the name of this host.
#[must_use]
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Raises the limit on open files as far as allowed. Each connection needs a file descriptor, and
/// the default limit is lower than the number of connections that a server accepts.
///
/// # Errors
/// If the limit stays as it is.
pub fn raise_file_limit() -> io::Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    match set(maximum) {
        // The maximum of macOS is "unlimited", which some releases refuse as the current limit.
        Err(_) if current.is_some_and(|files| files < OPEN_FILES_FALLBACK) => {
            Ok(set(Some(OPEN_FILES_FALLBACK))?)
        }
        result => Ok(result?),
    }
}

/// Appends the descendants of the processes in `found`. `children` has the children by their parent.
fn add_descendants<P: Copy + Eq + Hash>(found: &mut Vec<P>, mut children: HashMap<P, Vec<P>>) {
    // Breadth first: append the children of each process that was found.
    let mut seen = 0;
    while let Some(pid) = found.get(seen) {
        found.extend(children.remove(pid).unwrap_or_default());
        seen += 1;
    }
}
