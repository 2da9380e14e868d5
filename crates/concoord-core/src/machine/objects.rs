//! The objects that live in the replica's process, built-in and embedded: their steps, and the
//! effects of these.
//!
//! The first call of an object creates it. After each step, an object in its initial state is
//! deleted, since the next call creates it again. It stays if it has parked calls, timers or
//! watchers, if it was created with arguments, or if the cluster was founded with it. The counter with
//! which a folder is founded stays, too, but is hidden until a client uses it.
//!
//! A method that has to wait returns `Reply::Parked`, and a later step ends the call with
//! `Context::answer`. When a session ends, its parked calls are cancelled first
//! (`Object::cancelled`), and then each object releases what the session holds (`Object::lost`).

mod undo_log;

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use concoord_protocol::call::{Call, CallId, ObjectName, Outcome, Refusal, SessionId};
use concoord_protocol::interface::INIT;
use concoord_protocol::state_part::StatePart;
use concoord_protocol::value::{Arguments, EncodedArguments, Exception, SizeLimit, Value, zones};
use concoord_protocol::version::Version;

use super::applying::{Applying, Effect, outcome_of, raised};
use super::catalog::FoundClass;
use super::directory::{Directory, ObjectId};
use super::inspection;
use super::own_acts::WaitEnd;
use super::records::{Loading, Saving};
use super::state::State;
use super::stored_objects::{self, Instances};
use super::waits::Due;
use super::watch_calls;
use crate::builtin::{counter, keyspace, map};
use crate::classes::{Class, Classes};
use crate::error::RestoreError;
use crate::object::{BoundCall, Context, Object, ObjectEffect, Output, Reply, Step};
use crate::old_versions::machine as version1;
use crate::old_versions::zones as version5;

/// The objects of this replica, without the hosted ones. A parameter `class` is the present name of
/// a class that the catalog has.
pub(crate) struct Objects {
    classes: Classes,
    instances: Instances,
    /// The sum of [`Object::items`], without those that a constructor has added.
    pub(super) items: usize,
}

/// How far a method has run.
enum Ran {
    Ended(Outcome),
    /// The call waits, at most until that log time.
    Parked(Option<u64>),
}

/// Whether the first object of a cluster only keeps a hosted class from being the default class. Each
/// folder is founded with such a counter.
pub(super) fn is_placeholder(state: &State, first: &dyn Object) -> bool {
    state.catalog.has_worker() && first.interface().class == counter::CLASS && first.is_initial()
}

/// The instances.
impl Objects {
    /// Starts with the first object of a cluster, if its class is in the registry.
    pub(super) fn new(classes: Classes, default_class: &str) -> Self {
        let first = classes.get(default_class).map(|class| (ObjectId::FIRST, class.create()));
        Self { classes, instances: BTreeMap::from_iter(first).into(), items: 0 }
    }

    pub(super) const fn classes(&self) -> &Classes {
        &self.classes
    }

    fn get(&self, id: Option<ObjectId>) -> Option<&dyn Object> {
        self.instances.get(&id?).map(AsRef::as_ref)
    }

    /// Whether the object exists. An object that is only watched has an id, but does not exist.
    pub(super) fn exists(&self, id: Option<ObjectId>) -> bool {
        self.get(id).is_some()
    }

    /// Whether the object exists for clients: it is not just kept for its watchers.
    pub(super) fn is_listed(&self, state: &State, id: ObjectId) -> bool {
        if self.is_hidden(state, id) {
            return false;
        }
        self.instances.get(&id).is_some_and(|object| {
            state.watches.count(id) == 0
                || !object.is_initial()
                || id == ObjectId::FIRST
                || state.directory.configured.contains_key(&id)
        })
    }

    /// Whether this is the counter that a folder was founded with, and no client uses it.
    pub(super) fn is_hidden(&self, state: &State, id: ObjectId) -> bool {
        id == ObjectId::FIRST
            && state.view.version >= Version::V6
            && !state.directory.configured.contains_key(&id)
            && self.get(Some(id)).is_some_and(|object| is_placeholder(state, object))
    }

    /// Creates an object in its initial state; `None` if this program lacks the class.
    fn fresh(&self, class: &str) -> Option<Box<dyn Object>> {
        self.classes.get(class).map(Class::create)
    }

