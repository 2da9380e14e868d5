//! The phases in which [`Operation::Restore`](crate::operation::Operation::Restore) brings back a large
//! object, or several at once. A keyword argument selects them. They need cluster version 4.

use crate::value::{Arguments, Value};

/// What one call of a restore does. `restore` is a number that the operator has chosen for all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Replaces the object by the record and the items of this call.
    Whole,
    /// Keeps the next piece of the record, and further items.
    Stage {
        /// The number of the restore.
        restore: u64,
        /// How many parts of this object came before.
        part: u64,
    },
    /// Takes the object out of its indexes. A later call of the same transaction must finish it.
    Unlist,
    /// Replaces the object by what was staged.
    Finish {
        /// The number of the restore.
        restore: u64,
    },
}

impl Phase {
    /// Returns the keyword arguments that select it.
    #[must_use]
    pub fn to_keywords(self) -> Vec<(String, Value)> {
        match self {
            Self::Whole => Vec::new(),
            Self::Stage { restore, part } => {
                vec![("stage".into(), restore.into()), ("part".into(), part.into())]
            }
            Self::Unlist => vec![("unlist".into(), 1_u64.into())],
            Self::Finish { restore } => vec![("finish".into(), restore.into())],
        }
    }

    /// Returns the one that the arguments of a call select.
    #[must_use]
    pub fn of(arguments: &Arguments) -> Self {
        let number =
            |wanted: &str| arguments.keyword.iter().find(|(name, _)| name == wanted)?.1.to::<u64>();
        if let Some(restore) = number("stage") {
            Self::Stage { restore, part: number("part").unwrap_or(0) }
        } else if let Some(restore) = number("finish") {
            Self::Finish { restore }
        } else if number("unlist").is_some() {
            Self::Unlist
        } else {
            Self::Whole
        }
    }
}
