//! Converts errors of the client library to exit codes and messages.

use concoord::{Error, Exception, Value};
use concoord_json::{exception_line, shortened};
use concoord_protocol::json_mark::field_errors;
use concoord_protocol::quota::is_quota_error;
use concoord_server::observe::escape;

use crate::exit::{Exit, Failure};
use crate::options::cluster::UNREACHABLE_ADVICE;

const PARTLY_RUN: &str = " (the call may have left changes)";

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match &error {
            Error::Bootstrap(_) | Error::Encode(_) | Error::TooLarge { .. } => Exit::Usage,
            Error::Unreachable { .. } => Exit::Unreachable,
            Error::Lost { .. } => Exit::Lost,
            Error::Overloaded { .. } => Exit::NotReady,
            Error::TimedOut { .. } | Error::SessionExpired | Error::Interrupted => Exit::Unknown,
            Error::Raised(exception) if is_quota_error(exception) => Exit::Refused,
            Error::Raised(exception) if field_errors(exception).is_some() => Exit::Usage,
            Error::Raised(_) => Exit::Raised,
            Error::Refused(_) | Error::FolderGone(_) | Error::Denied(_) | Error::Refusal(_) => {
                Exit::Refused
            }
            Error::Decode(_) | Error::Closed => Exit::Failed,
            _ => Exit::Failed,
        };
        let message = if let Error::Raised(exception) = &error {
            let effect = if exception.is_partly_run() { PARTLY_RUN } else { "" };
            exception_line(exception) + effect + &notes(exception)
        } else if exit == Exit::Unreachable {
            format!("{error}; {UNREACHABLE_ADVICE}")
        } else {
            shortened(error.to_string())
        };
        // Any error may quote names and values of clients.
        Self::new(exit, escape::line(&message))
    }
}

/// Returns the notes that Python prints below an exception, each after a full stop.
fn notes(exception: &Exception) -> String {
    let mut attributes = exception.details.iter().flat_map(|details| &details.attributes);
    let Some((_, Value::List(notes))) = attributes.find(|(name, _)| name == "__notes__") else {
        return String::new();
    };
    let texts = notes.iter().filter_map(|note| {
        let Value::Str(text) = note else { return None };
        Some(format!(". {text}"))
    });
    shortened(texts.collect())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn errors_have_different_exit_codes() {
        let raised = Failure::from(Error::Raised(Exception::builtin("KeyError", "k")));
        assert_eq!((raised.exit, &*raised.message), (Exit::Raised, "KeyError: k"));
        let timeout = Duration::from_secs(1);
        let unknown = Failure::from(Error::TimedOut { timeout, reason: None });
        assert_eq!(unknown.exit, Exit::Unknown);
        let nobody = Failure::from(Error::Unreachable { attempts: Default::default(), timeout });
        assert_eq!(nobody.exit, Exit::Unreachable);
        let crashed = Failure::from(Error::Refusal(concoord::Refusal::ObjectCrashed));
        assert_eq!(crashed.exit, Exit::Refused);
    }
}
