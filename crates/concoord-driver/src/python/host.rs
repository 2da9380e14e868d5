//! Declares everything that the driver calls in Python. Each type here wraps a Python class of the
//! same name, whose docstrings describe the methods.
//!
//! Values cross between Rust and Python by name, not by their position in a tuple. Python receives
//! parameters, or a dict with the fields of a struct. Python returns an object whose attributes are
//! read into the fields of a struct.

use std::collections::{BTreeMap, BTreeSet};

use concoord_convert::arguments::Arguments;
use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::fingerprint::Fingerprint;
use concoord_protocol::version::Version;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyDict, PyList, PySet, PyString, PyTuple};

use crate::formats::contents::Contents;
use crate::formats::sort_key::Clash;

pub(crate) type Any<'py> = Bound<'py, PyAny>;

/// Declares a Rust wrapper for a Python object. Each listed signature becomes a method that calls
/// the Python method of the same name.
macro_rules! python_class {
    ($(#[$doc:meta])* $class:ident {
        $($(#[$attribute:meta])* fn $method:ident($($name:ident: $type:ty),*) $(-> $result:ty)?;)*
    }) => {
        $(#[$doc])*
        #[derive(FromPyObject, IntoPyObject, IntoPyObjectRef)]
        pub(crate) struct $class(pub(crate) Py<PyAny>);

        impl<'py> $class {$(
            $(#[$attribute])*
            pub(crate) fn $method(&self, py: Python<'py>, $($name: $type),*)
                -> PyResult<python_class!(@type $($result)?)>
            {
                let method = pyo3::intern!(py, stringify!($method));
                let result = self.0.bind(py).call_method1(method, ($($name,)*));
                python_class!(@convert result $($result)?)
            }
        )*}
    };
    (@type) => { () };
    (@type $result:ty) => { $result };
    (@convert $value:ident) => { $value.map(drop) };
    (@convert $value:ident $result:ty) => { $value?.extract::<$result>().map_err(Into::into) };
}
pub(crate) use python_class;

python_class! {
    /// The Python part of the worker. `Host` in `_host/host.py` describes the methods.
    Host {
        fn load(names: &[String], sources: Option<BTreeMap<&str, &[u8]>>, default: &str) -> Any<'py>;
        fn unrecorded() -> BTreeMap<String, Option<BTreeSet<String>>>;
        fn recorded() -> BTreeMap<String, (Option<BTreeSet<String>>, BTreeSet<String>)>;
        fn take_objects() -> Vec<Adopted<'py>>;
        fn activate(running: impl IntoPyObject<'py>);
        fn classes() -> Vec<Any<'py>>;

        fn follow_rules(secret: &[u8]);
        fn set_secret(secret: &[u8]);
        fn set_rewound(rewound_ms: u64);
        fn begin_entry(index: u64, time_ms: u64);
        fn begin_reads(time_ms: u64);
        fn end_request();
        #[expect(clippy::too_many_arguments, reason = "a dict would slow each call")]
        fn seed_step(session: u64, sequence: u64, thread: u64, method: &str, class: Option<&str>, name: Option<&str>);
        fn seed_timer(class: &str, name: &str, number: u64, due: u64);
        fn seed_lost_hook(class: &str, name: &str, session: u64);
        fn seed_removal(class: &str, name: &str);
        fn reset_budget();

        fn new_waits() -> ObjectWaits;
        fn waits_from(state: &Any<'py>) -> ObjectWaits;
        fn command(session: u64, thread: u64, sequence: u64, method: &str) -> Any<'py>;
        fn take_woken(waits: &ObjectWaits) -> Vec<EndedCall>;
        fn unblock(signal: &Any<'py>) -> Any<'py>;
        fn check_stack();
        fn report_failure(cls: &Any<'py>, name: &str, method: &Any<'py>, error: &Any<'py>);
        fn warn(text: &str);
        fn note_kept_object(error: &Any<'py>);
        fn warn_of_removal(class: &str, error: &Any<'py>);
        fn warn_of_late_erasure(classes: Vec<&str>);
        fn warn_of_distant_erasure(class: &str);
        fn starter_keys(class: &str, name: &str) -> Vec<String>;
        fn warning_signs() -> Py<PySet>;
        fn take_warnings() -> Vec<String>;
        fn fit_arguments(class: &str, method: &str, args: &Bound<'py, PyTuple>, kwargs: Option<&Bound<'py, PyDict>>) -> Arguments<'py>;

        fn deliverable(instance: &Any<'py>, result: &Any<'py>, is_shared: bool, is_inner: bool) -> Any<'py>;
        fn copy(value: &Any<'py>) -> Any<'py>;
        fn detached(value: &Any<'py>) -> Any<'py>;
        fn raised_again(error: &Any<'py>) -> Any<'py>;
        fn copy_parts(error: &Any<'py>) -> Py<PyAny>;
        fn replace_parts(error: &Any<'py>, copies: &Py<PyAny>);

        fn mark_partly_run(error: &Any<'py>) -> Any<'py>;
        fn mark_if_own(error: &Any<'py>) -> Any<'py>;

        fn layout(value: &Any<'py>) -> Any<'py>;
        fn layout_of_instances(cls: &Any<'py>) -> Any<'py>;
        fn begin_freezing() -> bool;
        fn thaw();
        fn shadow_host(name: &str) -> ShadowHost;
        fn attributes_of(instance: &Any<'py>) -> Option<Py<PyAny>>;
        fn attribute_values(instance: &Any<'py>) -> Vec<Py<PyAny>>;
        fn set_attribute_values(instance: &Any<'py>, values: &[Py<PyAny>]);
        fn refill(value: &Any<'py>, cls: &Py<PyAny>, parts: Vec<&Py<PyAny>>);
        fn dump_opaque(values: Vec<&Py<PyAny>>, kept: &Any<'py>) -> Py<PyAny>;
        fn load_opaque(pickled: &Py<PyAny>, kept: &Any<'py>, name: &str) -> Vec<Py<PyAny>>;
        fn report_dropped(method: &str, reason: &str);
        fn fail_undo(error: &Any<'py>);
        fn dump_header(header: impl IntoPyObject<'py>) -> PyBackedBytes;
        fn load_header(pickled: &[u8]) -> Any<'py>;
        fn dump_pair(pair: &Any<'py>, is_data_only: bool) -> PyBackedBytes;
        fn load_pair(pickled: &[u8]) -> Any<'py>;
        fn take_items(mapping: &Any<'py>, number: u64) -> TakenItems<'py>;
        fn search(class: &str, kwargs: Option<&Bound<'py, PyDict>>) -> Any<'py>;
        fn check_fields(class: &str, page: &Any<'py>);
        fn collect_garbage();

        fn edit(object: EditedObject<'_, 'py>, args: &Bound<'py, PyTuple>, kwargs: Option<&Bound<'py, PyDict>>) -> Edited<'py>;
        fn undo_edit(instance: &Any<'py>, replaced: &Py<PyAny>);
        fn advise_edit(class: &str, name: &str, instance: Option<Any<'py>>, attribute: Option<&str>) -> String;

        fn json_arguments(class: &str, method: &str, args: &Bound<'py, PyTuple>, kwargs: Option<&Bound<'py, PyDict>>) -> JsonArguments<'py>;
        fn json_result(result: &Any<'py>) -> Any<'py>;
        fn json_schemas() -> Any<'py>;
        fn show_state(object: &Bound<'py, Contents>, start_ms: i64, path: Vec<Any<'py>>, offset: usize) -> Any<'py>;
        fn show_waits(object: &Bound<'py, Contents>, name: &str, start_ms: i64) -> Any<'py>;
        fn show_held(object: &Bound<'py, Contents>, class: &str, name: &str) -> Any<'py>;

        fn prepare_export();
        fn export_page(page: impl IntoPyObject<'py>, renamed: &BTreeMap<String, String>, direction: u8) -> PyBackedBytes;
        fn describe_types(class: &str, listed: &[u8], renamed: &BTreeMap<String, String>, direction: u8) -> PyBackedBytes;
        fn compare_types(pipe: i32);
        fn migrate_page(pipe: i32, upgrade: Upgrade) -> Any<'py>;
    }
}

impl Host {
    /// Returns the fingerprint of these parts, and of the recorded and unrecorded methods.
    pub(crate) fn with_marks(
        &self,
        py: Python<'_>,
        mut parts: BTreeMap<String, String>,
    ) -> PyResult<Fingerprint> {
        for (class, methods) in self.unrecorded(py)? {
            parts.extend([Fingerprint::unrecorded_entry(&class, methods.as_ref())]);
        }
        for (class, (methods, with_secrets)) in self.recorded(py)? {
            parts.extend([Fingerprint::recorded_entry(&class, methods, &with_secrets)]);
        }
        Fingerprint::new(parts)
            .ok_or_else(|| PyValueError::new_err("the list of imported files is too long"))
    }
}

python_class! {
    /// A hosted class. `HostedClass` in `_host/code/classes.py` describes the methods. A *facet* is
    /// an attribute, a property, an operator or the like, which a call can use although it is not a
    /// method of the interface.
    HostedClass {
        fn facet(method: &str) -> Option<Any<'py>>;
        fn create_temporary(name: &Any<'py>) -> Any<'py>;
        fn atomicity(method: &Any<'py>) -> Atomicity;
        fn is_wholly_atomic(method: &Any<'py>) -> bool;
        fn bind_timer(instance: &Any<'py>, method: &Any<'py>) -> Any<'py>;
        fn guards(instance: Option<Any<'py>>, name: &str, token: u64) -> bool;
        fn check_method(instance: Option<Any<'py>>, name: &str, method: &Any<'py>, must_exist: bool);
    }
}

python_class! {
    /// Reads the keys of one index from an instance. `KeyReader` in `_host/code/index_keys.py`
    /// describes the methods.
    KeyReader {
        fn read(instance: &Any<'py>) -> Vec<Bound<'py, PyTuple>>;
        fn parent_name(values: &Any<'py>) -> Option<String>;
        fn keys_for_name(name: &str) -> Vec<PyBackedBytes>;
        fn refusal(error: &Any<'py>) -> Any<'py>;
        fn report(clash: Clash);
        fn warn_of_shared_key();
        fn earlier_sort_keys(values: &Bound<'py, PyTuple>) -> Vec<PyBackedBytes>;
    }
}

python_class! {
    /// Pickles and loads the objects of one class. `RecordFormat` in `_host/state/records.py`
    /// describes the methods.
    RecordFormat {
        fn load(name: &str, pickled: impl IntoPyObject<'py>) -> Bound<'py, Contents>;
        fn dump(contents: &Bound<'py, Contents>) -> PyBackedBytes;
        fn roots(name: &str, contents: &Bound<'py, Contents>) -> Vec<Any<'py>>;
        fn dump_any(name: &str, contents: &Bound<'py, Contents>) -> Any<'py>;
        fn is_stored_as_it_is(contents: &Bound<'py, Contents>) -> bool;
        fn check_arguments(name: &str, instance: &Any<'py>, args: &Bound<'py, PyTuple>, kwargs: &Bound<'py, PyDict>);
        fn find_mappings(name: &str, contents: &Bound<'py, Contents>) -> BTreeMap<u64, String>;
        fn unpicklable_attribute(name: &str, contents: &Bound<'py, Contents>) -> Option<String>;
        fn has_sets(contents: &Bound<'py, Contents>) -> bool;
        fn pickle_for_undo(instance: Option<&Py<PyAny>>, waits: Option<&Py<PyAny>>, arguments: Option<&Py<PyList>>) -> Py<PyAny>;
        fn undo(name: &str, instance: Option<&Py<PyAny>>, pickled: &Py<PyAny>) -> Undone<'py>;
    }
}

python_class! {
    /// What a shadow needs of Python. `ShadowHost` in `_host/state/shadows.py` describes the methods.
    ShadowHost {
        fn shape(value: &Any<'py>) -> Any<'py>;
        fn refill(value: &Any<'py>, cls: &Py<PyAny>, parts: Vec<&Py<PyAny>>);
        fn rehash(value: &Any<'py>, cls: &Py<PyAny>, parts: Vec<&Py<PyAny>>);
        fn dump(value: &Any<'py>) -> PyBackedBytes;
        fn dump_alone(value: &Any<'py>, linker: Option<&Any<'py>>) -> Bound<'py, PyBytes>;
        fn load_linked(pickled: &[u8], kept: Vec<&Py<PyAny>>) -> Vec<Any<'py>>;
        fn try_loading(values: Vec<&Py<PyAny>>, keys: Vec<&Py<PyAny>>);
        fn refuse_views(values: Vec<&Py<PyAny>>);
    }
}

python_class! {
    /// The *waits* of one object: its parked calls, its timers, and the locks in it that sessions
    /// own. `_host/waits.py` describes the methods.
    ObjectWaits {
        fn state() -> Any<'py>;
        fn copy_state() -> StateCopy;
        fn restore(state: Option<&Py<PyAny>>);
        fn latest_number() -> u64;

        fn first_timers() -> Vec<Timer<'py>>;
        fn lost_calls(session: u64) -> Vec<Timer<'py>>;
        fn methods_after(number: u64) -> Vec<TimerMethod<'py>>;
        fn signatures() -> Vec<String>;
        fn stop_timer(number: u64) -> bool;
        fn stop_timers_after(number: u64);
        fn keep(timer: Timer<'py>, error: Option<String>);
        fn failed_timers() -> Vec<Any<'py>>;
        fn end_failed(numbers: &Bound<'py, PyTuple>, retry_at: Option<u64>) -> usize;

        fn summary() -> WaitsSummary;
        fn concerns(session: u64) -> bool;
        fn is_parked(session: u64, sequence: u64) -> bool;
        fn park(command: &Any<'py>, signal: &Any<'py>, wants_json: bool);
        fn cancel(session: u64, sequence: u64) -> Any<'py>;
        fn end_session(session: u64);
        fn take_over(saved: Option<&Py<PyAny>>, error: &Any<'py>, with_timers: bool);
        fn forget_object(error: &Any<'py>, last_number: Option<u64>);
    }
}

impl ObjectWaits {
    pub(crate) fn clone_ref(&self, py: Python<'_>) -> Self {
        Self(self.0.clone_ref(py))
    }
}

/// The contents of a `SortedDict` that has no records yet.
#[derive(FromPyObject)]
pub(crate) struct TakenItems<'py> {
    pub(crate) items: Vec<Item<'py>>,
    /// The least key that `SortedDict.append` may still use.
    pub(crate) next_key: u64,
}

/// The arguments of a call that came as JSON, converted to the types in the method's annotations.
#[derive(FromPyObject)]
pub(crate) struct JsonArguments<'py> {
    pub(crate) args: Bound<'py, PyTuple>,
    pub(crate) kwargs: Option<Bound<'py, PyDict>>,
    /// Whether the client wants the result in plain JSON.
    pub(crate) wants_json: bool,
}

/// The object that an edit changes. `_host/editing/edits.py` describes the fields.
#[derive(IntoPyObject)]
pub(crate) struct EditedObject<'a, 'py> {
    pub(crate) class_name: &'a str,
    pub(crate) name: &'a str,
    pub(crate) instance: Option<Any<'py>>,
    pub(crate) waits: Option<ObjectWaits>,
    pub(crate) is_recorded: bool,
}

/// The result of an edit, the old values for its undo, and what the history says about the edit.
#[derive(FromPyObject)]
pub(crate) struct Edited<'py> {
    pub(crate) result: Any<'py>,
    pub(crate) replaced: Py<PyAny>,
    pub(crate) noted: Option<Any<'py>>,
}

/// The contents of an object that exists only in Python's memory, and has no record yet.
#[derive(FromPyObject)]
pub(crate) struct Unstored<'py> {
    pub(crate) contents: Bound<'py, Contents>,
    /// The object's `SortedDict`s, whose items are still in memory and have no records yet.
    pub(crate) mappings: Vec<Any<'py>>,
}

/// An object from before the driver was created, which the new driver must store: the default
/// object, or an object of cluster version 1.
#[derive(FromPyObject)]
pub(crate) struct Adopted<'py> {
    pub(crate) class_name: String,
    pub(crate) name: String,
    pub(crate) unstored: Unstored<'py>,
}

/// An item of a `SortedDict` that has no record yet.
#[derive(FromPyObject)]
pub(crate) struct Item<'py> {
    pub(crate) sort_key: Vec<u8>,
    pub(crate) pair: Any<'py>,
}

/// What an undo has loaded from its pickle besides the instance: copies of the object's waits
/// (parked calls, timers and locks), and of the running timer's arguments.
#[derive(FromPyObject)]
pub(crate) struct Undone<'py> {
    pub(crate) waits: Option<Py<PyAny>>,
    pub(crate) arguments: Any<'py>,
}

/// A shallow copy of an object's parked calls, timers and locks, from which an undo restores them.
#[derive(FromPyObject)]
pub(crate) struct StateCopy {
    pub(crate) state: Py<PyAny>,
    /// Whether the copy shares mutable values with the original, such as a timer's arguments. An
    /// undo must then restore these values too.
    pub(crate) has_mutable_parts: bool,
}

/// A summary of an object's parked calls, locks and timers, from which the object's keys in the
/// indexes of sessions are built.
#[derive(Default, FromPyObject)]
pub(crate) struct WaitsSummary {
    /// For each session, the sequence numbers of its calls that are parked at the object. The list
    /// also has the number 0 if the session owns a lock or has a `call_when_lost` there.
    pub(crate) sessions: BTreeMap<u64, Vec<u64>>,
    pub(crate) has_owned_locks: bool,
    pub(crate) has_lost_calls: bool,
    pub(crate) has_failed_timers: bool,
}

/// A call that was parked, and has ended.
#[derive(FromPyObject)]
pub(crate) struct EndedCall {
    session: u64,
    sequence: u64,
    pub(crate) method: String,
    /// The result of the call, or the exception that it raises.
    pub(crate) value: Py<PyAny>,
}

impl EndedCall {
    pub(crate) const fn id(&self) -> CallId {
        CallId { session: SessionId(self.session), sequence: self.sequence }
    }
}

/// A timer: a call of one of an object's own methods that the object has scheduled for later.
#[derive(Clone, FromPyObject, IntoPyObject)]
pub(crate) struct Timer<'py> {
    pub(crate) due: u64,
    pub(crate) number: u64,
    pub(crate) method: Bound<'py, PyString>,
    pub(crate) args: Bound<'py, PyTuple>,
    pub(crate) kwargs: Bound<'py, PyDict>,
}

/// The method that a timer or a `call_when_lost` is going to call.
#[derive(FromPyObject)]
pub(crate) struct TimerMethod<'py> {
    pub(crate) method: Any<'py>,
    pub(crate) is_lost_call: bool,
}

/// Identifies the upgrade for which objects are migrated, and gives the time that the migration
/// code sees.
#[derive(Clone, Copy, IntoPyObject)]
pub(crate) struct Upgrade {
    pub(crate) id: u64,
    /// The wall clock time of the upgrade.
    pub(crate) time_ms: u64,
    /// The log time of the upgrade.
    pub(crate) clock_ms: u64,
}

/// How much of a method is atomic: nothing (`Plain`), all but an outer decorator (`Wrapped`), or
/// everything (`Whole`). This is `Atomicity` in `_host/code/classes.py`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Atomicity {
    #[default]
    Plain,
    Wrapped,
    Whole,
}

impl FromPyObject<'_, '_> for Atomicity {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        Ok(match value.extract::<u8>()? {
            0 => Self::Plain,
            1 => Self::Wrapped,
            _ => Self::Whole,
        })
    }
}

/// The behaviours that differ between cluster versions, as far as they concern the driver. `Rules`
/// in `_base/rules.py` describes each field.
#[derive(Clone, Copy, Default, FromPyObject)]
pub(crate) struct Rules {
    pub(crate) undoes_in_place: bool,
    pub(crate) has_unique_timer_numbers: bool,
    pub(crate) saves_early: bool,
    pub(crate) lists_types: bool,
    pub(crate) contains_failures: bool,
    pub(crate) limits_encoding: bool,
    pub(crate) has_secret: bool,
    pub(crate) undoes_unpicklable: bool,
    pub(crate) indexes_copies: bool,
    pub(crate) survives_zone_changes: bool,
    pub(crate) warns_callers: bool,
    pub(crate) contains_load_failures: bool,
    pub(crate) marks_partly_run: bool,
    pub(crate) puts_items_away: bool,
    pub(crate) restores_in_parts: bool,
    pub(crate) sends_common_values: bool,
    pub(crate) has_edits: bool,
    pub(crate) obeys_failed_removing_hooks: bool,
    pub(crate) erases_at_any_depth: bool,
    pub(crate) isolates_timers: bool,
    pub(crate) refuses_mixed_keys: bool,
}

impl Rules {
    /// Switches the Python package to the rules of this cluster version, and returns these rules.
    pub(crate) fn follow(py: Python<'_>, version: Version) -> PyResult<Self> {
        py.import("concoord._base.rules")?.call_method1("follow", (version.0,))?.extract()
    }
}
