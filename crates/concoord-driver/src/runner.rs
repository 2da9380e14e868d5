//! The only way into the code of users, and the state of the running step.
//!
//! [`Runner::run`] runs a *unit*: a call, an inner call, a timer, a hook, a constructor or a read.
//! Around that code, the runner performs its *duties*, such as checking blocks, starting the time
//! limit, and recording the history. The order of the duties is the same for all kinds of units.
//! The table in [`duties`] says which kind has which duties.
//!
//! The code of users calls back into the runner through the functions of `concoord`. So all methods
//! take `&self`, and each part keeps its state in [cells](crate::python::cells), which are never
//! locked while such code runs.

pub(crate) mod all_or_nothing;
mod before_image;
mod context;
pub(crate) mod duties;
mod edit_image;
mod nesting;
mod new_cascades;
mod notes;
pub(crate) mod outbox;
pub(crate) mod partly_run;
mod removals;
pub(crate) mod savepoints;
pub(crate) mod steps;
pub(crate) mod undo;
pub(crate) mod unit;
pub(crate) mod unused_items;
mod woken;

use std::collections::BTreeMap;
use std::sync::Arc;

use concoord_convert::arguments::Arguments;
use concoord_protocol::call::{Guard, Refusal};
use pyo3::prelude::*;
use pyo3::types::PySet;

use self::all_or_nothing::Ending;
pub(crate) use self::before_image::KeptParts;
use self::context::Context;
use self::duties::{Block, Duties, Events, History, Kind, Limit, Loading, Nesting, Removals};
use self::nesting::UsedObjects;
use self::new_cascades::NewCascades;
use self::notes::Notes;
use self::outbox::Outbox;
use self::removals::PendingRemovals;
use self::savepoints::{Owner, Savepoints};
use self::unit::{Access, Cause, Done, Output, Unit};
use self::woken::{Woken, WokenCall};
use crate::base::activity::Activity;
use crate::base::classes::Key;
use crate::base::frames::{Entrance, Frame, Frames, Mode};
use crate::base::object::Object;
use crate::objects::changes::{self, Switch};
use crate::objects::records::Records;
use crate::objects::references::{self, Ancestry, OnRemove};
use crate::objects::table::Objects;
use crate::objects::{index_entries, mappings, unloadable};
use crate::pickling::plain::Receiver;
use crate::python::codec::Failure;
use crate::python::errors::{blocked, exception, over_quota, removed, skipped};
use crate::python::host::{Host, ObjectWaits, Rules};
use crate::python::stack;

pub(crate) struct Runner {
    objects: Objects,
    activity: Arc<Activity>,
    entrance: Entrance,
    context: Context,
    savepoints: Savepoints,
    outbox: Outbox,
    woken: Woken,
    notes: Notes,
    used: UsedObjects,
    removals: PendingRemovals,
    new_cascades: NewCascades,
    /// A Python set that is empty while no warning waits for the caller. Checking it saves a call
    /// into Python after each step. See `_values/caller_warnings.py`.
    warning_signs: Py<PySet>,
}

