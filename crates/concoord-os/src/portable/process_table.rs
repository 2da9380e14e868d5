//! Finds the descendants of this process in the process table.
//!
//! If the parent of a process ends, the system adopts the process, and the table no longer shows
//! its origin. Two methods find such an orphan:
//!
//! - A thread reads the table regularly, and remembers each descendant.
//! - The command gets an environment variable, which its descendants inherit.
//!
//! A process escapes only if it defeats both: its parent ends before the table is read again, and
//! its environment is cleared or can't be read.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::io;
use std::process::Command;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use rustix::process::{Pid, Resource, getrlimit};
use sysinfo::{ProcessRefreshKind, ProcessStatus, ProcessesToUpdate, System, UpdateKind};

use crate::add_descendants;

// Without the table, the command of `concoord lock` would outlive its lock.
#[cfg(not(any(
    target_os = "android",
    target_os = "freebsd",
    target_os = "ios",
    target_os = "linux",
    target_os = "macos",
    target_os = "netbsd"
)))]
compile_error!("the crate sysinfo can't read the process table of this system");

/// The first pause between two reads of the table. It doubles up to the maximum.
const INTERVAL_MIN: Duration = Duration::from_millis(5);
const INTERVAL_MAX: Duration = Duration::from_millis(250);

/// The name of the environment variable. It is unique, so that commands may be nested.
static MARK: LazyLock<String> = LazyLock::new(|| {
    let time = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    format!("CONCOORD_ANCESTOR_{}_{time}", std::process::id())
});

/// The descendants at the last read, with their start times: an id may be used again.
static KNOWN: LazyLock<Mutex<HashSet<(sysinfo::Pid, u64)>>> = LazyLock::new(Mutex::default);

/// Prepares the start of a command, so that [`descendants`] also finds the command's processes
/// whose parents have ended.
///
/// # Errors
/// If no thread can be started. Then only the environment identifies such processes.
pub fn track_descendants(command: &mut Command) -> io::Result<()> {
    command.env(&*MARK, "1");
    let track = || {
        let mut interval = INTERVAL_MIN;
        loop {
            thread::sleep(interval);
            interval = INTERVAL_MAX.min(interval * 2);
            // Reading the environments of all processes is slow, and can wait until it is needed.
            find(UpdateKind::Never);
        }
    };
    thread::Builder::new().name("descendants".into()).spawn(track).map(drop)
}

/// Returns all descendants of this process that have not ended.
#[must_use]
pub fn descendants() -> Vec<Pid> {
    find(UpdateKind::Always)
}

fn find(environments: UpdateKind) -> Vec<Pid> {
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    // An earlier table could keep the parent of a process whose id was used again.
    let mut table = empty_table();
    let details = ProcessRefreshKind::nothing().without_tasks().with_environ(environments);
    table.refresh_processes_specifics(ProcessesToUpdate::All, true, details);

    // Begin with the children of this process, and those that are known or marked.
    let (own, mark) = (own_pid(), OsString::from(format!("{}=1", *MARK)));
    let (mut found, mut children) = (Vec::new(), HashMap::<_, Vec<_>>::new());
    for (&pid, process) in table.processes() {
        if matches!(process.status(), ProcessStatus::Zombie) {
            continue;
        }
        if process.parent() == Some(own)
            || known.contains(&(pid, process.start_time()))
            || process.environ().contains(&mark)
        {
            found.push(pid);
        } else if let Some(parent) = process.parent() {
            children.entry(parent).or_default().push(pid);
        }
    }
    add_descendants(&mut found, children);
    *known =
        found.iter().filter_map(|&pid| Some((pid, table.process(pid)?.start_time()))).collect();
    found.into_iter().filter_map(|pid| Pid::from_raw(pid.as_u32().cast_signed())).collect()
}

/// Returns the resident memory of this process.
#[must_use]
pub fn resident_bytes() -> Option<usize> {
    let mut table = empty_table();
    let details = ProcessRefreshKind::nothing().without_tasks().with_memory();
    table.refresh_processes_specifics(ProcessesToUpdate::Some(&[own_pid()]), false, details);
    table.process(own_pid())?.memory().try_into().ok()
}

/// Returns the memory of the host, or the limit of this process if that is lower.
#[must_use]
pub fn memory_limit() -> u64 {
    let mut host = empty_table();
    host.refresh_memory();
    getrlimit(Resource::Data).current.into_iter().fold(host.total_memory(), u64::min)
}

fn empty_table() -> System {
    System::new().expect("this module compiles only on systems that sysinfo supports")
}

fn own_pid() -> sysinfo::Pid {
    sysinfo::Pid::from_u32(std::process::id())
}
