//! The exit codes of the program.

use std::fmt;

/// The exit codes. Each one stands for a case that scripts may handle differently. They are
/// documented in [`EXIT_CODES`] and must not change. 0 means success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    /// None of the other cases; the message says why.
    Failed = 1,
    /// The arguments are invalid. clap uses this code, too.
    Usage = 2,
    /// The program can't listen on the address.
    Bind = 3,
    /// The class can't be found, or its object can't be created.
    Object = 4,
    /// No replica answers.
    Unreachable = 5,
    /// There was no reply in time. The call or change may have taken effect or not.
    Unknown = 6,
    /// The method raised an exception.
    Raised = 7,
    /// The call or change was refused and has no effect.
    Refused = 8,
    /// The replicas answer, but can't serve calls now, for example without a quorum.
    NotReady = 9,
    /// The data folder can't be used.
    Storage = 10,
    /// The lock, permit or leadership was not acquired in time.
    NotAcquired = 11,
    /// It was lost while the command ran.
    Lost = 12,
    /// Replicas have diverged.
    Diverged = 13,
    /// The class has code that can't be replicated.
    Findings = 14,
    /// The object or the job does not exist.
    Missing = 15,
    /// The command can't be run. Shells use this code and the next one, too.
    NotRun = 126,
    /// There is no such command.
    NoCommand = 127,
}

/// The exit codes as `--help` shows them.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  done
  1  failed; the message says why
  2  bad arguments
  3  can't listen on the address
  4  the class can't be found, or its object can't be created
  5  no replica answers
  6  no reply in time: the call or change may have taken effect or not
  7  the method raised an exception
  8  the call or change was refused and has no effect, or the cluster lacks the class
  9  the replicas answer but can't serve calls now
 10  the data folder can't be used
 11  lock, semaphore, elect: not acquired within the timeout
 12  lock, semaphore, elect: lost while the command ran
 13  status: replicas have diverged
 14  check: the class has problems
 15  objects exists, edit and restore, jobs: there is no such object, queue or job
126  lock, semaphore, elect: the command can't be run
127  lock, semaphore, elect: there is no such command
130  ended at once, by a second Ctrl-C";

/// An error of a command: the exit code for scripts, and the message for people.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) message: String,
}

impl Failure {
    /// A subcommand or an option needs a Cargo feature that this build lacks.
    pub(crate) fn lacks_feature(what: &str, feature: &str) -> Self {
        Self::usage(format!(
            "`{what}` is not part of this build: build with `--features {feature}`"
        ))
    }

    pub(crate) fn new(exit: Exit, message: impl fmt::Display) -> Self {
        Self { exit, message: message.to_string() }
    }

    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self::new(Exit::Usage, message)
    }

    pub(crate) fn failed(message: impl fmt::Display) -> Self {
        Self::new(Exit::Failed, message)
    }
}

pub(crate) fn unexpected_answer() -> Failure {
    Failure::failed("the replica sent an unexpected answer: it has another version")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_every_code() {
        let codes = [
            Exit::Failed,
            Exit::Usage,
            Exit::Bind,
            Exit::Object,
            Exit::Unreachable,
            Exit::Unknown,
            Exit::Raised,
            Exit::Refused,
            Exit::NotReady,
            Exit::Storage,
            Exit::NotAcquired,
            Exit::Lost,
            Exit::Diverged,
            Exit::Findings,
            Exit::Missing,
            Exit::NotRun,
            Exit::NoCommand,
        ];
        for code in codes {
            assert!(EXIT_CODES.contains(&format!("\n{:>3}  ", code as u8)), "{code:?}");
        }
    }
}