/// The methods that run a unit.
impl Runner {
    /// Runs `code` as a unit, in a new frame. Before and after it, performs the duties that the
    /// unit's kind has in the table of [`duties`].
    pub(crate) fn run<'py, T: Output<'py>, E: Into<Failure>>(
        &self,
        py: Python<'py>,
        mut unit: Unit<'_, 'py, T>,
        code: impl FnOnce(&Frame, Arguments<'py>) -> Result<T, E>,
    ) -> Result<T, Failure> {
        let duties = unit.kind.duties();
        self.admit(py, duties, &mut unit)?;
        self.begin_limit(duties, &unit);
        self.begin_history(duties, &unit);
        let earlier_events = self.outbox.count();
        let arguments = std::mem::replace(&mut unit.arguments, Arguments::none(py));

        let enter = |mode| {
            self.entrance.enter(unit.frame(mode, duties.passes_command), |frame| {
                let mut output = code(frame, arguments).map_err(Into::into)?;
                if let Some(value) = output.value() {
                    let plain = self.objects.plain();
                    *value = match duties.nesting {
                        Nesting::Inner if !frame.route.is_in_row => nesting::copy(plain, value)?,
                        Nesting::Inner => nesting::copy_in_row(plain, value, Receiver::Method)?,
                        Nesting::Row => nesting::copy_in_row(plain, value, Receiver::Client)?,
                        Nesting::None | Nesting::Outermost => return Ok(output),
                    };
                }
                Ok(output)
            })
        };
        let (mut result, ending) = match self.prepare(py, duties, &unit) {
            Ok(Mode::Change(object)) if duties.is_atomic && Switch::is_on() => {
                self.enter_atomically(py, &unit, &object, enter)
            }
            prepared => (prepared.and_then(enter), None),
        };
        let is_kept = ending == Some(Ending::Kept);

        self.end_history(py, duties, &mut result);
        self.end_events(duties, earlier_events, result.is_ok() || is_kept);
        if let Err(Failure::Raised(error)) = result {
            result = self.recover(py, duties, &mut unit, error).map_err(Failure::Raised);
        }
        let left = self.leave(py, duties, &unit);
        self.end_limit(duties);
        left?;
        result
    }

    /// Calls `enter`, which runs a unit that may change `object`, as [`all_or_nothing`].
    fn enter_atomically<'py, T: Output<'py>>(
        &self,
        py: Python<'py>,
        unit: &Unit<'_, 'py, T>,
        object: &Arc<Object>,
        enter: impl FnOnce(Mode) -> Result<T, Failure>,
    ) -> (Result<T, Failure>, Option<Ending>) {
        let code = || {
            if !object.is_unloadable() {
                self.take_image(py, object)?;
            }
            let is_inner = matches!(unit.cause, Cause::Get { .. });
            let must_thaw = !is_inner && self.host().begin_freezing(py)?;
            let result = enter(Mode::Change(Arc::clone(object)));
            if must_thaw {
                self.host().thaw(py)?;
            }
            match result {
                Err(Failure::Raised(error)) => Err(error),
                other => Ok(other),
            }
        };
        let is_clients_call = matches!(unit.cause, Cause::Client { .. });
        if is_clients_call && self.savepoints.is_in_group() {
            // If the call fails, the whole group is undone, and its calls run again singly.
            let result = code();
            drop(self.savepoints.take_kept());
            return (result.unwrap_or_else(|error| Err(error.into())), None);
        }
        let has_failed = |it: &Result<T, Failure>| !it.as_ref().is_ok_and(|it| !it.is_failure());
        let (result, ending) =
            all_or_nothing::run(py, self, Owner::Call, is_clients_call, code, has_failed);
        if is_clients_call && ending == Ending::Kept && self.savepoints.count() == 0 {
            // The step would drop the events of a call that has raised.
            self.outbox.end(true);
        }
        (result.unwrap_or_else(|error| Err(error.into())), Some(ending))
    }

    /// Checks whether a unit may begin at all: its method may be blocked, or the unit may exceed
    /// the limits for inner calls. Also copies the arguments of an inner call.
    fn admit<'py, T>(
        &self,
        py: Python<'py>,
        duties: Duties,
        unit: &mut Unit<'_, 'py, T>,
    ) -> Result<(), Failure> {
        if duties.block == Block::Postpone && self.is_blocked(unit) {
            return Err(Failure::Refused(Refusal::ObjectCrashed));
        }
        if duties.block == Block::Raise && self.is_blocked(unit) {
            return Err(blocked(py, &format!("{}.{}", unit.key.class.name, unit.method)).into());
        }
        if duties.nesting == Nesting::Outermost && self.savepoints.depth() == 0 {
            self.used.clear();
        }
        if let Cause::Get { outer, .. } = unit.cause {
            if duties.nesting == Nesting::Row {
                self.used.add(unit.key)?;
            } else {
                self.count_use(py, unit.key)?;
            }
            nesting::check_depth(outer)?;
            unit.arguments = nesting::copy_arguments(self.objects.plain(), &unit.arguments)?;
        }
        Ok(())
    }

    fn begin_limit<T>(&self, duties: Duties, unit: &Unit<'_, '_, T>) {
        let Unit { key, method, .. } = unit;
        match duties.limit {
            Limit::OfOuter => {}
            Limit::OfStep => self.activity.begin_call(unit.client_call()),
            Limit::Own(kind) => self.activity.begin_next(kind, key, method),
            Limit::OwnUnmeasured(kind) => self.activity.begin_next_unmeasured(kind, key, method),
        }
    }

