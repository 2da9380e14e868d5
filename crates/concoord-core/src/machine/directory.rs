//! The names of objects, and the calls that every object supports.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use concoord_protocol::call::{Access, Call, CallId, Caller, ObjectName, Outcome, Refusal};
use concoord_protocol::code::Code;
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::limits::OBJECTS_MAX;
use concoord_protocol::message::REMOVE;
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{
    Arguments, Collection, EncodedArguments, Exception, SizeLimit, Value, ValueError, ValueWriter,
};
use concoord_protocol::version::Version;
use serde::{Deserialize, Serialize};

use super::builtin_steps::{outcome_of, raised};
use super::parties::as_dict;
use super::watches::Taken;
use super::{Effect, Machine, State};
use crate::object::Output;

/// The id of an object. The cluster numbers them in the order of their creation. The default object
/// has 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ObjectId(pub(crate) u64);

/// Where an object lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// In the core, as built-in objects do.
    Core,
    Worker,
}

/// The names of all objects except the default object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Directory {
    ids: BTreeMap<ObjectName, ObjectId>,
    names: BTreeMap<ObjectId, ObjectName>,
    /// Objects that were created with arguments.
    configured: BTreeSet<ObjectId>,
    /// The number of objects that were ever created.
    made: u64,
}

impl Directory {
    pub(super) fn name(&self, id: ObjectId) -> Option<&ObjectName> {
        self.names.get(&id)
    }

    /// Records whether an object was created with arguments.
    pub(super) fn configure(&mut self, id: ObjectId, with_arguments: bool) {
        if with_arguments {
            self.configured.insert(id);
        } else {
            self.configured.remove(&id);
        }
    }

    fn make(&mut self, name: &ObjectName) -> ObjectId {
        self.made += 1;
        let id = ObjectId(self.made);
        self.ids.insert(name.clone(), id);
        self.names.insert(id, name.clone());
        id
    }

    fn remove(&mut self, name: &ObjectName) -> Option<ObjectId> {
        let id = self.ids.remove(name)?;
        self.names.remove(&id);
        self.configured.remove(&id);
        Some(id)
    }
}

const WATCH: &str = Operation::Watch.method();
const DESCRIBE: &str = Operation::Describe.method();
const LIST: &str = Operation::ListObjects.method();
const HELD: &str = Operation::ListHeld.method();
const REVOKE: &str = Operation::Revoke.method();
const GET_CODE: &str = Operation::GetCode.method();
const GET_INTERFACES: &str = Operation::GetInterfaces.method();
const GET_OUTCOME: &str = Operation::GetOutcome.method();
const UPGRADE: &str = Operation::Upgrade.method();
const CREATE: &str = Operation::Create.method();
/// Maximum names in one reply.
const LISTED_MAX: usize = 1000;

/// Whether this method belongs to no class: every object supports it, or it concerns the whole
/// cluster.
pub(crate) fn is_meta(method: &str) -> bool {
    [WATCH, REMOVE, CREATE, REVOKE, UPGRADE].contains(&method) || is_meta_read(method)
}

/// Whether this is such a method that only reads.
pub(crate) fn is_meta_read(method: &str) -> bool {
    [DESCRIBE, LIST, HELD, GET_CODE, GET_INTERFACES, GET_OUTCOME].contains(&method)
}

impl Machine {
    /// Returns the kind of access that a call needs.
    pub(crate) fn access(&self, call: &Call) -> Access {
        match call.method.as_str() {
            GET_INTERFACES | GET_OUTCOME => Access::Public,
            REVOKE => Access::Revoke,
            GET_CODE | UPGRADE => Access::Code,
            LIST | HELD => Access::List,
            INIT | REMOVE => Access::Reset,
            WATCH => Access::Read,
            _ if self.is_read_only(call) => Access::Read,
            _ => Access::Write,
        }
    }

    /// Returns where objects of that class live; `None` if the cluster hosts none.
    pub(super) fn place_of(&self, class: &str) -> Option<Place> {
        if class.is_empty() || class == self.interface.class {
            let is_built_in = self.built_ins.has_default();
            return Some(if is_built_in { Place::Core } else { Place::Worker });
        }
        if self.code().interfaces.iter().any(|interface| interface.class == class) {
            return Some(Place::Worker);
        }
        concoord_protocol::builtin::interface(class).map(|_| Place::Core)
    }

    /// Whether objects of that class live in the worker.
    pub(crate) fn is_hosted(&self, class: &str) -> bool {
        self.place_of(class) == Some(Place::Worker)
    }

    /// Returns the name as the directory stores it: without the class if that is the class of the
    /// default object.
    pub(crate) fn normalize(&self, name: &ObjectName) -> ObjectName {
        let is_default = name.class == self.interface.class;
        let class = if is_default { String::new() } else { name.class.clone() };
        ObjectName { class, name: name.name.clone() }
    }

