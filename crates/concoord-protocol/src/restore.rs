//! The phases in which [`Operation::Restore`](crate::operation::Operation::Restore) restores
//! objects from a backup.
//!
//! A small object needs one call. A large object is uploaded in several calls ("staged"), and a
//! last call then replaces the object. Several staged objects can be replaced together in a
//! transaction. A keyword argument selects the phase of each call. All phases except
//! [`Phase::Whole`] need cluster version 4.

use crate::value::{Arguments, Value};

/// What one call does during the restore of an object from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Restores the object in a single call, which contains its record and all its items.
    Whole,
    /// Uploads one part of a large object: the next piece of its record, and further items. The
    /// worker keeps the part, and does not change the object yet.
    Stage {
        /// The id of this restore. The client chooses it, and sends it with each part.
        restore: u64,
        /// The number of this part within the object, counted from 0.
        part: u64,
    },
    /// Removes the object from its indexes, so that other restored objects can take its unique
    /// keys. A later call of the same transaction must restore the object with [`Phase::Finish`].
    Unlist,
    /// Replaces the object by the parts that were uploaded with [`Phase::Stage`].
    Finish {
        /// The id of the restore whose uploaded parts are used.
        restore: u64,
    },
}

impl Phase {
    /// Returns the keyword arguments that select this phase in a call.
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

    /// Returns the phase that the keyword arguments of a call select.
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
