//! What replicas have found to differ between their copies of hosted objects.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::address::Address;

/// A difference, and all later ones of the same kind, class and cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The replica that has found it.
    pub replica: Address,
    /// How it has shown.
    pub kind: DifferenceKind,
    /// The class; empty if it is unknown.
    pub class: String,
    /// The name of the object, unless that is unknown or may have been erased.
    pub name: Option<String>,
    /// The attributes that differ.
    pub attributes: Vec<String>,
    /// The method of the call. For contents, those that clients have called last at the object.
    pub methods: Vec<String>,
    /// The entry of the call, or of the comparison.
    pub index: u64,
    /// When it was last found, in milliseconds since 1970.
    pub found_ms: u64,
    /// How often it was found.
    pub count: u64,
}

/// How a difference has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DifferenceKind {
    /// The stored contents of an object are not those of the leader.
    Contents,
    /// A call had another result than at the leader.
    Answer,
    /// A new worker has repeated a call, with another result than the first time.
    RepeatedAnswer,
    /// A call has run that all other replicas skip.
    RanSkippedCall,
    /// A call is skipped although a silent member may have answered it.
    SkipDuringSilence,
}

impl DifferenceKind {
    /// Returns its name in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Contents => "contents",
            Self::Answer => "answer",
            Self::RepeatedAnswer => "repeated_answer",
            Self::RanSkippedCall => "ran_skipped_call",
            Self::SkipDuringSilence => "skip_during_silence",
        }
    }
}

impl Difference {
    /// Whether both probably have the same cause.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        let has_same_method =
            self.kind == DifferenceKind::Contents || self.methods == other.methods;
        self.replica == other.replica
            && self.kind == other.kind
            && self.class == other.class
            && self.attributes == other.attributes
            && has_same_method
    }

    /// Removes the name and the attributes. Those may be the keys of a dict.
    pub fn remove_user_data(&mut self) {
        self.name = None;
        self.attributes.clear();
    }

    fn write_object(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "the object {name:?}"),
            None => f.write_str("an object"),
        }
    }

    fn write_call(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(method) = self.methods.first() else {
            return write!(f, "a step of entry {}", self.index);
        };
        write!(f, "a call of {}.{} at ", self.class, method.escape_debug())?;
        self.write_object(f)
    }

    fn write_contents(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_object(f)?;
        write!(f, " of {} differs from the leader's", self.class)?;
        if !self.attributes.is_empty() {
            write!(f, " in {}", list(&self.attributes))?;
        }
        if !self.methods.is_empty() {
            write!(f, ", after calls of {}", list(&self.methods))?;
        }
        Ok(())
    }
}

fn list(names: &[String]) -> String {
    names.iter().map(|name| name.escape_debug().to_string()).collect::<Vec<_>>().join(", ")
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ending = match self.kind {
            DifferenceKind::Contents => return self.write_contents(f),
            DifferenceKind::Answer => "had another result than at the leader",
            DifferenceKind::RepeatedAnswer => "had another result when a new worker repeated it",
            DifferenceKind::RanSkippedCall => {
                "has run and may have been answered, but the other replicas have skipped it"
            }
            DifferenceKind::SkipDuringSilence => {
                "is skipped, but a silent replica may have answered it"
            }
        };
        self.write_call(f)?;
        write!(f, " {ending}")
    }
}