    /// Returns the object with that name, if it exists.
    pub(super) fn find(&self, name: &ObjectName) -> Option<ObjectId> {
        if name.is_default() {
            return Some(ObjectId(0));
        }
        // Most names are in normal form already, and need no copy.
        if let Some(id) = self.state.directory.ids.get(name) {
            return Some(*id);
        }
        let name = self.normalize(name);
        if name.is_default() {
            return Some(ObjectId(0));
        }
        self.state.directory.ids.get(&name).copied()
    }

    /// Returns the object with that name, and creates its name if it does not exist.
    pub(super) fn object_id(&mut self, name: &ObjectName) -> Result<ObjectId, Refusal> {
        if let Some(id) = self.find(name) {
            return Ok(id);
        }
        if self.state.directory.ids.len() >= OBJECTS_MAX {
            let words = format!("the cluster already has {OBJECTS_MAX} objects, the maximum");
            return Err(Refusal::NoSuchObject(words));
        }
        let name = self.normalize(name);
        Ok(self.state.directory.make(&name))
    }

    /// Deletes an object in its initial state: the next call creates it again. An object stays if
    /// it is watched, has parked calls or timers, was created with arguments, or lives in a worker.
    pub(super) fn delete_if_initial(&mut self, id: ObjectId) {
        let State { directory, waits, watches, .. } = &self.state;
        if id == ObjectId(0)
            || !self.built_ins.is_initial(id)
            || directory.configured.contains(&id)
            || watches.count(id) > 0
            || !waits.is_idle(id)
        {
            return;
        }
        if let Some(name) = directory.names.get(&id).cloned()
            && self.place_of(&name.class) == Some(Place::Core)
        {
            self.state.directory.remove(&name);
            self.built_ins.remove(id);
        }
    }

    /// Runs a method that every object supports.
    pub(super) fn apply_meta(&mut self, index: u64, call: Call, emit: &mut impl FnMut(Effect)) {
        if call.method == CREATE && !self.normalize(&call.object).is_default() {
            match self.place_of(&call.object.class) {
                // Only the worker knows whether an earlier attempt has failed.
                Some(Place::Worker) => return self.host(index, call, emit),
                // An object that is only watched has a name, but does not exist yet.
                Some(Place::Core) | None => {
                    let known = self.find(&call.object);
                    if !known.is_some_and(|id| self.built_ins.has(id)) {
                        return self.create(index, call, known.is_some(), emit);
                    }
                }
            }
        }
        let id = call.id();
        let made = match Arguments::decode(&call.arguments) {
            Err(error) => Err(Outcome::Refused(Refusal::Malformed(error.to_string()))),
            Ok(arguments) => match call.method.as_str() {
                WATCH => {
                    let made = self.watch(&call, &arguments);
                    // The end of a watch may have been the last reason to keep the object.
                    if let Some(object) = self.find(&call.object) {
                        self.delete_if_initial(object);
                    }
                    made
                }
                REMOVE => Ok(Some(self.remove(index, &call, emit).map(Output::Value))),
                REVOKE => Ok(Some(self.revoke(&arguments).map(Output::Value))),
                UPGRADE => return self.begin_upgrade(&call, emit),
                CREATE => Ok(Some(self.check_limit(&call.object, &arguments).map(Output::Value))),
                _ => {
                    Ok(Some(self.query(&call.object, &call.method, &arguments).map(Output::Value)))
                }
            },
        };
        match made {
            Ok(None) => emit(Effect::Parked(id)),
            Ok(Some(result)) => self.finish(id, &outcome_of(result), emit),
            Err(outcome) => self.finish(id, &outcome, emit),
        }
    }

    /// Records a revocation; see [`Operation::Revoke`].
    fn revoke(&mut self, arguments: &Arguments) -> Result<Value, Exception> {
        let [Value::Str(name), Value::Int(operator_ms @ 0..)] = arguments.positional.as_slice()
        else {
            return Err(Exception::builtin("TypeError", "a revocation needs a name and a time"));
        };
        // The operator's clock has dated the tokens, and may be ahead of the leader's.
        let now_ms = self.state.time_ms.max(operator_ms.unsigned_abs());
        let revoked_ms = self.state.revocations.entry(name.clone()).or_default();
        *revoked_ms = now_ms.max(*revoked_ms);
        Ok(Value::None)
    }

    /// Creates a built-in object. If that raises an exception, the object is deleted again, and its
    /// name unless that existed before.
    fn create(&mut self, index: u64, call: Call, known: bool, emit: &mut impl FnMut(Effect)) {
        let call = Call { method: INIT.into(), ..call };
        let mut is_made = false;
        // Only the reply tells whether the method has raised an exception.
        self.apply_native(index, &call, &mut |effect| {
            if let Effect::Replied(replied, outcome) = &effect
                && *replied == call.id()
            {
                is_made = matches!(outcome, Outcome::Returned(_));
            }
            emit(effect);
        });
        if !is_made && let Some(id) = self.find(&call.object) {
            self.built_ins.remove(id);
            if !known {
                self.state.directory.remove(&self.normalize(&call.object));
            }
        }
    }

