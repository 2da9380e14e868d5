//! The table that says what [`Runner::run`](super::Runner::run) does around each kind of unit.
//!
//! To add a duty, add a field to [`Duties`], and perform it in `run`. The compiler then asks for its
//! value in the five constants. Check also the kinds that [`Kind::duties`] derives from them.

use concoord_protocol::unit::UnitKind;

/// The kinds of units: the reasons for which code of a user runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The call of a client that is a step of the log.
    Call,
    /// A call within a transaction.
    TransactionCall,
    /// A call or a search of a client that is not in the log.
    Read,
    /// A call of `call_later` or `call_at`.
    Timer,
    /// A hook for an ended session or a cancelled call, or a call of `call_when_lost`.
    SessionHook,
    /// The call of a method through `concoord.get`.
    InnerCall,
    /// The same, for a row of a client's search. No code of a user gets its result.
    RowCall,
    /// The creation or removal of an object through `concoord.get`.
    InnerOperation,
    /// `__init__`, for a call or an inner call.
    Constructor,
    /// `__concoord_removing__`, for a client or the cluster.
    RemovingHook,
    /// The same hook, for a child that goes with its parent.
    CascadeHook,
    /// An object is shown, or is asked whether a fencing token is valid.
    Inspection,
    /// The driver works on an object itself, which may reach its locks or its hooks for pickle.
    Upkeep,
    /// An object is loaded for a timer or a hook, so that no call answers for that.
    Loading,
    /// The arguments of a failed timer or hook are pickled, to see whether its object can keep them.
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
            Self::RemovingHook => Duties { passes_command: false, ..NONE },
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

/// The step records a call in the history and publishes its events, since only the step has the encoded
/// outcome.
const CALL: Duties = Duties {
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

/// The replica refuses a blocked read itself, and sends a guarded one through the log.
const READ: Duties = Duties {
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

/// The unit is only a part of the unit or step around it.
const NONE: Duties = Duties {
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

/// Each unit runs in a frame of its own. These are its further duties.
#[derive(Clone, Copy)]
pub(super) struct Duties {
    pub(super) block: Block,
    pub(super) limit: Limit,
    /// Whether the guard of a client's call is checked.
    pub(super) checks_guard: bool,
    pub(super) loading: Loading,
    /// Whether methods get the `Command` of the client, if there is one. They need it to park the call.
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
    /// The unit begins and loads its object, and is then refused.
    Refuse,
    /// The unit does not begin, and is refused. Its cause tries again later.
    Postpone,
    /// The unit does not begin, and raises an exception in the calling method.
    Raise,
}

/// Which time limit applies. It also decides what a verdict can skip.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    /// What is marked as running stays so.
    OfOuter,
    /// The unit is marked and measured. It continues the limit of its step, and is skipped with that.
    OfStep,
    /// The unit is marked as this kind, and measured. It has a place and a limit of its own, and is
    /// skipped alone.
    Own(UnitKind),
    /// As `Own`, but the unit does not count as a run of its method.
    OwnUnmeasured(UnitKind),
}

/// What else happens when the runner loads the object for a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loading {
    Plain,
    /// The transaction around the unit takes the before image.
    WithImage,
    /// While a quota refuses new objects, the object must exist.
    WithinQuota,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Nesting {
    None,
    /// Outside of a transaction, the count of the objects that inner calls have used begins again.
    Outermost,
    /// The limits for inner calls apply. The arguments and the result or exception are copied, so
    /// that objects share nothing.
    Inner,
    /// As `Inner`, but the copy of the result may share immutable values. No code of a user is on the stack,
    /// so its size needs no check.
    Row,
}

/// How the unit gets into the history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum History {
    None,
    /// It is a record of its own.
    OwnRecord,
    /// It is a record inside of the calling unit, unless it only reads.
    InnerRecord,
}

/// What becomes of the events that the unit has emitted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Events {
    /// They count as those of the unit or step around it.
    OfOuter,
    /// They are published if the unit has succeeded.
    Publish,
    /// They are dropped if the unit has failed, and otherwise count as those of the calling unit.
    DropOnFailure,
}

/// Which objects go at the end of the unit, of those that methods have asked to remove.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removals {
    /// None: they wait for the end of the unit or step around it, or for the next call of a transaction.
    OfOuter,
    All,
    /// Its own object, unless a method of that is still running.
    OwnObject,
}