    fn begin_history<T>(&self, duties: Duties, unit: &Unit<'_, '_, T>) {
        let Unit { key, method, arguments, .. } = unit;
        match duties.history {
            History::None => {}
            History::OwnRecord => {
                self.notes.begin_timer_or_hook(key, method, arguments, unit.session());
            }
            History::InnerRecord => {
                let is_read = matches!(unit.access, Access::Only(Mode::Read));
                self.notes.begin_inner(key, method, arguments, is_read);
            }
        }
    }

    /// Loads the object of a unit that has begun, and returns the mode for its frame. Fails if the
    /// unit's code must not run: if it is skipped or blocked, or if the fencing token that guards
    /// the call is invalid.
    fn prepare<T>(
        &self,
        py: Python<'_>,
        duties: Duties,
        unit: &Unit<'_, '_, T>,
    ) -> Result<Mode, Failure> {
        let has_own_place = matches!(duties.limit, Limit::Own(_) | Limit::OwnUnmeasured(_));
        if has_own_place && self.follow_verdict() {
            return Err(skipped().into());
        }
        let mode = match &unit.access {
            Access::Change => Mode::Change(self.load(py, duties, unit)?),
            Access::LoggedRead => {
                self.load(py, duties, unit)?;
                Mode::Read
            }
            Access::Only(mode) => mode.clone(),
        };
        if duties.block == Block::Refuse && self.is_blocked(unit) {
            return Err(Failure::Refused(Refusal::ObjectCrashed));
        }
        if duties.checks_guard
            && let Some(guard) = &unit.client_call().guard
        {
            self.check_guard(py, guard)?;
        }
        Ok(mode)
    }

    fn load<T>(
        &self,
        py: Python<'_>,
        duties: Duties,
        unit: &Unit<'_, '_, T>,
    ) -> PyResult<Arc<Object>> {
        let key = unit.key;
        if duties.loading == Loading::WithinQuota && !unit.may_create() && !self.objects.exists(key)
        {
            return Err(over_quota(py, &key.name));
        }
        let object = self.change(py, key)?;
        if duties.loading == Loading::WithImage && !Switch::is_on() {
            self.take_image(py, &object)?;
        }
        Ok(object)
    }

    /// Refuses the call unless the guarding object confirms the fencing token. The object's hook
    /// may only read its own object, because other objects could have overdue timers that would end
    /// the lease.
    fn check_guard(&self, py: Python<'_>, guard: &Guard) -> Result<(), Failure> {
        let key = self.objects.classes().key(&guard.object)?;
        let instance = self.objects.find_loaded(py, &key)?.instance(py);
        let unit = Unit::new(py, Kind::Inspection, &key, Access::Only(Mode::Inspect));
        let Done(is_valid) = self.run(py, unit, |_, _| {
            key.class.python.guards(py, instance, &key.name, guard.token).map(Done)
        })?;
        if is_valid { Ok(()) } else { Err(Failure::Refused(guard.refusal())) }
    }

    fn end_history<'py>(
        &self,
        py: Python<'py>,
        duties: Duties,
        result: &mut Result<impl Output<'py>, Failure>,
    ) {
        if duties.history == History::None {
            return;
        }
        let ending = match result {
            Ok(output) => Ok(&*output.value().expect("only the result for a client is encoded")),
            Err(Failure::Raised(error)) => Err(&*error),
            Err(Failure::Refused(_)) => unreachable!("only a client's call is refused once begun"),
        };
        self.notes.end(py, ending);
    }

    fn end_events(&self, duties: Duties, earlier: usize, has_succeeded: bool) {
        match duties.events {
            Events::Publish => self.outbox.end(has_succeeded),
            Events::DropOnFailure if !has_succeeded => self.outbox.truncate(earlier),
            Events::DropOnFailure | Events::OfOuter => {}
        }
    }

    /// Handles an exception of a unit's code. An inner call passes a copy of the exception to the
    /// calling method. Other units pass it to their function `recover`, if they have one.
    fn recover<T>(
        &self,
        py: Python<'_>,
        duties: Duties,
        unit: &mut Unit<'_, '_, T>,
        error: PyErr,
    ) -> PyResult<T> {
        if matches!(duties.nesting, Nesting::Inner | Nesting::Row) {
            return Err(nesting::copy_error(py, self.host(), &error));
        }
        match &mut unit.recover {
            Some(recover) => recover(error),
            None => Err(error),
        }
    }

    /// Finishes a unit: removes the objects whose removal was waiting for its end. After an inner
    /// call, also collects the parked calls that it has woken in another object.
    fn leave<T>(&self, py: Python<'_>, duties: Duties, unit: &Unit<'_, '_, T>) -> PyResult<()> {
        if duties.removals == Removals::All {
            self.finish_removals(py)?;
        }
        let Cause::Get { outer, .. } = unit.cause else { return Ok(()) };
        if duties.removals == Removals::OwnObject
            && outer.changed().is_some()
            && !self.frames().is_changing(unit.key)
            && self.removals.take(unit.key)
        {
            self.remove(py, unit.key)?;
        }
        self.woken.turn_to(py, self.host(), &outer.key)
    }

    fn end_limit(&self, duties: Duties) {
        if duties.limit != Limit::OfOuter {
            self.activity.end_unit();
        }
    }

    fn is_blocked<T>(&self, unit: &Unit<'_, '_, T>) -> bool {
        self.objects.headers().is_blocked(unit.key, unit.method)
    }

    /// Returns whether the cluster has agreed to skip the running unit. If so, also applies the
    /// blocks of methods that came with that decision.
    fn follow_verdict(&self) -> bool {
        let Some(verdict) = self.activity.verdict() else { return false };
        self.objects.headers().set_blocks(self.objects.classes(), &verdict.blocks);
        true
    }
}

