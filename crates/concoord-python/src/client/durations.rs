//! Converts the durations in calls of built-in objects to seconds, the only form that replicas
//! accept.
//!
//! `_base/duration.py` parses a duration that is a text or a `timedelta`. If all durations of a
//! call are numbers already, no Python code runs here.

use concoord_protocol::builtin::Declaration;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyEllipsis, PyFloat, PyInt, PyString, PyTuple};

/// The positional and the keyword arguments of a call.
type Arguments<'py> = (Bound<'py, PyTuple>, Option<Bound<'py, PyDict>>);

/// Returns the arguments with each duration converted to seconds. `class` is `None` for a class
/// that is not built in, whose arguments stay unchanged.
pub(crate) fn in_seconds<'py>(
    class: Option<&Declaration>,
    method: &str,
    args: &Bound<'py, PyTuple>,
    kwargs: Option<&Bound<'py, PyDict>>,
) -> PyResult<Arguments<'py>> {
    let (mut args, mut kwargs) = (args.clone(), kwargs.cloned());
    for (position, name) in class.into_iter().flat_map(|class| class.durations(method)) {
        if position < args.len() {
            if let Some(seconds) = converted(name, &args.get_item(position)?)? {
                let changed = args.to_list();
                changed.set_item(position, seconds)?;
                args = changed.to_tuple();
            }
        } else if let Some(keywords) = &mut kwargs
            && let Some(duration) = keywords.get_item(name)?
            && let Some(seconds) = converted(name, &duration)?
        {
            *keywords = keywords.copy()?;
            keywords.set_item(name, seconds)?;
        }
    }
    Ok((args, kwargs))
}

/// Fails if a text is passed for the parameter `blocking` or `block`, which comes just before
/// `timeout`. The text would count as true and set no timeout, so `acquire("1s")` could wait for ever.
pub(crate) fn refuse_misplaced_timeout(
    class: Option<&Declaration>,
    method: &str,
    args: &Bound<'_, PyTuple>,
    kwargs: Option<&Bound<'_, PyDict>>,
) -> PyResult<()> {
    let Some(class) = class else { return Ok(()) };
    let timeout = class.durations(method).find(|(_, name)| *name == "timeout");
    let Some(position) = timeout.and_then(|(position, _)| position.checked_sub(1)) else {
        return Ok(());
    };
    let parameter = class.interface().method(method).and_then(|it| it.parameters.get(position));
    let Some(name) = parameter.map(|it| &it.name).filter(|it| it.starts_with("block")) else {
        return Ok(());
    };
    let given = match kwargs {
        _ if position < args.len() => Some(args.get_item(position)?),
        Some(keywords) => keywords.get_item(name)?,
        None => None,
    };
    if given.is_some_and(|it| it.is_instance_of::<PyString>()) {
        let text =
            format!("{name} must be a bool. To limit the wait, write {method}(timeout='1s')");
        return Err(PyTypeError::new_err(text));
    }
    Ok(())
}

/// Returns the seconds of a duration; `None` if it needs no conversion.
fn converted<'py>(name: &str, duration: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, PyAny>>> {
    let is_number = duration.is_instance_of::<PyInt>() || duration.is_instance_of::<PyFloat>();
    if is_number || duration.is_none() || duration.is_exact_instance_of::<PyEllipsis>() {
        return Ok(None);
    }
    let reader = duration.py().import("concoord._base.duration")?;
    reader.call_method1("optional_seconds", (name, duration)).map(Some)
}