    /// Describes an object. If it does not exist, describes a new one of that class.
    pub(super) fn describe(
        &self,
        id: Option<ObjectId>,
        class: FoundClass<'_>,
    ) -> Vec<(&'static str, Value)> {
        // This program may have registered a class of the same name, and the others not.
        if class.is_hosted() {
            return Vec::new();
        }
        let found = self.get(id).map(Object::describe);
        found.or_else(|| Some(self.fresh(class.name())?.describe())).unwrap_or_default()
    }

    /// Shows a part of the state of an object. If it does not exist, shows a new one of that class.
    pub(super) fn inspect(
        &self,
        id: Option<ObjectId>,
        class: FoundClass<'_>,
        part: &StatePart,
    ) -> Result<Value, Exception> {
        let show = |object: &dyn Object| inspection::show(object, class, part);
        match self.get(id) {
            Some(object) => show(object),
            None => show(&*self.fresh(class.name()).expect("a replica that lacks a class stops")),
        }
    }

    pub(super) fn removal_error(&self, id: ObjectId) -> Option<Exception> {
        self.get(Some(id))?.removal_error()
    }

    /// Whether objects of that class send changes. Objects of hosted classes do.
    pub(super) fn sends_changes(&self, class: FoundClass<'_>) -> bool {
        class.is_hosted() || self.fresh(class.name()).is_some_and(|object| object.sends_changes())
    }

    /// Whether the fencing token is valid: what was acquired with it is still held.
    pub(super) fn guards(&self, state: &State, name: &ObjectName, token: u64) -> bool {
        self.get(state.find(name)).is_some_and(|object| object.guards(token))
    }

    /// Encodes all objects.
    pub(crate) fn encode(&self) -> Vec<(ObjectId, Bytes)> {
        self.instances.iter().map(|(id, object)| (*id, object.snapshot().into())).collect()
    }

    /// Replaces all objects by the encoded ones. After an error they are unchanged.
    pub(super) fn restore(
        &mut self,
        encoded: Vec<(ObjectId, Bytes)>,
        directory: &Directory,
    ) -> Result<(), RestoreError> {
        let mut instances = BTreeMap::new();
        for (id, state) in encoded {
            let mut object = stored_objects::create(id, directory, &self.classes)?;
            object.restore(&state)?;
            instances.insert(id, object);
        }
        self.replace(instances.into());
        Ok(())
    }

    pub(super) fn replace(&mut self, instances: Instances) {
        self.items = instances.values().map(|object| object.items()).sum();
        self.instances = instances;
    }

    fn drop_instance(&mut self, id: ObjectId) -> Option<Box<dyn Object>> {
        let object = self.instances.remove(&id)?;
        self.items = self.items.saturating_sub(object.items());
        Some(object)
    }

    /// Adds the objects that have changed to a checkpoint.
    pub(super) fn save(&mut self, to: &mut Saving) {
        stored_objects::save(&mut self.instances, to);
    }

    /// Replaces all objects with the objects of a checkpoint. After an error they are unchanged.
    pub(super) fn load(
        &mut self,
        from: Loading<'_>,
        directory: &Directory,
    ) -> Result<(), RestoreError> {
        self.replace(stored_objects::load(from, directory, &self.classes)?);
        Ok(())
    }

    /// Deletes an object of any class with its name. The calls that are parked in this process raise
    /// `ObjectRemovedError`, which shows `name`.
    pub(crate) fn remove(&mut self, at: &mut Applying<'_>, id: ObjectId, name: &ObjectName) {
        // The object does not learn that these calls end: it would let others proceed in their
        // place.
        for parked in at.state.waits.at(id) {
            at.state.waits.unpark(parked);
            let is_watch = at.state.watches.unpark(id, parked);
            let words = format!("{name} was removed");
            let outcome = raised(Exception::of("concoord.exception", "ObjectRemovedError", words));
            at.record_wait_end((!is_watch).then_some(name), parked, WaitEnd::Answered(&outcome));
            at.finish_parked(parked, outcome);
        }
        at.state.waits.remove(id);
        at.state.watches.remove(id);
        // No event says what the object has lost.
        at.state.events.stop_publishing(name);
        at.state.directory.remove(id);
        self.drop_instance(id);
    }

