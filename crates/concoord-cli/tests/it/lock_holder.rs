//! Runs `concoord` commands that hold locks, for other tests.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdin, Output, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError, channel};
use std::thread;
use std::time::Duration;

use concoord::ObjectName;
use concoord_test::{SOON, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

use crate::processes::{Host, Replica, bootstrap, concoord};

pub(crate) const LOCK: &str = "concoord.object.lock.Lock";

/// Prints the token and runs until its input ends.
pub(crate) const UNTIL_INPUT_ENDS: &str = "echo $CONCOORD_TOKEN; read line; exit 0";

/// Prints the token and waits for a signal.
pub(crate) const UNTIL_SIGNAL: &str = "echo $CONCOORD_TOKEN; exec sleep 600";

/// A `concoord` command that runs a script while it holds a lock or permit.
pub(crate) struct Holder {
    pub(crate) child: Child,
    lines: Receiver<String>,
    input: Option<ChildStdin>,
}

impl Holder {
    pub(crate) fn start(replicas: &str, what: &[&str], script: &str) -> Self {
        let arguments = [what, &["-b", replicas, "--", "sh", "-c", script]].concat();
        let mut child = concoord(&arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let (line_tx, output_lines) = channel();
        let output = BufReader::new(child.stdout.take().unwrap());
        thread::spawn(move || {
            let mut lines = output.lines().map_while(Result::ok);
            lines.try_for_each(|line| line_tx.send(line)).unwrap_or(());
        });
        let input = child.stdin.take();
        Self { child, lines: output_lines, input }
    }

    /// Waits for a line of the script's output.
    pub(crate) fn next_line(&self) -> String {
        self.lines.recv_timeout(SOON).expect("the command runs in time")
    }

    /// Waits for the token that the script prints.
    pub(crate) fn token(&self) -> u64 {
        self.next_line().parse().expect("a token is a number")
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.lines.try_recv().is_err()
    }

    /// Returns whether the script prints nothing for that time.
    pub(crate) fn is_silent_for(&self, time: Duration) -> bool {
        self.lines.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits until the command ends. Returns its exit code.
    pub(crate) fn wait_for_exit(&mut self) -> i32 {
        until("it ends", || self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap().code().expect("it exits by itself")
    }

    /// Waits until all processes that have its output open have ended.
    pub(crate) fn wait_for_children(&self) {
        let is_closed = || self.lines.try_recv() == Err(TryRecvError::Disconnected);
        until("all child processes end", is_closed);
    }

    /// Ends the script's input and waits until the command ends.
    pub(crate) fn end_input(&mut self) -> i32 {
        self.input = None;
        self.wait_for_exit()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // The command may have ended already. A script that is still running ends with its input.
        self.child.kill().unwrap_or_default();
        self.child.wait().map(drop).unwrap_or_default();
    }
}

pub(crate) fn run(replicas: &str, arguments: &[&str]) -> Output {
    let (command, rest) = arguments.split_first().unwrap();
    concoord(&[&[*command, "-b", replicas][..], rest].concat()).output().unwrap()
}

/// Runs a command under a lock. Returns the exit code.
pub(crate) fn code(replicas: &str, options: &[&str], command: &[&str]) -> Option<i32> {
    run(replicas, &[&["lock", "codes"], options, &["--"], command].concat()).status.code()
}

pub(crate) fn read(replicas: &str, arguments: &[&str]) -> String {
    let output = run(replicas, arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

pub(crate) fn read_json(replicas: &str, arguments: &[&str]) -> Json {
    serde_json::from_str(&read(replicas, arguments)).unwrap()
}

/// Waits until that many calls are parked at an object.
pub(crate) fn wait_until_parked(replicas: &str, class: &str, name: &str, count: u64) {
    until("the calls are parked", || {
        let shown = read_json(replicas, &["objects", "show", class, name, "--json"]);
        shown["parked"] == json!(count)
    });
}

pub(crate) fn start_one(host: &Host) -> (Replica, String) {
    let replica = host.start(&[]);
    let replicas = bootstrap(&[&replica]);
    (replica, replicas)
}

pub(crate) fn lock(name: &str) -> ObjectName {
    ObjectName { class: LOCK.into(), name: name.into() }
}
