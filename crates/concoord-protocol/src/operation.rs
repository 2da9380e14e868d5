//! What a call may ask for besides a method of its class.

use crate::call::Access;
use crate::version::Version;

/// The keyword argument with which the server marks a call of [`Operation::Watch`] if its client may
/// not see the arguments of hosted calls.
pub const WATCH_WITHOUT_ARGUMENTS: &str = "without_arguments";

/// An operation that every object supports, or that concerns the whole cluster.
///
/// It is sent as a call, so it takes effect once and in order, like a method. In messages and in
/// the log it has a [reserved method name](Operation::method).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Creates the object with the arguments of [`INIT`](crate::interface::INIT). If the object
    /// exists, this returns False and changes nothing, or raises `LimitError` if the object has
    /// another limit.
    Create,
    /// Deletes the object. Its parked calls raise `ObjectRemovedError`.
    Remove,
    /// Starts a watch, or returns the changes after a step. Without such changes, the call is parked
    /// until the object changes. It then returns an empty list, and the client asks again.
    Watch,
    /// Describes the object, with its holders and waiters. With the argument True, a call that
    /// bypasses the log also gets the timers, and the holders and waiters of a hosted object.
    Describe,
    /// Shows [a part](crate::state_part::StatePart) of the state of the object.
    Inspect,
    /// Lists the names of objects: one page of a [`Search`](crate::search::Search).
    ListObjects,
    /// Lists the objects that have holders or waiters.
    ListHeld,
    /// Lists one page of the hosted objects that have holders, after a class and a name.
    ListHeldHosted,
    /// Returns a [`ClassList`](crate::classes::ClassList). A cluster of version 1 may refuse it.
    /// With the argument False, it needs no worker, and lacks the numbers of hosted objects.
    ListClasses,
    /// Returns the cluster's [`Code`](crate::code::Code::to_value). From version 3 on, the argument
    /// True selects the [`PreviousCode`](crate::code::PreviousCode), which may be None.
    GetCode,
    /// Returns the [`Interfaces`](crate::classes::Interfaces) of the hosted and embedded classes.
    GetInterfaces,
    /// Returns the outcome of the first call with the same
    /// [key](crate::call::Call::idempotency_key).
    GetOutcome,
    /// Revokes all existing tokens of a client. The arguments are the client's name, and the
    /// operator's time in milliseconds since 1970.
    Revoke,
    /// Replaces the cluster's code and changes its classes, with [these
    /// arguments](crate::classes::UpgradeRequest::to_arguments). It returns when the upgrade is
    /// committed. Otherwise it raises `RuntimeError` with the text of an
    /// [`UpgradeError`](crate::code::UpgradeError).
    Upgrade,
    /// Changes the quotas, with [these arguments](crate::quota::ChosenQuotas::to_arguments). A
    /// cluster of version 1 has no such operation.
    SetQuotas,
    /// Returns the JSON schemas of the hosted methods as a text, or None without hosted classes. The
    /// worker derives them from the annotations. A cluster of version 1 has none, or refuses this.
    GetSchemas,
    /// Returns a [page](crate::history_query) of the history. The core only confirms it as a read.
    /// The server has the history, and checks the rights for each object.
    ReadHistory,
    /// Runs [several calls](crate::transaction), all or none. A cluster of version 1 has no such
    /// operation.
    Transaction,
    /// Blocks a method of a hosted class. The arguments are the method, and the name of an object or
    /// None. It returns whether the block is new. This and the following operations need version 3.
    Block,
    /// Ends such a block, and returns whether there was one.
    Unblock,
    /// Lists the failed timers of one page of objects, after a class and a name.
    ListFailedTimers,
    /// Makes the failed timers of a hosted object due now. The arguments are their numbers. It returns
    /// how many there were.
    RetryTimers,
    /// Deletes them instead.
    DeleteTimers,
    /// Searches an index of the class of the call. `docs/design/protocol.md` has the arguments.
    Find,
    /// Removes the object, and also its events and its part of the history.
    Erase,
    /// Replaces the state of a hosted object. The arguments are the [digest](crate::code::Code::digest) of
    /// the cluster's code, the record of the object, and a list with the key and the record of each item.
    /// It returns whether the object existed. See also its [phases](crate::restore::Phase).
    Restore,
    /// Sets the time of the cluster back to the argument, in milliseconds since 1970. It returns by how many.
    /// It needs version 4.
    ResetClock,
    /// Returns whether the object was removed, and its children are still being removed. It needs version 5.
    HasCascade,
    /// Replaces the values at paths in a hosted object. `docs/design/protocol.md` has the arguments.
    /// It needs version 5.
    Edit,
    /// Uploads one part of a state that replaces all objects and ends all sessions. The module
    /// `format::upload` of the core has the arguments. It needs version 5.
    RestoreAll,
}

impl Operation {
    pub(crate) const ALL: [Self; 30] = [
        Self::Create,
        Self::Remove,
        Self::Watch,
        Self::Describe,
        Self::Inspect,
        Self::ListObjects,
        Self::ListHeld,
        Self::ListHeldHosted,
        Self::ListClasses,
        Self::GetCode,
        Self::GetInterfaces,
        Self::GetOutcome,
        Self::Revoke,
        Self::Upgrade,
        Self::SetQuotas,
        Self::GetSchemas,
        Self::ReadHistory,
        Self::Transaction,
        Self::Block,
        Self::Unblock,
        Self::ListFailedTimers,
        Self::RetryTimers,
        Self::DeleteTimers,
        Self::Find,
        Self::Erase,
        Self::Restore,
        Self::ResetClock,
        Self::HasCascade,
        Self::Edit,
        Self::RestoreAll,
    ];

