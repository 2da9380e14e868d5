//! Sends the requests of an operator that change the members or the keys.

use std::io;
use std::time::{Duration, Instant};

use concoord_protocol::message::{AdminResponse, Answer, Request};

use crate::exit::{Exit, Failure};
use crate::replica_connection::ReplicaConnection;

/// Sends a request to the first replica in `boot` that answers, and waits until it is done. Calls
/// `progress` with what the replica waits for. Returns a sentence that says what was done.
///
/// If the connection breaks, the request is not repeated at another replica: the user must decide
/// about this.
#[expect(clippy::wildcard_enum_match_arm, reason = "other answers are ignored")]
pub(crate) fn send(
    boot: &str,
    request: &Request,
    timeout: Duration,
    mut progress: impl FnMut(&str),
) -> Result<String, Failure> {
    let end = Instant::now() + timeout;
    let mut connection = ReplicaConnection::open(boot, timeout)?;
    connection.send(request).map_err(|error| unknown(&error, ""))?;
    let mut last = String::new();
    loop {
        match connection
            .receive(end.saturating_duration_since(Instant::now()))
            .map_err(|error| unknown(&error, &last))?
        {
            Answer::Admin(AdminResponse::Done(text)) => return Ok(text),
            Answer::Admin(AdminResponse::Waiting(text)) => {
                progress(&text);
                last = text;
            }
            Answer::Admin(AdminResponse::Refused(text)) => {
                return Err(Failure::new(Exit::Refused, text));
            }
            Answer::Admin(AdminResponse::NotNow(text)) => {
                return Err(Failure::new(Exit::NotReady, text));
            }
            // The replica sends other answers to every client.
            _ => {}
        }
    }
}

fn unknown(error: &io::Error, last: &str) -> Failure {
    let last = if last.is_empty() { String::new() } else { format!("; last status: {last}") };
    let text = format!(
        "{error}{last}. The change may have been made or not. `concoord members` shows it, and it \
         is safe to repeat the command"
    );
    Failure::new(Exit::Unknown, text)
}
