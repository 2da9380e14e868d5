//! Reports about differences that replicas have found between their copies of hosted objects. The
//! usual cause is a method that is not deterministic.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::address::Address;

/// Follows the name of a read-only method in [`Difference::methods`]. The report has no field for
/// these methods, because release 2.3 must be able to decode it.
const READ_SUFFIX: &str = " (read-only)";

/// A report that replicas disagree about an object or a call. Later findings that [probably have
/// the same cause](Self::is_like) are counted in the same report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The replica that has found the difference.
    pub replica: Address,
    /// What differed, such as the contents of an object or the result of a call.
    pub kind: DifferenceKind,
    /// The class of the affected object; empty if it is unknown.
    pub class: String,
    /// The name of the affected object; `None` if the name is unknown, or was removed because the
    /// object may have been erased.
    pub name: Option<String>,
    /// The names of the object's attributes whose values differ.
    pub attributes: Vec<String>,
    /// If a call differed, the method of that call. If the contents of an object differ, the
    /// methods that clients have most recently called on the object. The leader's reads may follow:
    /// use [`Self::calls`] and [`Self::reads`] to tell them apart.
    pub methods: Vec<String>,
    /// The index of the log entry that has the call, or at which the copies were compared.
    pub index: u64,
    /// When the difference was last found, in milliseconds since 1970.
    pub found_ms: u64,
    /// How many times the difference was found.
    pub count: u64,
}

/// The ways in which a difference between replicas can show.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DifferenceKind {
    /// The stored contents of an object differ from the leader's copy.
    Contents,
    /// A call had a different result at this replica than at the leader.
    Answer,
    /// A new worker has run a call again to rebuild its state, and the result differed from the
    /// first result.
    RepeatedAnswer,
    /// This replica has already run a call that the cluster has then decided to skip.
    RanSkippedCall,
    /// The cluster has skipped a call while a member was unreachable. That member may have run the
    /// call and answered it.
    SkipDuringSilence,
}

impl DifferenceKind {
    /// Returns the name that this kind has in JSON output.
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
    /// Returns whether two differences probably have the same cause, so that they can be reported
    /// as one.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        let has_same_method =
            self.kind == DifferenceKind::Contents || self.calls().eq(other.calls());
        self.replica == other.replica
            && self.kind == other.kind
            && self.class == other.class
            && self.attributes == other.attributes
            && has_same_method
    }

    /// Returns the methods of the logged calls that the report names.
    pub fn calls(&self) -> impl Iterator<Item = &str> {
        self.methods.iter().map(String::as_str).filter(|method| !method.ends_with(READ_SUFFIX))
    }

    /// Returns the read-only methods of the class that have run at the leader, the most recent first.
    pub fn reads(&self) -> impl Iterator<Item = &str> {
        self.methods.iter().filter_map(|method| method.strip_suffix(READ_SUFFIX))
    }

    /// Replaces the result of [`Self::reads`].
    pub fn set_reads(&mut self, reads: impl IntoIterator<Item = impl fmt::Display>) {
        self.methods.retain(|method| !method.ends_with(READ_SUFFIX));
        self.methods.extend(reads.into_iter().map(|method| format!("{method}{READ_SUFFIX}")));
    }

    /// Removes the parts of the report that may contain users' data: the name of the object, and
    /// the names of the attributes, which may be keys of a dict.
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
        let Some(method) = self.calls().next() else {
            return write!(f, "a step of entry {}", self.index);
        };
        write!(f, "a call of {}.{} at ", self.class, method.escape_debug())?;
        self.write_object(f)
    }

    fn write_contents(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_object(f)?;
        write!(f, " of {} differs from the leader's", self.class)?;
        if !self.attributes.is_empty() {
            write!(f, " in {}", list(self.attributes.iter().map(String::as_str)))?;
        }
        if self.calls().next().is_some() {
            write!(f, ", after calls of {}", list(self.calls()))?;
        }
        Ok(())
    }

    fn write_reads(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.reads().next().is_none() {
            return Ok(());
        }
        write!(
            f,
            ". The leader has also run these read-only methods of the class: {}. A read may fill a \
             cache inside a value, and so change only the leader's copy",
            list(self.reads())
        )
    }
}

fn list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    names.map(|name| name.escape_debug().to_string()).collect::<Vec<_>>().join(", ")
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ending = match self.kind {
            DifferenceKind::Contents => {
                self.write_contents(f)?;
                return self.write_reads(f);
            }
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
        write!(f, " {ending}")?;
        self.write_reads(f)
    }
}
