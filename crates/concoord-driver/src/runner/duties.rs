//! The table that says what [`Runner::run`](super::Runner::run) does before and after each kind of
//! unit. These tasks are the runner's *duties*.
//!
//! To add a duty, add a field to [`Duties`], and perform the duty in `run`. The compiler then asks
//! for the field's value in the five constants below. Also check the kinds that [`Kind::duties`]
//! derives from these constants.

use concoord_protocol::unit::UnitKind;

/// The kinds of units: the reasons for which code of a user runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A client's call that is in the log, and is not part of a transaction. Also each call of a
    /// transaction that has only edits.
    Call,
    /// A call within a transaction.
    TransactionCall,
    /// A client's read-only call or search that does not go through the log.
    Read,
    /// A method call that `call_later` or `call_at` has scheduled.
    Timer,
    /// A hook for an ended session or for a cancelled call, or a method call that `call_when_lost`
    /// has scheduled.
    SessionHook,
    /// A call that one method makes on an object from `concoord.get`.
    InnerCall,
    /// An inner call that computes one row of a client's search. Its result goes to the client, and
    /// not to code of a user.
    RowCall,
    /// The creation or removal of an object through `concoord.get`.
    InnerOperation,
    /// The constructor `__init__`, which runs as a part of a client's call or of an inner call.
    Constructor,
    /// The hook `__concoord_removing__`, when a client or the cluster removes the object.
    RemovingHook,
    /// The hook `__concoord_removing__` of a child that is removed because its parent was removed.
    CascadeHook,
    /// An object's state is shown to a client, or the object is asked whether a fencing token is
    /// valid.
    Inspection,
    /// The driver's own work on an object, such as cancelling a parked call. This may run the code
    /// of the object's locks, or the user's hooks for pickling.
    Upkeep,
    /// An object is loaded for a timer or a hook. This is a unit of its own, so that a crash during
    /// the loading is not blamed on a client's call.
    Loading,
    /// The arguments of a failed timer or hook are pickled, to check that the object can store them
    /// for a retry.
    ArgumentCheck { of: UnitKind },
}

impl Kind {
    pub(super) const fn duties(self) -> Duties {
        match self {
            Self::Call => CALL,
            Self::TransactionCall => Duties { loading: Loading::WithImage, ..CALL },
            Self::Read => READ,
            Self::Timer => TIMER,
            Self::SessionHook => Duties { limit: Limit::Own(UnitKind::Hook), ..TIMER },
            Self::InnerCall => INNER_CALL,
            Self::RowCall => Duties { nesting: Nesting::Row, ..INNER_CALL },
            Self::InnerOperation => Duties { block: Block::Ignore, ..INNER_CALL },
            Self::Constructor | Self::Inspection | Self::Upkeep => NONE,
            Self::RemovingHook => Duties { is_atomic: true, passes_command: false, ..NONE },
            Self::CascadeHook => Duties {
                block: Block::Raise,
                limit: Limit::Own(UnitKind::Hook),
                nesting: Nesting::Outermost,
                history: History::InnerRecord,
                ..TIMER
            },
            Self::Loading => Duties { limit: Limit::Own(UnitKind::Hook), ..NONE },
            Self::ArgumentCheck { of } => Duties { limit: Limit::OwnUnmeasured(of), ..NONE },
        }
    }
}

/// What the runner does around a client's call in the log. The runner neither records the call in
/// the history nor publishes its events. The surrounding step does both, because only the step has
/// the encoded outcome.
const CALL: Duties = Duties {
    is_atomic: true,
    block: Block::Refuse,
    limit: Limit::OfStep,
    checks_guard: true,
    loading: Loading::Plain,
    passes_command: true,
    nesting: Nesting::Outermost,
    history: History::None,
    events: Events::OfOuter,
    removals: Removals::OfOuter,
};

/// What the runner does around a read outside of the log. The runner checks neither whether the
/// method is blocked, nor a fencing token that guards the call: the replica refuses a blocked read
/// itself, and sends a guarded read through the log.
const READ: Duties = Duties {
    is_atomic: false,
    block: Block::Ignore,
    limit: Limit::OfStep,
    checks_guard: false,
    loading: Loading::Plain,
    passes_command: false,
    nesting: Nesting::Outermost,
    history: History::None,
    events: Events::OfOuter,
    removals: Removals::OfOuter,
};

const TIMER: Duties = Duties {
    is_atomic: true,
    block: Block::Postpone,
    limit: Limit::Own(UnitKind::Timer),
    checks_guard: false,
    loading: Loading::Plain,
    passes_command: false,
    nesting: Nesting::None,
    history: History::OwnRecord,
    events: Events::Publish,
    removals: Removals::All,
};

