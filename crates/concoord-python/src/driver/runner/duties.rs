//! The table that says what [`Runner::run`](super::Runner::run) does around each kind of unit.
//!
//! To add a duty, add a field to [`Duties`], set it in [`Kind::duties`], and perform it in `run`.

/// The kinds of units: the reasons for which code of a user runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The call of a client in the log, alone or in a transaction.
    Call,
    /// A call or a search of a client that is not in the log.
    Read,
    /// A call of `call_later` or `call_at`.
    Timer,
    /// A hook for an ended session or a cancelled call, or a call of `call_when_lost`.
    SessionHook,
    /// The call of a method through `concoord.get`.
    InnerCall,
    /// The creation or removal of an object through `concoord.get`.
    InnerOperation,
    /// `__init__`, for a call or an inner call.
    Constructor,
    /// `__concoord_removing__`, for a client or the cluster.
    RemovingHook,
    /// An object is shown, or is asked whether a fencing token is valid.
    Inspection,
    /// The driver works on an object itself, which may reach its locks or its hooks for pickle.
    Upkeep,
    /// An object is loaded for a timer or a hook, so that no call answers for that.
    Loading,
    /// The arguments of a failed timer are pickled, to see whether its object can keep them.
    ArgumentCheck,
}

impl Kind {
    pub(super) const fn duties(self) -> Duties {
        match self {
            Self::Call => Duties {
                block: Block::Refuse,
                limit: Limit::OfStep,
                checks_guard: true,
                loading: Loading::WithImage,
                nesting: Nesting::Outermost,
                history: History::ByStep,
                events: Events::ByStep,
                removals: Removals::ByStep,
            },
            // The replica refuses a blocked read, and sends a guarded one through the log.
            Self::Read => Duties { limit: Limit::OfStep, nesting: Nesting::Outermost, ..NONE },
            Self::Timer | Self::SessionHook => Duties {
                block: Block::Postpone,
                limit: Limit::Own,
                history: History::OwnRecord,
                events: Events::Publish,
                removals: Removals::All,
                ..NONE
            },
            Self::InnerCall => Duties { block: Block::Raise, ..Self::InnerOperation.duties() },
            Self::InnerOperation => Duties {
                loading: Loading::WithinQuota,
                nesting: Nesting::Inner,
                history: History::InnerRecord,
                events: Events::DropOnFailure,
                removals: Removals::OwnObject,
                ..NONE
            },
            Self::Loading => Duties { limit: Limit::Own, ..NONE },
            Self::ArgumentCheck => Duties { limit: Limit::OwnUnmeasured, ..NONE },
            Self::Constructor | Self::RemovingHook | Self::Inspection | Self::Upkeep => NONE,
        }
    }
}

/// Each unit runs in a frame of its own. These are its further duties.
#[derive(Clone, Copy)]
pub(super) struct Duties {
    pub(super) block: Block,
    pub(super) limit: Limit,
    /// Whether the guard of a client's call is checked.
    pub(super) checks_guard: bool,
    pub(super) loading: Loading,
    pub(super) nesting: Nesting,
    pub(super) history: History,
    pub(super) events: Events,
    pub(super) removals: Removals,
}

/// The duties of a unit that is only a part of the unit or step around it.
const NONE: Duties = Duties {
    block: Block::Ignore,
    limit: Limit::OfOuter,
    checks_guard: false,
    loading: Loading::Plain,
    nesting: Nesting::None,
    history: History::None,
    events: Events::OfOuter,
    removals: Removals::OfOuter,
};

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
    /// The unit is marked and measured. It has a place and a limit of its own, and is skipped alone.
    Own,
    /// As `Own`, but the unit does not count as a run of its method.
    OwnUnmeasured,
}

/// What else happens when the runner loads the object for a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loading {
    Plain,
    /// A transaction around the unit takes the before image.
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
}

/// How the unit gets into the history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum History {
    None,
    /// Its step records it, since only that has the encoded outcome.
    ByStep,
    /// It is a record of its own.
    OwnRecord,
    /// It is a record inside of the calling unit, unless it only reads.
    InnerRecord,
}

/// What becomes of the events that the unit has emitted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Events {
    /// They count as those of the unit around it.
    OfOuter,
    /// The end of its step publishes them, if the step has succeeded.
    ByStep,
    /// They are published if the unit has succeeded.
    Publish,
    /// They are dropped if the unit has failed, and otherwise count as those of the calling unit.
    DropOnFailure,
}

/// Which objects go at the end of the unit, of those that methods have asked to remove.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removals {
    /// None: they wait for the end of the unit around it.
    OfOuter,
    /// None: they wait for the end of its step, or for the next call of its transaction.
    ByStep,
    All,
    /// Its own object, unless a method of that is still running.
    OwnObject,
}