    /// Deletes an object in its initial state: the next call creates it again. An object stays if
    /// it is watched, has parked calls or timers, or was created with arguments or with the cluster.
    pub(super) fn delete_if_initial(&mut self, state: &mut State, id: ObjectId) {
        if self.is_unneeded(state, id) && state.waits.is_idle(id) {
            state.directory.remove(id);
            self.drop_instance(id);
        }
    }

    /// Whether an object is like a new one, and has no watchers.
    fn is_unneeded(&self, state: &State, id: ObjectId) -> bool {
        let is_initial = match self.instances.get(&id) {
            Some(object) => id != ObjectId::FIRST && object.is_initial(),
            // It was only watched, or it is a hosted one.
            None => !version1::needs_name(state, id),
        };
        is_initial && !state.directory.configured.contains_key(&id) && state.watches.count(id) == 0
    }
}

/// Calls.
impl Objects {
    /// Runs a call. Creates its object if that does not exist.
    pub(super) fn call(&mut self, at: &mut Applying<'_>, class: &str, call: &Call) {
        self.run(at, class, call, &call.method);
    }

    /// Runs that method with the arguments of a call. Returns whether it has returned a result.
    fn run(&mut self, at: &mut Applying<'_>, class: &str, call: &Call, method: &str) -> bool {
        let id = call.id();
        let object = match at.state.directory.find_or_add(class, &call.object.name) {
            Ok(object) => object,
            Err(refusal) => {
                let outcome = Outcome::Refused(refusal);
                at.record_call(class, call, Some(&outcome));
                at.finish(id, outcome);
                return false;
            }
        };
        let warnings = self.warnings(at.state, class, Some(object), call);
        let (ran, effects) = self.execute(at, (class, object), call, method);
        let mut outcome = match ran {
            Ran::Ended(outcome) => outcome,
            Ran::Parked(until) => {
                self.park(at, (class, object), (call, until), effects);
                return false;
            }
        };
        let has_returned = matches!(outcome, Outcome::Returned(_));
        at.record_call(class, call, Some(&outcome));
        // The warning of a reset is about its effect.
        if has_returned || method != INIT {
            outcome.add_warnings(&warnings);
        }
        at.finish(id, outcome);
        if has_returned {
            at.state.publish(object, &effects);
        }
        self.apply_unpublished(at, object, effects);
        has_returned
    }

    /// Runs the method on an object that has a name. The caller must apply the effects.
    fn execute(
        &mut self,
        at: &mut Applying<'_>,
        (class, object): (&str, ObjectId),
        call: &Call,
        method: &str,
    ) -> (Ran, Vec<ObjectEffect>) {
        self.instances.get_or_insert_with(object, || {
            self.classes.get(class).expect("a replica that lacks a class stops").create()
        });
        // Only its own tokens concern the object.
        let guard = call.guard.as_deref().filter(|it| at.state.find(&it.object) == Some(object));
        if let Err(error) = self.check_key_class(at.state, Some(object), call) {
            return (Ran::Ended(raised(error)), Vec::new());
        }
        let version = at.state.view.version;
        let plain = without_zones(&self.classes, class, call, version);
        let arguments = EncodedArguments::split(plain.as_ref().unwrap_or(&call.arguments));
        let made = self.step(at, object, (call.id(), call.thread), |instance, context| {
            context.guard = guard.map(|guard| guard.token);
            arguments.as_ref().map(|arguments| {
                let (interface, limit) =
                    (instance.interface(), version1::logged_result_limit(version));
                instance.run(
                    &BoundCall::encoded(interface, method, arguments, limit, version)?,
                    context,
                )
            })
        });
        let (result, effects) = made.expect("the object was just created");
        // An object with other arguments is not like a new one, even in its initial state.
        if let (INIT, Ok(Ok(_)), Ok(arguments)) = (method, &result, &arguments) {
            at.state.directory.configure(object, *arguments != EncodedArguments::default());
        }
        let outcome = match result {
            Ok(Ok(Reply::Parked { until })) => return (Ran::Parked(until), effects),
            Ok(Ok(Reply::Value(value))) => outcome_of(Ok(value)),
            Ok(Ok(Reply::Encoded(bytes))) => outcome_of(Ok(Output::Encoded(bytes))),
            Ok(Err(exception)) => raised(exception),
            Err(error) => Outcome::Refused(Refusal::Malformed(error.to_string())),
        };
        (Ran::Ended(outcome), effects)
    }

