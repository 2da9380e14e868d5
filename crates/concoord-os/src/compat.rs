//! Reads `CONCOORD_COMPAT`. `docs/compatibility.md` lists its effects.

use crate::user_text::variable;

/// The behaviour of a client, a gateway or a command where releases contradict each other.
///
/// It changes only which calls they make. Replicas and their workers must not depend on it, since
/// all of them must compute the same results.
///
/// A release includes the later ones: `compat <= Compat::V2_2` asks for the behaviour of 2.2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Compat {
    /// Behave as release 2.0.
    V2_0,
    /// Behave as release 2.1.
    V2_1,
    /// Behave as release 2.2.
    V2_2,
    /// Behave as this release.
    #[default]
    Latest,
}

impl Compat {
    /// The name of the environment variable.
    pub const VARIABLE: &'static str = "CONCOORD_COMPAT";

    /// Reads the environment variable.
    ///
    /// # Errors
    /// If it names no release. The message says what to write.
    pub fn from_env() -> Result<Self, String> {
        match variable(Self::VARIABLE).as_deref() {
            Some("2.0") => Ok(Self::V2_0),
            Some("2.1") => Ok(Self::V2_1),
            Some("2.2") => Ok(Self::V2_2),
            None => Ok(Self::Latest),
            Some(other) => Err(format!(
                "{}={other:?} is not valid: write 2.0, 2.1 or 2.2 for the behaviour of that release, \
                 or unset it",
                Self::VARIABLE
            )),
        }
    }
}