    /// Returns the operation with this method name; `None` for a method of a class.
    #[must_use]
    pub fn of(method: &str) -> Option<Self> {
        if !method.starts_with("__") {
            return None;
        }
        Self::ALL.into_iter().find(|operation| operation.method() == method)
    }

    /// Returns the name for [`Call::method`](crate::call::Call::method).
    #[must_use]
    pub const fn method(self) -> &'static str {
        match self {
            Self::Create => "__concoordcreate__",
            Self::Remove => "__concoordremove__",
            Self::Watch => "__concoordwatch__",
            Self::Describe => "__concoorddescribe__",
            Self::Inspect => "__concoordinspect__",
            Self::ListObjects => "__concoordobjects__",
            Self::ListHeld => "__concoordheld__",
            Self::ListHeldHosted => "__concoordheldhosted__",
            Self::ListClasses => "__concoordclasses__",
            Self::GetCode => "__concoordcode__",
            Self::GetInterfaces => "__concoordinterfaces__",
            Self::GetOutcome => "__concoordoutcome__",
            Self::Revoke => "__concoordrevoke__",
            Self::Upgrade => "__concoordupgrade__",
            Self::SetQuotas => "__concoordquotas__",
            Self::GetSchemas => "__concoordschemas__",
            Self::ReadHistory => "__concoordhistory__",
            Self::Transaction => "__concoordtransaction__",
            Self::Block => "__concoordblock__",
            Self::Unblock => "__concoordunblock__",
            Self::ListFailedTimers => "__concoordfailedtimers__",
            Self::RetryTimers => "__concoordretrytimers__",
            Self::DeleteTimers => "__concoorddeletetimers__",
            Self::Find => "__concoordfind__",
            Self::Erase => "__concoorderase__",
            Self::Restore => "__concoordrestore__",
            Self::ResetClock => "__concoordresetclock__",
            Self::HasCascade => "__concoordhascascade__",
            Self::Edit => "__concoordedit__",
            Self::RestoreAll => "__concoordrestoreall__",
        }
    }

    /// Returns the first cluster version that has the operation. Before it, its name is that of a private
    /// method.
    #[must_use]
    pub const fn first_version(self) -> Version {
        if matches!(self, Self::SetQuotas | Self::Transaction) {
            Version::V2
        } else if matches!(self, Self::ResetClock) {
            Version::V4
        } else if matches!(self, Self::HasCascade | Self::Edit | Self::RestoreAll) {
            Version::V5
        } else if self as u8 >= Self::Block as u8 {
            Version::V3
        } else {
            Version::V1
        }
    }

    /// Returns whether the operation changes nothing, and so needs no log entry.
    #[must_use]
    pub const fn is_read_only(self) -> bool {
        !matches!(
            self,
            Self::Create
                | Self::Remove
                | Self::Watch
                | Self::Revoke
                | Self::Upgrade
                | Self::SetQuotas
                | Self::Transaction
                | Self::Block
                | Self::Unblock
                | Self::RetryTimers
                | Self::DeleteTimers
                | Self::Erase
                | Self::Restore
                | Self::ResetClock
                | Self::Edit
                | Self::RestoreAll
        )
    }

    /// Returns whether the operation may change the data of users, and not only settings or watches.
    #[must_use]
    pub const fn may_change_data(self) -> bool {
        matches!(
            self,
            Self::Create
                | Self::Remove
                | Self::Transaction
                | Self::RetryTimers
                | Self::DeleteTimers
                | Self::Erase
                | Self::Restore
                | Self::Edit
        )
    }

    /// Returns whether the operation concerns the object of the call, and not the whole cluster.
    #[must_use]
    pub const fn needs_object(self) -> bool {
        matches!(
            self,
            Self::Create
                | Self::Remove
                | Self::Watch
                | Self::Describe
                | Self::Inspect
                | Self::Block
                | Self::Unblock
                | Self::RetryTimers
                | Self::DeleteTimers
                | Self::Erase
                | Self::Restore
                | Self::HasCascade
                | Self::Edit
        )
    }

    /// Returns whether replicas may answer differently at the same index. Such a read must not
    /// enter the log, so its [`Call::received`](crate::call::Call::received) must be empty.
    #[must_use]
    pub const fn must_bypass_log(self) -> bool {
        matches!(
            self,
            Self::Inspect
                | Self::GetOutcome
                | Self::ListHeldHosted
                | Self::ListClasses
                | Self::GetSchemas
                | Self::ReadHistory
                | Self::ListFailedTimers
                | Self::Find
                | Self::HasCascade
        )
    }

    /// Returns the kind of access that the operation needs.
    #[must_use]
    pub const fn access(self) -> Access {
        match self {
            Self::GetInterfaces | Self::GetSchemas | Self::GetOutcome | Self::ReadHistory => {
                Access::Public
            }
            Self::Watch | Self::Describe => Access::Read,
            Self::Find => Access::ReadClass,
            Self::Create => Access::Write,
            Self::Remove | Self::Erase | Self::RetryTimers | Self::DeleteTimers => Access::Reset,
            Self::Block | Self::Unblock | Self::ListFailedTimers => Access::Operate,
            Self::Inspect | Self::HasCascade => Access::Inspect,
            Self::Edit => Access::Edit,
            Self::ListObjects | Self::ListHeld | Self::ListHeldHosted | Self::ListClasses => {
                Access::List
            }
            Self::Revoke => Access::Revoke,
            Self::ResetClock => Access::Clock,
            Self::GetCode | Self::Upgrade | Self::Restore | Self::RestoreAll => Access::Code,
            Self::SetQuotas => Access::Quotas,
            Self::Transaction => Access::Inner,
        }
    }
}