    /// Runs a method that only reads.
    pub(super) fn query(
        &self,
        object: &ObjectName,
        method: &str,
        arguments: &Arguments,
    ) -> Result<Value, Exception> {
        match method {
            LIST => Ok(self.list(arguments)),
            HELD => Ok(self.held(arguments)),
            GET_CODE => Ok(self.code().to_value()),
            GET_INTERFACES => {
                let interfaces = self.code().interfaces.clone();
                Ok(Code { interfaces, ..Code::default() }.to_value())
            }
            // `Machine::read` answers this method, so only a call in the log gets here. Such a call
            // needs the same result on all replicas, but their stored outcomes may differ.
            GET_OUTCOME => Err(Exception::builtin("TypeError", "this read must bypass the log")),
            _ => self.describe(object),
        }
    }

    /// Starts, continues or ends a watch. Returns `None` if the call is parked.
    fn watch(
        &mut self,
        call: &Call,
        arguments: &Arguments,
    ) -> Result<Option<Result<Output, Exception>>, Outcome> {
        // A watch that began under version 1 may still end.
        if self.state.view.version >= Version::V2
            && arguments.positional.first() != Some(&Value::Bool(false))
            && !self.built_ins.sends_changes(&self.normalize(&call.object).class)
        {
            let class = self.interface_of(&call.object.class).map_or("", Interface::class_name);
            let words = format!("{class} sends no changes, so it can't be watched");
            return Ok(Some(Err(Exception::builtin("TypeError", words))));
        }
        let object = self.object_id(&call.object).map_err(Outcome::Refused)?;
        let caller = Caller { session: call.session, thread: call.thread };
        let step = self.state.step;
        let value = match arguments.positional.first() {
            // Begin a watch at this step.
            None | Some(Value::None) => {
                if !self.state.watches.begin(object, caller, step) {
                    return Err(Outcome::Refused(Refusal::TooManyCalls));
                }
                Ok(step.into())
            }
            Some(Value::Bool(false)) => {
                self.state.watches.end(object, caller);
                Ok(Value::None.into())
            }
            // Continue a watch after that step.
            Some(Value::Int(after)) => {
                let after = u64::try_from(*after).unwrap_or(0);
                match self.state.watches.take(object, caller, after) {
                    Taken::TooMany => return Err(Outcome::Refused(Refusal::TooManyCalls)),
                    Taken::Changes(changes) => list_of_changes(&changes)
                        .map_err(|error| Exception::builtin("ValueError", error.to_string())),
                    Taken::Missed => {
                        let words = "changes were missed: read the object and start a new watch";
                        Err(Exception::of("concoord.exception", "WatchLostError", words))
                    }
                    Taken::Nothing => {
                        let CallId { session, sequence } = call.id();
                        if !self.state.sessions.park(session, sequence) {
                            return Err(Outcome::Refused(Refusal::TooManyCalls));
                        }
                        let since = self.state.now();
                        self.state.waits.park(call.id(), object, None, since);
                        self.state.watches.wait(object, call.id());
                        return Ok(None);
                    }
                }
            }
            Some(other) => {
                let words = format!("a watch continues after an int, not {}", other.kind());
                Err(Exception::builtin("TypeError", words))
            }
        };
        Ok(Some(value))
    }

    /// Records a change of an object for its watchers, and answers those that wait.
    pub(super) fn notify(
        &mut self,
        object: ObjectId,
        change: &Output,
        emit: &mut impl FnMut(Effect),
    ) {
        if !self.state.watches.notify(object, self.state.step, change) {
            return;
        }
        // They request the changes with another call. If this reply contained them, the sessions
        // would store them once for each watcher.
        for call in self.state.watches.take_waiting(object) {
            self.state.waits.unpark(call);
            self.finish_parked(call, outcome_of(Ok(Value::List(Vec::new()))), emit);
        }
    }

    /// Records a call of a hosted object as a change: the machine does not know what the call does.
    /// Calls that only read are no changes; the log contains one only if it also acknowledges
    /// replies.
    pub(super) fn notify_call(&mut self, call: &Call, emit: &mut impl FnMut(Effect)) {
        if self.state.watches.is_empty() || self.is_read_only(call) {
            return;
        }
        if let Some(id) = self.find(&call.object)
            && let Ok(change) = call_as_change(call)
        {
            self.notify(id, &change, emit);
        }
    }

