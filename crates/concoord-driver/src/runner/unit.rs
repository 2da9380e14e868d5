//! Describes a unit to the runner: which code of which object runs, and for whom.

use std::sync::Arc;

use concoord_convert::arguments::Arguments;
use concoord_protocol::call::Outcome;
use concoord_protocol::message::{MethodCall, StepProgress};
use pyo3::prelude::*;

use super::duties::Kind;
use crate::base::classes::Key;
use crate::base::frames::{Caller, Frame, Mode, Route};
use crate::pickling::parts::is_scalar;
use crate::python::host::Any;

/// Describes one run of user code, such as a call, a timer or a hook. `T` is what the code returns.
pub(crate) struct Unit<'a, 'py, T> {
    pub(crate) kind: Kind,
    pub(crate) key: &'a Key,
    /// The method name under which the unit is blocked, timed and recorded in the history. It is
    /// empty if none of these applies to the unit's kind.
    pub(crate) method: &'a str,
    pub(crate) access: Access,
    pub(crate) cause: Cause<'a, 'py>,
    /// The arguments that the runner passes to the code. For a client's call, this is empty: its
    /// arguments are still encoded, and the code decodes them itself.
    pub(crate) arguments: Arguments<'py>,
    /// An optional handler for an exception of the code. The handler runs after the unit's frame
    /// has ended, but within the unit's time limit.
    pub(crate) recover: Option<&'a mut dyn FnMut(PyErr) -> PyResult<T>>,
}

/// What a unit may do with its object.
pub(crate) enum Access {
    /// The runner loads the object, and counts it as changed. The code may change it.
    Change,
    /// The runner loads the object, and counts it as changed. The code may only read it.
    LoggedRead,
    /// The runner loads nothing, and runs the code in this mode.
    Only(Mode),
}

/// For whom a unit runs.
#[derive(Clone, Copy)]
pub(crate) enum Cause<'a, 'py> {
    Client {
        call: &'a MethodCall,
        /// Whether the call may create objects. It may not while the cluster is above a quota.
        may_create: bool,
    },
    /// A hook that runs because this session has ended, or because one of its parked calls was
    /// cancelled.
    Session(u64),
    /// An inner call. The method in the frame `outer` has passed `name` to `concoord.get`.
    Get { outer: &'a Frame, name: &'a Any<'py> },
    /// A part of the unit that runs in this frame, on the same object. An example is a constructor
    /// that a call triggers.
    Outer(&'a Frame),
    /// A timer, or the driver's own work. No client or session is the cause.
    Driver,
}

impl<'a, 'py, T> Unit<'a, 'py, T> {
    /// Returns a unit without a method, a caller or arguments.
    pub(crate) fn new(py: Python<'py>, kind: Kind, key: &'a Key, access: Access) -> Self {
        Self {
            kind,
            key,
            method: "",
            access,
            cause: Cause::Driver,
            arguments: Arguments::none(py),
            recover: None,
        }
    }

    pub(super) const fn client_call(&self) -> &'a MethodCall {
        let Cause::Client { call, .. } = self.cause else { panic!("this kind is for clients") };
        call
    }

    pub(super) const fn session(&self) -> Option<u64> {
        if let Cause::Session(session) = self.cause { Some(session) } else { None }
    }

    /// Whether the unit may create its object. False only for an inner call on behalf of a client
    /// whom a quota forbids to create objects.
    pub(super) fn may_create(&self) -> bool {
        let Cause::Get { outer, .. } = self.cause else { return true };
        outer.route.caller.as_ref().is_none_or(|caller| caller.may_create)
    }

    pub(super) fn frame(&self, mode: Mode, passes_command: bool) -> Frame {
        let mut route = match self.cause {
            Cause::Client { call, may_create } => from_client(call, may_create),
            Cause::Get { outer, name } => through_get(&outer.route, name),
            Cause::Outer(outer) => outer.route.clone(),
            Cause::Session(_) | Cause::Driver => Route::default(),
        };
        if !passes_command {
            route.has_command = false;
        }
        route.is_in_row |= matches!(self.kind, Kind::RowCall);
        Frame::new(self.key, mode, route)
    }
}

fn from_client(call: &MethodCall, may_create: bool) -> Route {
    let caller = Caller {
        id: call.id,
        thread: call.thread,
        method: call.method.clone(),
        origin: call.origin.clone(),
        may_create,
    };
    Route { caller: Some(Arc::new(caller)), has_command: true, ..Route::default() }
}

fn through_get(outer: &Route, name: &Any<'_>) -> Route {
    let given_name = if is_scalar(name) { None } else { Some(Arc::new(name.clone().unbind())) };
    Route {
        caller: outer.caller.clone(),
        has_command: outer.has_command,
        depth: outer.depth + 1,
        is_in_row: outer.is_in_row,
        given_name,
    }
}

/// What the code of a unit returns.
pub(crate) trait Output<'py> {
    /// Returns the Python value that a method has returned, so that the runner can record or copy
    /// it. Returns `None` if the output is not such a value, for example because it is encoded
    /// already.
    fn value(&mut self) -> Option<&mut Any<'py>>;

    /// Whether the output stands for an exception or a refusal.
    fn is_failure(&self) -> bool {
        false
    }
}

impl<'py> Output<'py> for Any<'py> {
    fn value(&mut self) -> Option<&mut Self> {
        Some(self)
    }
}

/// Wraps the result of the driver's own work, so that it can be the [`Output`] of a unit. The
/// runner neither records nor copies it.
pub(crate) struct Done<T>(pub(crate) T);

impl<'py, T> Output<'py> for Done<T> {
    fn value(&mut self) -> Option<&mut Any<'py>> {
        None
    }
}

/// How the call of a client, or a whole step, has ended.
pub(crate) enum Reply {
    Ended(Outcome),
    /// The call is parked. A later step will give it its outcome.
    Parked,
}

impl Reply {
    pub(crate) const fn outcome(&self) -> Option<&Outcome> {
        match self {
            Self::Ended(outcome) => Some(outcome),
            Self::Parked => None,
        }
    }

    /// Converts the reply to the message that tells the replica how the step with this number has
    /// ended.
    pub(crate) fn into_progress(self, number: u64) -> StepProgress {
        match self {
            Self::Ended(outcome) => StepProgress::Ended(number, outcome),
            Self::Parked => StepProgress::Parked(number),
        }
    }

    pub(crate) fn into_outcome(self) -> Option<Outcome> {
        match self {
            Self::Ended(outcome) => Some(outcome),
            Self::Parked => None,
        }
    }
}

impl<'py> Output<'py> for Reply {
    fn value(&mut self) -> Option<&mut Any<'py>> {
        None
    }

    fn is_failure(&self) -> bool {
        !matches!(self, Self::Parked | Self::Ended(Outcome::Returned(_)))
    }
}
