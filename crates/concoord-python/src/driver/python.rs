//! All that the driver calls in Python. The Python classes of the same names describe the methods.

use std::collections::{BTreeMap, BTreeSet};

use concoord_protocol::version::Version;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyDict, PyString, PyTuple};

use super::owned::Owned;

pub(crate) type Any<'py> = Bound<'py, PyAny>;

/// Positional and keyword arguments.
pub(crate) type Arguments<'py> = (Bound<'py, PyTuple>, Option<Bound<'py, PyDict>>);

/// Declares a type for a Python object, with the signatures of its methods.
macro_rules! python_class {
    ($(#[$doc:meta])* $class:ident {
        $(fn $method:ident($($name:ident: $type:ty),*) $(-> $result:ty)?;)*
    }) => {
        $(#[$doc])*
        #[derive(FromPyObject, IntoPyObject, IntoPyObjectRef)]
        pub(crate) struct $class(pub(crate) Py<PyAny>);

        impl<'py> $class {$(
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
    /// `_host/host.py`.
    Host {
        fn load(names: &[String], sources: Option<BTreeMap<&str, &[u8]>>, default: &str) -> Any<'py>;
        fn unrecorded() -> BTreeMap<String, Option<BTreeSet<String>>>;
        fn take_objects() -> Vec<(String, String, Unstored<'py>)>;
        fn activate(running: impl IntoPyObject<'py>);
        fn classes() -> Vec<Any<'py>>;

        fn begin_entry(index: u64, time_ms: u64);
        fn begin_reads(time_ms: u64);
        fn begin_unit(seed: impl IntoPyObject<'py>);
        fn end_request();

        fn new_waits() -> ObjectWaits;
        fn command(session: u64, thread: u64, sequence: u64, method: &str) -> Any<'py>;
        fn take_woken(waits: &ObjectWaits) -> Vec<(u64, u64, String, Py<PyAny>)>;
        fn unblock(signal: &Any<'py>) -> Any<'py>;
        fn check_stack();
        fn report_failure(cls: &Any<'py>, name: &str, method: &Any<'py>, error: &Any<'py>);
        fn warn(text: &str);

        fn copy(value: impl IntoPyObject<'py>) -> Any<'py>;
        fn detached(value: &Any<'py>) -> Any<'py>;
        fn raised_again(error: &Any<'py>) -> Any<'py>;
        fn copy_parts(error: &Any<'py>) -> Py<PyAny>;
        fn replace_parts(error: &Any<'py>, copies: &Py<PyAny>);

        fn layout(value: &Any<'py>) -> Any<'py>;
        fn refill(value: &Any<'py>, cls: &Py<PyAny>, parts: Vec<&Py<PyAny>>);
        fn dump_opaque(values: Vec<&Py<PyAny>>, kept: &Any<'py>) -> Py<PyAny>;
        fn load_opaque(pickled: &Py<PyAny>, kept: &Any<'py>, name: &str) -> Vec<Py<PyAny>>;
        fn report_dropped(method: &str, reason: &str);
        fn fail_undo(error: &Any<'py>);
        fn dump_header(fields: impl IntoPyObject<'py>) -> PyBackedBytes;
        fn load_header(pickled: &[u8]) -> Any<'py>;
        fn dump_pair(pair: &Any<'py>, is_plain: bool) -> PyBackedBytes;
        fn load_pair(pickled: &[u8]) -> Any<'py>;
        fn take_items(mapping: &Any<'py>, number: u64) -> Vec<(Vec<u8>, Any<'py>)>;
        fn search(class: &str, given: Arguments<'py>) -> Any<'py>;
        fn collect_garbage();

        fn json_arguments(class: &str, method: &str, given: Arguments<'py>) -> (Arguments<'py>, bool);
        fn json_result(result: &Any<'py>) -> Any<'py>;
        fn json_schemas() -> Any<'py>;
        fn show_state(object: &Contents, start_ms: i64, path: Vec<Any<'py>>, offset: usize) -> Any<'py>;
        fn show_waits(object: &Contents, name: &str, start_ms: i64) -> Any<'py>;
        fn show_held(object: &Contents, class: &str, name: &str) -> Option<Any<'py>>;

        fn export_page(page: StoredPage<'_>, renamed: &BTreeMap<String, String>, direction: u8) -> PyBackedBytes;
        fn describe_types(class: &str, listed: &[u8], renamed: &BTreeMap<String, String>, direction: u8) -> PyBackedBytes;
        fn compare_types(pipe: i32);
        fn migrate_page(pipe: i32, upgrade: (u64, u64, u64)) -> MigratedPage<'py>;
    }
}

python_class! {
    /// `_host/code/classes.py`.
    HostedClass {
        fn create_temporary(name: &Any<'py>) -> Any<'py>;
        fn atomicity(method: &Any<'py>) -> Atomicity;
        fn is_wholly_atomic(method: &Any<'py>) -> bool;
        fn guards(instance: Option<Any<'py>>, name: &str, token: u64) -> bool;
        fn check_method(instance: Option<Any<'py>>, name: &str, method: &Any<'py>, must_exist: bool);
    }
}

python_class! {
    /// `_host/code/index_keys.py`.
    KeyReader {
        fn read(instance: &Any<'py>) -> Option<Bound<'py, PyTuple>>;
        fn refusal(error: &Any<'py>) -> Any<'py>;
    }
}

python_class! {
    /// `_host/state/records.py`.
    RecordFormat {
        fn load(name: &str, pickled: &[u8]) -> Contents;
        fn dump(contents: &Contents) -> PyBackedBytes;
        fn round_trip(name: &str, contents: &Contents) -> (PyBackedBytes, Contents);
        fn check_part(name: &str, instance: &Any<'py>, part: impl IntoPyObject<'py>);
        fn find_mappings(name: &str, contents: &Contents) -> BTreeMap<u64, String>;
        fn has_sets(contents: &Contents) -> bool;
        fn pickle_for_undo(instance: &Option<Py<PyAny>>, others: impl IntoPyObject<'py>) -> Py<PyAny>;
        fn undo(name: &str, instance: &Option<Py<PyAny>>, pickled: &Py<PyAny>) -> (Option<Py<PyAny>>, Any<'py>);
    }
}

python_class! {
    /// `_host/waits.py`.
    ObjectWaits {
        fn state() -> Any<'py>;
        fn copy_state() -> (Py<PyAny>, bool);
        fn restore(state: Option<&Py<PyAny>>);
        fn latest_number() -> u64;

        fn first_timers() -> Vec<Timer<'py>>;
        fn lost_calls(session: u64) -> Vec<Timer<'py>>;
        fn methods_after(number: u64) -> Vec<(Any<'py>, bool)>;
        fn signatures() -> Vec<String>;
        fn stop_timer(number: u64) -> bool;
        fn stop_timers_after(number: u64);
        fn keep(due_and_number: (u64, u64), call: impl IntoPyObject<'py>, error: Option<String>);
        fn failed_timers() -> Vec<Any<'py>>;
        fn end_failed(numbers: &Bound<'py, PyTuple>, retry_at: Option<u64>) -> usize;

        fn sessions() -> (Vec<(u64, u64)>, bool, bool, bool);
        fn concerns(session: u64) -> bool;
        fn is_parked(session: u64, sequence: u64) -> bool;
        fn park(command: &Any<'py>, signal: &Any<'py>, wants_json: bool);
        fn cancel(session: u64, sequence: u64) -> Any<'py>;
        fn end_session(session: u64);
        fn take_over(saved: Option<ObjectWaits>, error: &Any<'py>, with_timers: bool);
        fn forget_object(error: &Any<'py>, last_number: Option<u64>);
    }
}

impl ObjectWaits {
    pub(crate) fn clone_ref(&self, py: Python<'_>) -> Self {
        Self(self.0.clone_ref(py))
    }
}

/// What the record of an object contains: its instance, its waits, how many ends of sessions it has seen,
/// and its further records.
pub(crate) type Contents = (Py<PyAny>, Option<ObjectWaits>, u64, Option<Owned>);

/// The same, with each `SortedDict` that was created for the object and still has its items in memory.
pub(crate) type Unstored<'py> = (Contents, Vec<Any<'py>>);

/// See `Page` in `_host/migration/pages.py`.
type Page<Header, Object, Item> = (
    String,
    Option<Header>,
    Vec<(String, Option<(u64, Object)>)>,
    Vec<(String, Vec<u8>, Vec<u8>, Option<(u64, Item)>)>,
    bool,
);
type StoredPage<'a> = Page<&'a [u8], &'a [u8], (&'a [u8], &'a [u8])>;
type MigratedPage<'py> = Page<PyBackedBytes, Unstored<'py>, Any<'py>>;

/// See `Atomicity` in `_host/code/classes.py`.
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

/// A call that an object makes to itself.
#[derive(FromPyObject)]
pub(crate) struct Timer<'py> {
    pub(crate) due: u64,
    pub(crate) number: u64,
    pub(crate) method: Bound<'py, PyString>,
    pub(crate) args: Bound<'py, PyTuple>,
    pub(crate) kwargs: Bound<'py, PyDict>,
}

/// The fields of `_host/rules.py` that concern the driver.
#[derive(Clone, Copy, Default, FromPyObject)]
pub(crate) struct Rules {
    pub(crate) undoes_in_place: bool,
    pub(crate) has_unique_timer_numbers: bool,
    pub(crate) saves_early: bool,
    pub(crate) lists_types: bool,
    pub(crate) contains_failures: bool,
    pub(crate) limits_encoding: bool,
}

impl Rules {
    /// Makes the Python part follow the rules of this version, and returns them.
    pub(crate) fn follow(py: Python<'_>, version: Version) -> PyResult<Self> {
        py.import("concoord._host.rules")?.call_method1("follow", (version.0,))?.extract()
    }
}
