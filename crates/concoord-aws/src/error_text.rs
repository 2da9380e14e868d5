//! Formats errors from AWS as single lines, for logs and messages to operators.

use std::error::Error;
use std::iter::successors;

/// Returns the first 300 characters of a response from AWS, without line breaks or other control
/// characters. The limit is needed because an HTTP proxy may answer with a whole web page.
#[must_use]
pub fn excerpt(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(300).collect()
}

/// Formats an error with all its causes.
#[must_use]
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    successors(Some(error), |&error| error.source())
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(": ")
}