    fn park(
        &mut self,
        at: &mut Applying<'_>,
        (class, object): (&str, ObjectId),
        (whole, until): (&Call, Option<u64>),
        effects: Vec<ObjectEffect>,
    ) {
        let call = whole.id();
        if at.state.sessions.park(call.session, call.sequence) {
            at.record_call(class, whole, None);
            let since = at.state.now();
            at.state.waits.park(call, object, until, since);
            at.emit(Effect::Parked(call));
            self.apply_effects(at, object, effects);
        } else {
            at.record_call(class, whole, Some(&Outcome::Refused(Refusal::TooManyCalls)));
            self.apply_effects(at, object, effects);
            // The object has queued the call, and must forget it.
            self.give_up(at, object, call);
            at.refuse(call, Refusal::TooManyCalls);
        }
    }

    /// Creates an object with the arguments of a call, unless it exists.
    pub(super) fn create(&mut self, at: &mut Applying<'_>, class: &str, call: &Call) {
        // An object that is only watched has a name, but does not exist yet.
        let known = at.state.directory.find(class, &call.object.name);
        if let Some(object) = self.get(known.filter(|id| !self.is_hidden(at.state, *id))) {
            at.finish(call.id(), self.answer_creation(object, call));
        } else if !self.run(at, class, call, INIT)
            && let Some(id) = at.state.directory.find(class, &call.object.name)
            && !self.is_hidden(at.state, id)
        {
            // The arguments were refused, so the next attempt must find no object.
            self.drop_instance(id);
            if known.is_none() {
                at.state.directory.remove(id);
            }
        }
    }

    /// Answers a request to create an object that exists.
    fn answer_creation(&self, object: &dyn Object, call: &Call) -> Outcome {
        match Arguments::decode(&call.arguments) {
            Ok(arguments) => outcome_of(self.check_limit(object, &call.object, &arguments)),
            Err(error) => Outcome::Refused(Refusal::Malformed(error.to_string())),
        }
    }

    /// Checks that an existing object has the limit that these arguments would give a new one.
    /// Returns False, which tells the client that the object existed.
    ///
    /// # Errors
    /// `LimitError` if the limits differ, and any exception that the arguments themselves cause.
    fn check_limit(
        &self,
        object: &dyn Object,
        name: &ObjectName,
        arguments: &Arguments,
    ) -> Result<Value, Exception> {
        let mut fresh = self.fresh(&object.interface().class).expect("the registry has created it");
        let mut unused = Vec::new();
        let mut context = Context::new(Step::default(), CallId::default(), 0, &mut unused);
        // Only the class knows which limit the arguments mean.
        fresh.apply(INIT, arguments, &mut context)?;
        match (object.limit(), fresh.limit()) {
            (Some((word, limit)), Some((_, wanted))) if limit != wanted => {
                let words = format!("{name} was made with {word}={limit}, not {wanted}");
                Err(Exception::of("concoord.exception", "LimitError", words))
            }
            _ => Ok(false.into()),
        }
    }

    /// Runs a call that only reads. An object that does not exist gives the result of a new one,
    /// and is not created.
    pub(super) fn read(
        &self,
        state: &State,
        class: &str,
        call: &Call,
        limit: SizeLimit,
    ) -> Outcome {
        let plain = without_zones(&self.classes, class, call, state.view.version);
        let arguments = match EncodedArguments::split(plain.as_ref().unwrap_or(&call.arguments)) {
            Ok(arguments) => arguments,
            Err(error) => return Outcome::Refused(Refusal::Malformed(error.to_string())),
        };
        let read = |object: &dyn Object| {
            let (interface, version) = (object.interface(), state.view.version);
            object.query(&BoundCall::encoded(interface, &call.method, &arguments, limit, version)?)
        };
        let id = state.directory.find(class, &call.object.name);
        if let Err(error) = self.check_key_class(state, id, call) {
            return raised(error);
        }
        let mut outcome = outcome_of(match self.get(id) {
            Some(object) => read(object),
            None => read(&*self.fresh(class).expect("a replica that lacks a class stops")),
        });
        outcome.add_warnings(&self.warnings(state, class, id, call));
        outcome
    }

