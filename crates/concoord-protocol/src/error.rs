//! Errors that are sent in messages.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// An error that the worker, the disk or a peer has reported. The core passes the text on, and
/// bases no decision on it.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("{0}")]
pub struct ExternalError(String);

impl<T: Into<String>> From<T> for ExternalError {
    fn from(text: T) -> Self {
        Self(text.into())
    }
}