    /// Deletes an object. Its parked calls raise `ObjectRemovedError`.
    fn remove(
        &mut self,
        index: u64,
        call: &Call,
        emit: &mut impl FnMut(Effect),
    ) -> Result<Value, Exception> {
        let name = self.normalize(&call.object);
        if name.is_default() {
            let words = "the object that the cluster was started with can't be removed";
            return Err(Exception::builtin("ValueError", words));
        }
        let Some(id) = self.find(&name) else { return Ok(Value::Bool(false)) };
        // The object does not learn that these calls end: it would let others proceed in their
        // place.
        for parked in self.state.waits.at(id) {
            self.state.waits.unpark(parked);
            self.state.watches.unpark(id, parked);
            let words = format!("{name} was removed");
            let exception = Exception::of("concoord.exception", "ObjectRemovedError", words);
            self.finish_parked(parked, raised(exception), emit);
        }
        self.state.waits.remove(id);
        self.state.watches.remove(id);
        self.state.directory.remove(&name);
        self.built_ins.remove(id);
        if self.place_of(&name.class) == Some(Place::Worker) {
            self.host_removal(index, name, emit);
        }
        Ok(Value::Bool(true))
    }

    fn describe(&self, name: &ObjectName) -> Result<Value, Exception> {
        let id = self.find(name);
        if id.is_none() && self.place_of(&name.class) != Some(Place::Core) {
            return Err(Exception::builtin("LookupError", format!("there is no {name}")));
        }
        let class = self.interface_of(&name.class).map_or("", |interface| &interface.class);
        let mut fields = vec![
            ("class", Value::from(class)),
            ("name", Value::from(name.name.as_str())),
            ("parked", Value::from(id.map_or(0, |id| self.state.waits.at(id).len()))),
            ("watchers", Value::from(id.map_or(0, |id| self.state.watches.count(id)))),
        ];
        fields.extend(self.built_ins.describe(id, &self.normalize(name).class));
        let parties = id.and_then(|id| self.parties(|object| object == id).remove(&id));
        fields.extend(self.describe_parties(parties.unwrap_or_default()));
        Ok(as_dict(fields))
    }

    /// Lists names. The first argument selects a class. The second one is the last pair of the
    /// previous reply.
    fn list(&self, arguments: &Arguments) -> Value {
        let selected = text(arguments.positional.first());
        // The default object comes first, without a name. So the absence of the second argument
        // marks the start, not an empty name.
        let mut default = None;
        let after = match arguments.positional.get(1) {
            Some(Value::List(pair) | Value::Tuple(pair)) => self.normalize(&ObjectName {
                class: text(pair.first()).into(),
                name: text(pair.get(1)).into(),
            }),
            _ => {
                default = Some(ObjectName::default());
                ObjectName::default()
            }
        };
        let rest = (Bound::Excluded(&after), Bound::Unbounded);
        let rest = self.state.directory.ids.range::<ObjectName, _>(rest).map(|(name, _)| name);
        let mut pairs = Vec::new();
        for ObjectName { class, name } in default.iter().chain(rest) {
            // The directory stores the class of the default object as an empty name.
            let class = if class.is_empty() { &self.interface.class } else { class };
            if selected.is_empty() || selected == class {
                pairs.push(Value::Tuple(vec![Value::Str(class.clone()), Value::Str(name.clone())]));
            }
            if pairs.len() == LISTED_MAX {
                break;
            }
        }
        Value::List(pairs)
    }
}

/// Returns the str in an argument; an empty one for any other value.
fn text(value: Option<&Value>) -> &str {
    if let Some(Value::Str(text)) = value { text } else { "" }
}

/// Returns `(method, args, kwargs)`.
fn call_as_change(call: &Call) -> Result<Output, ValueError> {
    let EncodedArguments { positional, keyword } = EncodedArguments::split(&call.arguments)?;
    let mut to = ValueWriter::new(SizeLimit::NONE);
    to.begin(Collection::Tuple, 3);
    to.str(&call.method);
    to.begin(Collection::Tuple, positional.len());
    positional.into_iter().try_for_each(|argument| to.copy(argument, 2))?;
    to.begin_map(keyword.len());
    for (name, argument) in keyword {
        to.str(name);
        to.copy(argument, 2)?;
    }
    Ok(Output::Encoded(to.into_bytes()))
}

/// Returns a list of steps, each with its changes.
fn list_of_changes(steps: &[(u64, Vec<Bytes>)]) -> Result<Output, ValueError> {
    let mut to = ValueWriter::new(SizeLimit::NONE);
    to.begin(Collection::List, steps.len());
    for (step, changes) in steps {
        to.begin(Collection::Tuple, 2);
        to.value(&Value::from(*step), 2)?;
        to.begin(Collection::List, changes.len());
        changes.iter().try_for_each(|change| to.copy(change, 3))?;
    }
    Ok(Output::Encoded(to.into_bytes()))
}
