//! What both implementations guarantee about other processes.
#![cfg(test)]

use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};
use std::{env, io};

use concoord_os::{descendants, own_identity, track_descendants, watch_exit};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

/// Far longer than the kernel needs.
const TIMEOUT_MS: i64 = 5000;

/// Starts a command, and returns the number in the first line of its standard error.
fn start(command: &mut Command) -> (Child, u64) {
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let line = BufReader::new(child.stderr.as_mut().unwrap()).lines().next().unwrap().unwrap();
    (child, line.parse().unwrap())
}

fn is_readable_within(descriptor: &OwnedFd, ms: i64) -> bool {
    let timeout = Timespec { tv_sec: ms / 1000, tv_nsec: (ms % 1000 * 1_000_000) as _ };
    poll(&mut [PollFd::new(descriptor, PollFlags::IN)], Some(&timeout)).unwrap() > 0
}

#[test]
fn killed_process_counts_as_dead_but_stopped_one_does_not() {
    // The watched process runs this test, too. It ends with its input.
    if env::var_os("WATCHED").is_some() {
        writeln!(io::stderr(), "{}", own_identity().unwrap().started).unwrap();
        io::stdin().lines().next();
        return;
    }
    let mut command = Command::new(env::current_exe().unwrap());
    let (mut child, started) = start(command.arg("killed_process_counts").env("WATCHED", "1"));
    let exit = watch_exit(child.id(), started).unwrap().expect("it runs");
    let pid = Pid::from_child(&child);
    kill_process(pid, Signal::STOP).unwrap();
    waitpid(Some(pid), WaitOptions::UNTRACED).unwrap();
    let is_dead_while_stopped = is_readable_within(&exit, 200);
    child.kill().unwrap();
    assert!(!is_dead_while_stopped);
    assert!(is_readable_within(&exit, TIMEOUT_MS));
    child.wait().unwrap();
}

#[test]
fn orphan_without_environment_stays_a_descendant() {
    let mut command = Command::new("sh");
    command.args(["-c", "env -i sh -c 'echo $$ >&2; exec sleep 60' & read line"]);
    track_descendants(&mut command).unwrap();
    let (mut parent, orphan) = start(&mut command);
    let orphan = Pid::from_raw(orphan.try_into().unwrap()).unwrap();
    assert!(descendants().contains(&orphan));
    // This closes its input.
    parent.wait().unwrap();
    let found = descendants();
    kill_process(orphan, Signal::KILL).unwrap();
    assert!(found.contains(&orphan));
}
