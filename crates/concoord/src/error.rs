use std::time::Duration;
use std::{fmt, io};

use concoord_protocol::call::{ObjectName, Refusal};
use concoord_protocol::value::{Exception, ValueError};

/// The reason why a call has no result.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The bootstrap can't be parsed.
    #[error("{0}: give replicas as \"host:port, host:port\", or their cluster's domain name")]
    Bootstrap(String),
    /// No replica could be reached in time. The call has not run.
    #[error("no replica could be reached within {timeout:?}: {attempts}")]
    Unreachable {
        /// The addresses that were tried.
        attempts: Attempts,
        /// The timeout.
        timeout: Duration,
    },
    /// No reply arrived in time. The call may have run.
    #[error("{}", timed_out(*.timeout, .reason.as_deref()))]
    TimedOut {
        /// The timeout.
        timeout: Duration,
        /// What the cluster was waiting for, or why it could not be reached.
        reason: Option<String>,
    },
    /// The cluster had no time for the call within its timeout, or a restore has held the call. The call has
    /// not run, and never will.
    #[error(
        "the cluster is overloaded, awaits an upgrade, or is being restored: \
         the call could not run within {timeout:?}, and never will"
    )]
    Overloaded {
        /// The timeout.
        timeout: Duration,
    },
    /// The session ended before the reply arrived: it expired, its cluster no longer exists, or the
    /// client was closed. The call may have run.
    #[error(
        "the session ended before the reply came, so whether the call has run is not known; further calls open a new session"
    )]
    SessionExpired,
    /// The caller no longer holds what it acquired. Another client may hold it by now.
    #[error("{object} is lost{}: {why}; others may hold it by now", under(.token))]
    Lost {
        /// The object that was acquired.
        object: ObjectName,
        /// The fencing token, if it is known.
        token: Option<u64>,
        /// Why it was lost.
        why: Loss,
    },
    /// The replica does not accept this client, for example because it hosts another class.
    #[error("{0}")]
    Refused(String),
    /// The folder of `concoord.open` was moved, deleted or replaced. The text says what has happened.
    #[error("{0}")]
    FolderGone(String),
    /// The client has no valid key or token for this cluster. The call has not run.
    #[error("{0}")]
    Denied(String),
    /// The method raised an exception.
    #[error("{}", describe(.0))]
    Raised(Exception),
    /// The cluster refused to run the call.
    #[error(transparent)]
    Refusal(Refusal),
    /// The arguments can't be encoded. Nothing was sent.
    #[error("the arguments can't be encoded: {0}")]
    Encode(ValueError),
    /// The call has run, but this version can't decode its result.
    #[error("the call has run but its result can't be read: {0}")]
    Decode(ValueError),
    /// The arguments are too large. Nothing was sent.
    #[error("the arguments take {bytes} bytes, {max} is the most")]
    TooLarge {
        /// The size of the arguments.
        bytes: usize,
        /// The maximum size.
        max: usize,
    },
    /// The caller was interrupted. The call may have run.
    #[error("interrupted, so whether the call has run is not known")]
    Interrupted,
    /// The client was closed before the call was made.
    #[error("the client is closed")]
    Closed,
}

impl Error {
    /// Returns whether the call may have run. If so, check its effect before you repeat it.
    #[must_use]
    pub const fn outcome_unknown(&self) -> bool {
        matches!(self, Self::TimedOut { .. } | Self::SessionExpired | Self::Interrupted)
    }

    /// Returns whether this is [`Error::Overloaded`]. The call has not run, and never will.
    #[must_use]
    pub const fn is_overloaded(&self) -> bool {
        matches!(self, Self::Overloaded { .. })
    }

    pub(crate) const fn overloaded(timeout: Duration) -> Self {
        Self::Overloaded { timeout }
    }
}

/// The addresses that failed, and why.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attempts(pub Vec<(String, String)>);

impl Attempts {
    /// Adds the failure of an address. It replaces an earlier failure of the same address.
    pub(crate) fn note(&mut self, address: String, why: String) {
        match self.0.iter_mut().find(|(known, _)| *known == address) {
            Some((_, known)) => *known = why,
            None => self.0.push((address, why)),
        }
    }

    pub(crate) fn has(&self, address: &str) -> bool {
        self.0.iter().any(|(known, _)| known == address)
    }

    /// Removes the failure of an address.
    pub(crate) fn forget(&mut self, address: &str) {
        self.0.retain(|(known, _)| known != address);
    }
}

impl fmt::Display for Attempts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("there was no time to try one");
        }
        for (nth, (address, why)) in self.0.iter().enumerate() {
            let separator = if nth == 0 { "" } else { "; " };
            write!(f, "{separator}{address}: {why}")?;
        }
        Ok(())
    }
}

/// Describes why a connection could not be made.
pub(crate) fn why_unconnected(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::ConnectionRefused {
        "connection refused".into()
    } else if error.kind() == io::ErrorKind::TimedOut {
        "no answer".into()
    } else {
        error.to_string()
    }
}

fn under(token: &Option<u64>) -> String {
    token.map(|token| format!(" (fencing token {token})")).unwrap_or_default()
}

fn timed_out(timeout: Duration, reason: Option<&str>) -> String {
    let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
    format!("no reply within {timeout:?}, so whether the call has run is not known{reason}")
}

/// Formats an exception as the last line of a Python traceback.
fn describe(exception: &Exception) -> String {
    use concoord_protocol::value::Value;
    let name = match exception.module.as_str() {
        "builtins" => exception.name.clone(),
        module => format!("{module}.{}", exception.name),
    };
    match exception.args.as_slice() {
        [] => name,
        [Value::Str(message)] => format!("{name}: {message}"),
        args => format!("{name}: {args:?}"),
    }
}

/// Why a caller no longer holds what it acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    /// The session ended: the cluster expired it, or the client closed it.
    #[error("its session ended")]
    SessionEnded,
    /// Another client released it, or reinitialized the object.
    #[error("another client released it, or the object was reset")]
    Released,
    /// The caller gave up a call that needed it, such as a condition's `wait`.
    #[error("the call that was to acquire it again was given up")]
    GivenUp,
    /// The release of the caller was not answered in time. The cluster still applies it.
    #[error("its release was not answered in time")]
    ReleaseUnanswered,
    /// A parent process holds it.
    #[error("the parent process acquired it")]
    Forked,
}