/// The methods that change objects. They are used inside of units, and between them.
impl Runner {
    /// Returns an object that the running step may change, and marks it as changed. If the object
    /// does not exist, the result has no instance.
    pub(crate) fn change(&self, py: Python<'_>, key: &Key) -> PyResult<Arc<Object>> {
        self.woken.turn_to(py, self.host(), key)?;
        if Switch::is_on() {
            changes::begin(py, &self.objects, key)?;
        }
        self.objects.change(py, key)
    }

    /// Returns the waits (the parked calls, timers and locks) of a changed object, for one change
    /// of them. Don't keep the result: the runner notices woken calls only in the object for which
    /// this was last called.
    pub(crate) fn waits(&self, py: Python<'_>, object: &Arc<Object>) -> PyResult<ObjectWaits> {
        self.woken.watch(py, self.host(), object)?;
        if let Some(waits) = object.waits(py) {
            return Ok(waits);
        }
        let waits = self.host().new_waits(py)?;
        object.set_waits(Some(waits.clone_ref(py)));
        self.objects.wait_indexes().invalidate(object);
        Ok(waits)
    }

    /// Passes the waits (the parked calls, timers and locks) of an object to `change`. This runs in
    /// a frame of the object, because its locks may wake parked calls during the change.
    pub(crate) fn change_waits<T>(
        &self,
        py: Python<'_>,
        key: &Key,
        change: impl FnOnce(ObjectWaits) -> PyResult<T>,
    ) -> PyResult<T> {
        let object = self.change(py, key)?;
        self.upkeep(py, &object, |_| change(self.waits(py, &object)?))
    }

    /// Copies an object into the innermost savepoint, so that its next changes can be undone. Use
    /// this outside of the object's frame; inside of it, use `undo::prepare`.
    pub(crate) fn take_image(&self, py: Python<'_>, object: &Arc<Object>) -> PyResult<()> {
        self.upkeep(py, object, |_| undo::prepare(py, self, object))
    }

    /// Runs the driver's own `work` on a changed object, in a frame of that object. The frame is
    /// needed because the work may reach code of the user.
    pub(crate) fn upkeep<T>(
        &self,
        py: Python<'_>,
        object: &Arc<Object>,
        work: impl FnOnce(&Frame) -> PyResult<T>,
    ) -> PyResult<T> {
        let access = Access::Only(Mode::Change(Arc::clone(object)));
        let unit = Unit::new(py, Kind::Upkeep, &object.key, access);
        let Done(result) = self.run(py, unit, |frame, _| work(frame).map(Done))?;
        Ok(result)
    }

    /// Collects the parked calls that have ended in the object that the step has changed last.
    pub(crate) fn collect_woken(&self, py: Python<'_>) -> PyResult<()> {
        self.woken.collect(py, self.host())
    }

    /// Counts an object that a method uses through `concoord.get`. Fails if the call uses too many
    /// objects, or if too little stack is left.
    pub(crate) fn count_use(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        stack::check(py, self.host())?;
        self.used.add(key)
    }