    /// Fails if a change of the class of a key may hide a stored key from this call.
    fn check_key_class(
        &self,
        state: &State,
        object: Option<ObjectId>,
        call: &Call,
    ) -> Result<(), Exception> {
        let warning = self.get(object).and_then(|object| object.warning(call, &|_| false));
        match warning.filter(|it| it.is_error(state.view.version)) {
            Some(warning) => Err(Exception::builtin("TypeError", warning.to_string())),
            None => Ok(()),
        }
    }

    pub(super) fn warnings(
        &self,
        state: &State,
        class: &str,
        object: Option<ObjectId>,
        call: &Call,
    ) -> Vec<String> {
        if state.view.version < Version::V4 {
            return Vec::new();
        }
        if let Some(warning) = version5::lost_zone(class, call, state.view.version) {
            return vec![warning.into()];
        }
        let is_open = |session| state.sessions.contains(session);
        let warning = self.get(object).and_then(|object| object.warning(call, &is_open));
        let warning = warning.filter(|it| !it.is_error(state.view.version));
        warning.iter().map(ToString::to_string).collect()
    }
}

/// Steps.
impl Objects {
    /// Runs a step of an object. Returns its result and effects, or `None` if the object does not
    /// exist.
    fn step<T>(
        &mut self,
        at: &mut Applying<'_>,
        object: ObjectId,
        (call, thread): (CallId, u64),
        run: impl FnOnce(&mut dyn Object, &mut Context<'_>) -> T,
    ) -> Option<(T, Vec<ObjectEffect>)> {
        let step = at.next_step();
        let instance = self.instances.get_mut(&object)?;
        let mut effects = Vec::new();
        let mut context = Context::new(step, call, thread, &mut effects);
        context.is_watched = at.state.watches.count(object) > 0 || at.state.is_publishing(object);
        let items = instance.items();
        let made = run(instance.as_mut(), &mut context);
        self.items = (self.items + instance.items()).saturating_sub(items);
        at.state.step = context.last_step();
        Some((made, effects))
    }

    /// Moves the revision of etcd's keys to the present step number. Clients
    /// may have seen revisions that this state lacks, and their watchers would skip as many new ones.
    pub(super) fn skip_lost_revisions(&mut self, at: &mut Applying<'_>) {
        let found = at.state.directory.find(keyspace::CLASS, keyspace::ETCD_OBJECT);
        // It can be removed only as long as no replica has served it to etcd's clients.
        let Some(object) = found.filter(|id| self.removal_error(*id).is_some()) else { return };
        let last_step = at.state.step;
        self.step_without_reply(at, object, CallId::default(), |keys, context| {
            keys.skip_lost_steps(last_step, context);
        });
    }

    /// Tells each keyspace that an outage of this length has ended.
    pub(super) fn end_outage(&mut self, at: &mut Applying<'_>, length_ms: u64) {
        let keyspaces = at.state.directory.of_class(keyspace::CLASS, Bound::Unbounded);
        for object in Vec::from_iter(keyspaces.map(|(_, id)| id)) {
            self.step_without_reply(at, object, CallId::default(), |keys, context| {
                keys.end_outage(length_ms, context);
            });
        }
    }

    /// Runs a step that has no result.
    fn step_without_reply(
        &mut self,
        at: &mut Applying<'_>,
        object: ObjectId,
        call: CallId,
        step: impl FnOnce(&mut dyn Object, &mut Context<'_>),
    ) {
        if let Some(((), effects)) = self.step(at, object, (call, 0), step) {
            self.apply_effects(at, object, effects);
        }
    }

    /// Publishes the changes of a step, and applies its effects.
    fn apply_effects(
        &mut self,
        at: &mut Applying<'_>,
        object: ObjectId,
        effects: Vec<ObjectEffect>,
    ) {
        at.state.publish(object, &effects);
        self.apply_unpublished(at, object, effects);
    }

    /// Applies the effects of a step. Then deletes the object if it is in its initial state again.
    fn apply_unpublished(
        &mut self,
        at: &mut Applying<'_>,
        object: ObjectId,
        effects: Vec<ObjectEffect>,
    ) {
        for effect in effects {
            match effect {
                ObjectEffect::Answer(call, result) => {
                    // If a call was refused because its session has too many parked calls, it was
                    // never parked.
                    if at.state.waits.unpark(call).is_some() {
                        let (name, outcome) = (at.recorded_name(object), outcome_of(result));
                        at.record_wait_end(name.as_ref(), call, WaitEnd::Answered(&outcome));
                        at.finish_parked(call, outcome);
                    }
                }
                ObjectEffect::Hold(session) => {
                    let since = at.state.now();
                    at.state.waits.hold(session, object, since);
                }
                ObjectEffect::Free(session) => at.state.waits.free(session, object),
                ObjectEffect::SetTimer(timer, due) => at.state.waits.set_timer(object, timer, due),
                ObjectEffect::CancelTimer(timer) => at.state.waits.cancel_timer(object, timer),
                ObjectEffect::Notify(change) => watch_calls::notify(at, object, &change),
            }
        }
        self.delete_if_initial(at.state, object);
    }

    /// Fires all timers and ends all waits that are due at the present log time, in order.
    pub(super) fn fire_due(&mut self, at: &mut Applying<'_>) {
        while let Some(due) = at.state.waits.take_due(at.state.clock_ms) {
            match due {
                Due::Timer(object, timer) => self.fire(at, object, timer),
                Due::Deadline(call) => {
                    let Some(object) = at.state.waits.unpark(call) else { continue };
                    let made = self.step(at, object, (call, 0), |instance, context| {
                        instance.timed_out(call, context)
                    });
                    let Some((result, effects)) = made else { continue };
                    let (name, outcome) = (at.recorded_name(object), outcome_of(result));
                    at.record_wait_end(name.as_ref(), call, WaitEnd::TimedOut(&outcome));
                    at.finish_parked(call, outcome);
                    self.apply_effects(at, object, effects);
                }
            }
        }
    }

    fn fire(&mut self, at: &mut Applying<'_>, object: ObjectId, timer: u64) {
        let name = at.recorded_name(object);
        // Only its change says which key has expired. Other classes might notice that they are watched.
        let is_map = name.as_ref().is_some_and(|name| name.class == map::CLASS);
        let made = self.step(at, object, Default::default(), |instance, context| {
            let is_watched = context.is_watched;
            context.is_watched |= is_map;
            instance.timer_fired(timer, context);
            is_watched
        });
        let Some((is_watched, mut effects)) = made else { return };
        at.record_timer(name.as_ref(), &effects, is_map);
        effects.retain(|it| is_watched || !is_map || !matches!(it, ObjectEffect::Notify(_)));
        self.apply_effects(at, object, effects);
    }

    /// Ends the wait of a parked call, if it still waits.
    pub(super) fn unpark(&mut self, at: &mut Applying<'_>, call: CallId) {
        if let Some(object) = at.state.waits.unpark(call)
            && !at.state.watches.unpark(object, call)
        {
            at.record_wait_end(at.recorded_name(object).as_ref(), call, WaitEnd::GivenUp);
            self.give_up(at, object, call);
        }
    }

    /// Tells an object that a parked call no longer waits.
    fn give_up(&mut self, at: &mut Applying<'_>, object: ObjectId, call: CallId) {
        self.step_without_reply(at, object, call, |instance, context| {
            instance.cancelled(call, context);
        });
    }

    /// Makes an object release what a session holds, since the session has ended.
    pub(super) fn release_session(
        &mut self,
        at: &mut Applying<'_>,
        object: ObjectId,
        session: SessionId,
    ) {
        at.record_release(object, session);
        let call = CallId { session, sequence: 0 };
        self.step_without_reply(at, object, call, |instance, context| {
            instance.lost(session, context);
        });
    }
}

/// Returns the arguments for an embedded class, if they differ: Rust gets times without their zones.
fn without_zones(classes: &Classes, class: &str, call: &Call, version: Version) -> Option<Bytes> {
    if version < Version::V4 {
        return None;
    }
    let plain = zones::removed(&call.arguments)?;
    (!classes.get(class)?.is_built_in_at(version)).then_some(plain)
}
