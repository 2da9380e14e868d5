//! Top-level units: the pieces of user code that have a time limit. A verdict can skip the
//! top-level units of a step.
//!
//! A step of the worker runs the timers and hooks that are late, and then its own call. Each of these
//! is such a unit, and so is a read. The saving of one object is marked and timed like one.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::call::{CallId, ObjectName};
use crate::facet::name_in_python;

/// Loading an object for a timer or a hook counts as this method. It is blocked if several objects of a
/// class fail to load. Then only calls run the timers and hooks of that class.
pub const LOAD: &str = "__load__";

/// Why a unit runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnitKind {
    /// The work of a step between its units, such as loading objects for timers.
    #[default]
    Step,
    /// The call of a client, with its guard and the constructor of its object.
    Call,
    /// A call that is not in the log.
    Read,
    /// A timer.
    Timer,
    /// A hook for the end of a session or a cancellation.
    Hook,
    /// An object is saved at a checkpoint.
    Saving,
    /// An object is copied for an undo. This is a part of another unit.
    Undo,
}

/// Names a unit for people. A very long name is cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unit {
    /// Why it runs.
    pub kind: UnitKind,
    /// Its object; empty if it has none.
    pub object: ObjectName,
    /// Its method; empty if it has none.
    pub method: String,
}

impl Unit {
    /// Returns its class and its method.
    #[must_use]
    pub fn method_name(&self) -> MethodName {
        MethodName { class: self.object.class.clone(), method: self.method.clone() }
    }
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, object: ObjectName { class, name }, method } = self;
        let kind = match kind {
            UnitKind::Step => return f.write_str("the preparation of a step"),
            UnitKind::Saving if class.is_empty() => return f.write_str("a checkpoint"),
            UnitKind::Saving => return write!(f, "saving the object {name:?} of {class}"),
            UnitKind::Undo => return write!(f, "the undo copy of the object {name:?} of {class}"),
            UnitKind::Call => "call",
            UnitKind::Read => "read",
            UnitKind::Timer => "timer",
            UnitKind::Hook => "hook",
        };
        write!(f, "the {kind} {class}.{} of the object {name:?}", method.escape_debug())
    }
}

/// The place of a unit in its step or checkpoint. It is the same on all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Place {
    /// The timer, hook or saved object with this number.
    Nth(u32),
    /// The step itself, with its call.
    #[default]
    Own,
}

impl Place {
    /// No unit has this place. To skip it only begins a new attempt, which has the full time limit.
    pub const NONE: Self = Self::Nth(0);
}

/// One way to run a step. Later attempts are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attempt {
    /// The number of the step in the cluster.
    pub step: u64,
    /// How many of its units are skipped, with [`Place::NONE`].
    pub skips: u32,
}

/// What a worker is running. It writes this to memory that it shares with its replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Changes whenever a new time limit begins.
    pub count: u64,
    /// The replica's number of the step, read or checkpoint.
    pub number: u64,
    /// The attempt; `None` for a read or a checkpoint.
    pub attempt: Option<Attempt>,
    /// The call of the step or read, if it has one.
    pub call: CallId,
    /// The place of the unit.
    pub place: Place,
    /// The unit.
    pub unit: Unit,
    /// Whether the unit waits while an object is loaded. That has a time limit of its own.
    pub is_loading: bool,
}

impl Mark {
    /// Replaces the content of a buffer by the encoding.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.clear();
        postcard::serialize_with_flavor(self, buffer).expect("encoding into memory can't fail");
    }

    /// Decodes a mark. An idle worker writes no bytes.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

/// A unit that has hung, or has crashed workers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Culprit {
    /// Its place.
    pub place: Place,
    /// Its class and method; `None` if it has no method.
    pub method: Option<MethodName>,
    /// Whether it had run for longer than the short time limit.
    pub was_slow: bool,
}

/// A method of a hosted class.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MethodName {
    /// The class, as `module.Class`.
    pub class: String,
    /// The method.
    pub method: String,
}

impl MethodName {
    /// Whether it is this one.
    #[must_use]
    pub fn is(&self, class: &str, method: &str) -> bool {
        name_in_python(&self.method) == name_in_python(method) && self.class == class
    }
}

impl fmt::Display for MethodName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.class, self.method.escape_debug())
    }
}

/// Calls of a blocked method are refused, and its timers are postponed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// The method.
    pub method: MethodName,
    /// The object; `None` for all objects of the class.
    pub name: Option<String>,
}

/// A unit that all replicas skip.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedUnit {
    /// Its place.
    pub place: Place,
    /// All blocks from there on.
    pub blocks: Vec<Block>,
}

/// What follows for a method whose units were skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Penalty {
    /// The method.
    pub method: MethodName,
    /// How many of its units were skipped.
    pub skips: u32,
    /// Whether it has the short time limit.
    pub has_short_limit: bool,
    /// Whether it is blocked.
    pub is_blocked: bool,
    /// The log time at which the block ends, or else the whole penalty.
    pub until_ms: u64,
}

/// The methods that are not treated as usual.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restrictions {
    /// What the cluster has imposed.
    pub penalties: Vec<Penalty>,
    /// What operators have blocked.
    pub blocks: Vec<Block>,
}

impl Restrictions {
    /// Whether that method of that object is blocked.
    #[must_use]
    pub fn is_blocked(&self, class: &str, name: &str, method: &str) -> bool {
        let mut blocks = self.blocks.iter().filter(|it| it.method.is(class, method));
        blocks.any(|block| block.name.as_ref().is_none_or(|it| it == name))
            || self.penalties.iter().any(|it| it.is_blocked && it.method.is(class, method))
    }

    /// Whether a unit of that method may have had the short time limit.
    #[must_use]
    pub fn may_have_short_limit(&self, method: &MethodName) -> bool {
        self.penalties
            .iter()
            .any(|it| it.method == *method && (it.has_short_limit || it.is_blocked))
            || self.blocks.iter().any(|block| block.method == *method)
    }

    /// Whether a method has lost the short time limit that it may have had under `earlier`.
    #[must_use]
    pub fn is_easier_than(&self, earlier: &Self) -> bool {
        let penalized = earlier.penalties.iter().map(|penalty| &penalty.method);
        let mut methods = penalized.chain(earlier.blocks.iter().map(|block| &block.method));
        methods.any(|it| earlier.may_have_short_limit(it) && !self.may_have_short_limit(it))
    }

    /// Returns whether a unit has the short time limit, which a penalty sets for its method. A unit
    /// that runs although its method is blocked has the short limit, too.
    #[must_use]
    pub fn has_short_limit(&self, Unit { object, method, .. }: &Unit) -> bool {
        self.penalties.iter().any(|it| it.has_short_limit && it.method.is(&object.class, method))
            || self.is_blocked(&object.class, &object.name, method)
    }

    /// Returns the blocks of both kinds.
    #[must_use]
    pub fn all_blocks(&self) -> Vec<Block> {
        let imposed = self.penalties.iter().filter(|penalty| penalty.is_blocked);
        let imposed = imposed.map(|penalty| Block { method: penalty.method.clone(), name: None });
        imposed.chain(self.blocks.iter().cloned()).collect()
    }
}