    /// Removes an object now, with its index entries and items, and fails its parked calls. Returns
    /// whether the object existed.
    pub(crate) fn remove(&self, py: Python<'_>, key: &Key) -> PyResult<bool> {
        if !self.objects.exists(key) {
            return Ok(false);
        }
        let object = self.change(py, key)?;
        if object.is_unloadable() {
            for id in unloadable::prepare_removal(&self.objects, &object) {
                let value = exception(py, &removed(py, &key.name)).unbind();
                self.woken.add(WokenCall { id, key: key.clone(), method: String::new(), value });
            }
        }
        self.objects.replace(&object, None);
        unused_items::take_all_out(py, self, key, b"")?;
        self.frames().replace_open_items(key, None);
        let ancestry = references::ancestry(py, &self.objects, &object)?;
        if ancestry == Ancestry::Unknown {
            self.host().warn_of_distant_erasure(py, &key.class.name)?;
        }
        let is_erasure = ancestry == Ancestry::Erased;
        if !is_erasure {
            references::note_removal(&self.objects, key);
        }
        index_entries::delete(&self.objects, &object);
        mappings::drop_all(&self.objects, &object);
        if is_erasure {
            self.new_cascades.add_erased(key);
        }
        if !references::children(py, &self.objects, key, OnRemove::Cascade, 1)?.is_empty()
            || (is_erasure && !references::started_jobs(py, &self.objects, key, 1)?.is_empty())
        {
            self.begin_cascade(key, is_erasure);
        }
        if object.has_waits() {
            let error = exception(py, &removed(py, &key.name));
            self.change_waits(py, key, |waits| waits.forget_object(py, &error, None))?;
        }
        Ok(true)
    }

    /// Schedules the removal of an object for the moment when its running methods have ended.
    pub(crate) fn remove_later(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        if !self.removals.contains(key) {
            references::check_removal(py, &self.objects, key)?;
            self.notes.add_removal(key);
            self.removals.add(key);
        }
        Ok(())
    }

    /// Makes the step remove the children of `parent` after its own work, provided that the parent
    /// no longer exists then. For an erasure, call this before the parent's `__concoord_removing__`
    /// runs, so that the children which this hook removes are erased too.
    pub(crate) fn begin_cascade(&self, parent: &Key, is_erasure: bool) {
        let headers = self.objects.headers();
        headers.begin_cascade(parent);
        headers.change_cascade(parent, |cascade| cascade.is_erasure |= is_erasure);
        self.new_cascades.add_parent(parent);
    }

    /// Removes the objects whose removal was scheduled by [`Runner::remove_later`].
    fn finish_removals(&self, py: Python<'_>) -> PyResult<()> {
        for key in self.removals.take_all().iter().rev() {
            self.remove(py, key)?;
        }
        Ok(())
    }
}

/// The constructor, and access to the parts of the runner.
impl Runner {
    pub(crate) fn new(
        py: Python<'_>,
        host: Host,
        records: Arc<Records>,
        activity: Arc<Activity>,
    ) -> PyResult<Self> {
        let entrance = Entrance::default();
        let frames = Arc::clone(entrance.frames());
        let objects = Objects::open(py, host, records, frames, Arc::clone(&activity))?;
        let notes = Notes::new(objects.host().with_marks(py, BTreeMap::new())?);
        Ok(Self {
            warning_signs: objects.host().warning_signs(py)?,
            new_cascades: NewCascades::default(),
            objects,
            activity,
            entrance,
            context: Context::default(),
            savepoints: Savepoints::default(),
            outbox: Outbox::default(),
            woken: Woken::default(),
            notes,
            used: UsedObjects::default(),
            removals: PendingRemovals::default(),
        })
    }

    pub(crate) const fn objects(&self) -> &Objects {
        &self.objects
    }

    pub(crate) const fn host(&self) -> &Host {
        self.objects.host()
    }

    pub(crate) fn activity(&self) -> &Activity {
        &self.activity
    }

    pub(crate) fn frames(&self) -> &Frames {
        self.entrance.frames()
    }

    pub(crate) const fn context(&self) -> &Context {
        &self.context
    }

    pub(crate) fn rules(&self) -> Rules {
        self.objects.rules()
    }

    pub(crate) const fn savepoints(&self) -> &Savepoints {
        &self.savepoints
    }

    pub(crate) const fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    pub(crate) const fn notes(&self) -> &Notes {
        &self.notes
    }

    pub(crate) const fn new_cascades(&self) -> &NewCascades {
        &self.new_cascades
    }

    pub(crate) const fn removals(&self) -> &PendingRemovals {
        &self.removals
    }
}
