//! Makes one line of an error, for operators.

use std::error::Error;
use std::iter::successors;

/// The beginning of a text from AWS, as one line: a proxy may answer with a whole page.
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