const INNER_CALL: Duties = Duties {
    is_atomic: true,
    block: Block::Raise,
    limit: Limit::OfOuter,
    checks_guard: false,
    loading: Loading::WithinQuota,
    passes_command: true,
    nesting: Nesting::Inner,
    history: History::InnerRecord,
    events: Events::DropOnFailure,
    removals: Removals::OwnObject,
};

/// What the runner does around a unit that is only a part of the surrounding unit or step, and so
/// needs nothing but its frame.
const NONE: Duties = Duties {
    is_atomic: false,
    block: Block::Ignore,
    limit: Limit::OfOuter,
    checks_guard: false,
    loading: Loading::Plain,
    passes_command: true,
    nesting: Nesting::None,
    history: History::None,
    events: Events::OfOuter,
    removals: Removals::OfOuter,
};

/// What the runner does for a kind of unit, besides giving it a frame of its own.
#[derive(Clone, Copy)]
pub(super) struct Duties {
    /// Whether a unit that may change its object is [all or nothing](super::all_or_nothing).
    pub(super) is_atomic: bool,
    pub(super) block: Block,
    pub(super) limit: Limit,
    /// Whether the runner checks the guard of the client's call: the fencing token that must still
    /// be valid.
    pub(super) checks_guard: bool,
    pub(super) loading: Loading,
    /// Whether methods get the `Command` object that identifies the client's call, if there is such
    /// a call. A method needs that object to park the call.
    pub(super) passes_command: bool,
    pub(super) nesting: Nesting,
    pub(super) history: History,
    pub(super) events: Events,
    pub(super) removals: Removals,
}

/// What happens if the method of the unit is blocked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Block {
    Ignore,
    /// The unit begins and loads its object, but is refused before its code runs.
    Refuse,
    /// The unit is refused before it begins. The timer or hook is then tried again later.
    Postpone,
    /// The unit does not begin, and the calling method gets an exception.
    Raise,
}

/// Which time limit applies to a unit. This also decides what the cluster skips if the unit hangs
/// or crashes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    /// The unit runs under the time limit of the surrounding unit or step, and the replica still
    /// sees that one as running.
    OfOuter,
    /// The replica sees the unit as running, and its run time is measured. But the unit shares the
    /// time limit of its step, and can only be skipped together with that step.
    OfStep,
    /// The replica sees the unit as running, with this kind, and its run time is measured. The unit
    /// has a time limit of its own, and can be skipped without the rest of its step.
    Own(UnitKind),
    /// As `Own`, but the unit's run time is not added to the statistics of its method.
    OwnUnmeasured(UnitKind),
}

/// What else the runner does when it loads a unit's object for a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loading {
    Plain,
    /// The runner copies the object into the savepoint of the surrounding transaction, for an undo.
    WithImage,
    /// The runner refuses the unit if its object does not exist, and a quota forbids new objects.
    WithinQuota,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Nesting {
    None,
    /// The unit starts a new count of the objects that its inner calls use. The calls of a
    /// transaction share one count.
    Outermost,
    /// The unit is an inner call, so the limits for depth and for used objects apply. Its arguments
    /// and its result or exception are copied, so that two objects never share a mutable value.
    Inner,
    /// As `Inner`, for the call that computes one row of a client's search. The copy of its result
    /// may share immutable values with the original. The same holds for the results of the inner
    /// calls that this call makes. The remaining stack is not checked, because no code of a user is
    /// on it.
    Row,
}

/// How the runner records the unit in the replica's history of calls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum History {
    None,
    /// The unit gets a top-level record in the history.
    OwnRecord,
    /// The unit gets a record that is nested in the record of the calling unit. A read-only unit
    /// gets none.
    InnerRecord,
}

/// What becomes of the events that the unit has emitted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Events {
    /// The events count as events of the surrounding unit or step, and are published or dropped
    /// with those.
    OfOuter,
    /// The events are published if the unit has succeeded, and otherwise dropped.
    Publish,
    /// The events are dropped if the unit has failed. Otherwise they count as events of the calling
    /// unit.
    DropOnFailure,
}

/// Methods can schedule the removal of objects that are still running. This says which of these
/// objects are removed when the unit ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removals {
    /// No object is removed yet. The removals wait for the end of the surrounding unit or step, or
    /// for the next call of a transaction.
    OfOuter,
    All,
    /// Only the unit's own object is removed, and only if none of its methods is still running.
    OwnObject,
}
