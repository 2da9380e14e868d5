//! Runs a command that must not outlive the program that started it, even if that is killed.
//!
//! A killed program can't end its command. So it starts the command through a supervisor, a second
//! process of the same program:
//!
//! ```text
//! concoord lock ──▶ concoord supervise ──▶ COMMAND ──▶ its descendants
//! ```
//!
//! - If the first process dies, the supervisor receives a signal, and ends the command. (Linux
//!   watches the thread that started the supervisor. This is the main thread, which ends with its
//!   process.)
//! - If the supervisor is killed, the first process ends the command.
//! - Both track their descendants, so that they also find those whose parents have ended.
//!   They adopt these processes, and reap them.
//!
//! Only if both are killed at the same time does the command continue.

mod reaper;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use concoord_os::{descendants, signal_on_parent_death};
use rustix::process::{Pid, Signal, getpid, getppid};
use tokio::time::{sleep, timeout};

use self::reaper::Reaper;
use crate::exit::{Exit, Failure};
use crate::options::parse::seconds;
use crate::output::note;
use crate::runtime::runtime;
use crate::signals::{Received, Signals, send};

/// Pause after a SIGKILL before the remaining processes are listed again.
const KILL_AGAIN: Duration = Duration::from_millis(20);

/// How long killed processes may take to end. They may be waiting for a disk.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Limit for the grace, because a timer can't run for ever.
const FOREVER: Duration = Duration::from_secs(1 << 30);

/// Run a command, and end it if the parent process ends
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Process id of the parent
    #[arg(long)]
    parent: i32,
    /// How long the command may take to end by itself
    #[arg(long, value_parser = seconds, value_name = "DURATION")]
    grace: Duration,
    /// The command
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// The supervisor.
pub(crate) fn run(options: &Options) -> Result<u8, Failure> {
    runtime()?.block_on(async {
        let mut signals = Signals::new()?;
        signal_on_parent_death(Signal::TERM).map_err(Failure::failed)?;
        // The parent may have died before the request above.
        if is_orphan(options) {
            return Ok(Exit::Lost as u8);
        }
        let (program, arguments) = options.command.split_first().expect("a command is required");
        let mut command = Reaper::spawn(Command::new(program).args(arguments))
            .map_err(|error| not_run(program, &error))?;
        loop {
            tokio::select! {
                status = command.wait() => {
                    if status.signal().is_some() {
                        // If a signal ends a shell, its child processes continue.
                        end(&mut command, &[], options.grace).await;
                    }
                    return Ok(code(status));
                }
                received = signals.next() => {
                    // The signal may be that of the parent's death, or one to pass on.
                    if is_orphan(options) {
                        note("concoord: the process that held the lock died; ending the command");
                        end(&mut command, &[], options.grace).await;
                        return Ok(Exit::Lost as u8);
                    }
                    if !received.is_job_control() {
                        received.pass_on(command.pid());
                    }
                }
            }
        }
    })
}

/// Returns whether the parent has died. Then another process has adopted this one.
fn is_orphan(options: &Options) -> bool {
    getppid().map(Pid::as_raw_pid) != Some(options.parent)
}

/// A command under a supervisor.
pub(crate) struct Supervised(Reaper);

impl Supervised {
    /// Starts it. `program` is how this program is started.
    pub(crate) fn start<'a>(
        program: &[OsString],
        command: &[OsString],
        environment: impl IntoIterator<Item = (&'a str, &'a OsStr)>,
        grace: Duration,
    ) -> Result<Self, Failure> {
        let (own, arguments) = program.split_first().expect("this program has a name");
        let mut supervisor = Command::new(own);
        supervisor
            .args(arguments)
            .args(["supervise", "--parent", &getpid().as_raw_pid().to_string()])
            .args(["--grace", &grace.as_secs_f64().to_string(), "--"])
            .args(command)
            .envs(environment);
        Reaper::spawn(&mut supervisor).map(Self).map_err(|error| not_run(own, &error))
    }

    /// Waits until the command ends, and returns its exit code.
    pub(crate) async fn ended(&mut self) -> u8 {
        let status = self.0.wait().await;
        if status.signal().is_some() {
            // The supervisor was killed, so that it could not end the command.
            end(&mut self.0, &[], Duration::ZERO).await;
        }
        code(status)
    }

    pub(crate) fn pass_on(&self, received: Received) {
        let supervisor = self.0.pid();
        if received.is_job_control() {
            // Bypass the supervisor. If SIGCONT reached it before it had handled SIGTSTP, it could
            // pass them on in the wrong order, and the command would stay stopped.
            received.pass_on(descendants().into_iter().filter(|pid| Some(*pid) != supervisor));
        } else {
            received.pass_on(supervisor);
        }
    }

    /// Ends the command and its descendants, first by SIGTERM, and after the grace by SIGKILL.
    pub(crate) async fn end(&mut self, grace: Duration) {
        // The supervisor ends by itself after the command.
        let supervisor = self.0.pid();
        end(&mut self.0, supervisor.as_slice(), grace).await;
    }
}

/// Ends all descendants of this process. Those in `spared` get no SIGTERM.
async fn end(child: &mut Reaper, spared: &[Pid], grace: Duration) {
    for pid in descendants().into_iter().filter(|pid| !spared.contains(pid)) {
        send(pid, Signal::TERM);
        // A stopped process handles SIGTERM only after SIGCONT.
        send(pid, Signal::CONT);
    }
    if timeout(grace.min(FOREVER), all_ended(child)).await.is_ok() {
        return;
    }
    let kill = async {
        // Repeat, because a process may have started another one just before it was killed.
        while timeout(KILL_AGAIN, all_ended(child)).await.is_err() {
            descendants().into_iter().for_each(|pid| send(pid, Signal::KILL));
        }
    };
    if timeout(KILL_TIMEOUT, kill).await.is_err() {
        let left = descendants();
        note(format!("concoord: these processes were killed, but have not ended: {left:?}"));
    }
}

/// Waits until all descendants of this process have ended.
async fn all_ended(child: &mut Reaper) {
    child.wait().await;
    while !descendants().is_empty() {
        sleep(KILL_AGAIN).await;
        child.reap();
    }
}

fn not_run(program: &OsStr, error: &std::io::Error) -> Failure {
    let is_missing = error.kind() == std::io::ErrorKind::NotFound;
    let exit = if is_missing { Exit::NoCommand } else { Exit::NotRun };
    if is_missing && let Some(interpreter) = interpreter_of(program) {
        let flaw = if interpreter.ends_with('\r') {
            "its #! line ends with a carriage return: save it with Unix line ends".into()
        } else {
            format!("the interpreter of its #! line does not exist: {interpreter:?}")
        };
        return Failure::new(exit, format!("{}: {flaw}", program.to_string_lossy()));
    }
    let is_script = error.raw_os_error() == Some(rustix::io::Errno::NOEXEC.raw_os_error());
    let hint = if is_script { "; a script must begin with a line like #!/bin/sh" } else { "" };
    Failure::new(exit, format!("{}: {error}{hint}", program.to_string_lossy()))
}

/// Returns the first word after the `#!` of the script with this path.
fn interpreter_of(program: &OsStr) -> Option<String> {
    let path = Some(program).filter(|it| it.as_encoded_bytes().contains(&b'/'))?;
    let mut start = Vec::new();
    File::open(path).ok()?.take(256).read_to_end(&mut start).ok()?;
    let line = String::from_utf8_lossy(start.strip_prefix(b"#!")?);
    line.trim_start().split([' ', '\t', '\n']).next().map(str::to_owned)
}

/// Returns the exit code as a shell would: 128 plus the signal if a signal ended the process.
fn code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(Exit::Failed as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_that_exists_is_not_called_missing() {
        let script = tempfile::NamedTempFile::new().unwrap();
        for (text, cause) in [
            ("#!/bin/sh\r\necho\r\n", "carriage return"),
            ("#! /no/python -u\n", "does not exist: \"/no/python\""),
        ] {
            std::fs::write(&script, text).unwrap();
            let failure = not_run(script.path().as_os_str(), &std::io::ErrorKind::NotFound.into());
            assert!(failure.message.contains(cause), "{}", failure.message);
        }
    }
}
