//! Copies a plain value without pickling it. The copy shares immutable parts, such as texts and
//! dates, with the original. Otherwise it equals the copy that `pickle` makes.

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyDict, PyList, PyTuple};

use super::{Attempt, Plain, Stop};
use crate::pickling::parts::{PlainForm, is_scalar};
use crate::python::host::Any;

/// A value with more containers and instances than this may contain a cycle, and is left to
/// `pickle`.
const PARTS_MAX: usize = 64;

/// The Python module that lists the immutable classes.
const COPIES: &str = "concoord._host.runtime.copies";

/// Who gets a copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Receiver {
    /// A method of a user, which may compute with the copy.
    Method,
    /// A client, for which the copy is only encoded.
    Client,
}

pub(super) struct Copier<'a, 'py> {
    plain: Plain<'a>,
    receiver: Receiver,
    parts_left: usize,
    /// A part that occurs twice in the value is copied once.
    copied: Vec<CopiedPart<'py>>,
}

struct CopiedPart<'py> {
    original: Any<'py>,
    copy: Any<'py>,
}

impl<'a, 'py> Copier<'a, 'py> {
    pub(super) const fn new(plain: Plain<'a>, receiver: Receiver) -> Self {
        Self { plain, receiver, parts_left: PARTS_MAX, copied: Vec::new() }
    }

    pub(super) fn copy(&mut self, value: &Any<'py>) -> Attempt<Any<'py>> {
        if is_scalar(value) {
            return Ok(value.clone());
        }
        if self.receiver == Receiver::Method {
            check_zone(value)?;
        }
        if is_immutable_of_library(value)? {
            return Ok(value.clone());
        }
        if let Some(known) = self.copied.iter().find(|part| part.original.is(value)) {
            return Ok(known.copy.clone());
        }
        self.parts_left = self.parts_left.checked_sub(1).ok_or(Stop::NotPlain)?;
        let py = value.py();
        let copy = if let Ok(dict) = value.cast_exact::<PyDict>() {
            self.dict(dict)?
        } else if let Ok(list) = value.cast_exact::<PyList>() {
            PyList::new(py, self.items(list.iter())?)?.into_any()
        } else if let Ok(tuple) = value.cast_exact::<PyTuple>() {
            PyTuple::new(py, self.items(tuple.iter())?)?.into_any()
        } else {
            self.instance(value)?
        };
        self.copied.push(CopiedPart { original: value.clone(), copy: copy.clone() });
        Ok(copy)
    }

    fn items(&mut self, items: impl Iterator<Item = Any<'py>>) -> Attempt<Vec<Any<'py>>> {
        items.map(|item| self.copy(&item)).collect()
    }

    fn dict(&mut self, dict: &Bound<'py, PyDict>) -> Attempt<Any<'py>> {
        let copy = PyDict::new(dict.py());
        for (key, item) in dict {
            if !is_scalar(&key) {
                return Err(Stop::NotPlain);
            }
            copy.set_item(key, self.copy(&item)?)?;
        }
        Ok(copy.into_any())
    }

    fn instance(&mut self, instance: &Any<'py>) -> Attempt<Any<'py>> {
        let py = instance.py();
        let layout = self.plain.layout_of_plain(instance)?;
        let class = layout.plain.as_ref().ok_or(Stop::NotPlain)?;
        if layout.stays_in_object {
            return Err(Stop::NotPlain);
        }
        // `pickle` refuses an instance whose class it can't find by name.
        self.plain.layout_of_global(layout.cls.bind(py))?;
        let attributes = intern!(py, "__dict__");
        match (class.form, &class.copy_model) {
            (PlainForm::Call, _) if !layout.is_mutable => Ok(instance.clone()),
            (PlainForm::Attributes, _) => {
                let values = self.copy(&instance.getattr(attributes)?)?;
                let copy = class.new.bind(py).call1((&layout.cls,))?;
                copy.getattr(attributes)?.call_method1(intern!(py, "update"), (values,))?;
                Ok(copy)
            }
            (PlainForm::State, Some(copy_model)) => {
                let fields = self.copy(&instance.getattr(attributes)?)?;
                let copy = copy_model.bind(py).call1((instance, fields))?;
                if copy.is_none() { Err(Stop::NotPlain) } else { Ok(copy) }
            }
            (PlainForm::Call | PlainForm::NamedTuple | PlainForm::State, _) => Err(Stop::NotPlain),
        }
    }
}

/// Gives up on a time with a zone of another library or of the user. `pickle` copies such a zone, and
/// Python subtracts two times differently if they have the same zone object.
fn check_zone(value: &Any<'_>) -> Attempt<()> {
    static TIMES: PyOnceLock<Py<PyTuple>> = PyOnceLock::new();
    static ZONES: PyOnceLock<Py<PyTuple>> = PyOnceLock::new();
    let py = value.py();
    if !has_class_in(TIMES.import(py, COPIES, "ZONED_CLASSES")?, value) {
        return Ok(());
    }
    let zone = value.getattr(intern!(py, "tzinfo"))?;
    if zone.is_none() || has_class_in(ZONES.import(py, COPIES, "STANDARD_ZONES")?, &zone) {
        Ok(())
    } else {
        Err(Stop::NotPlain)
    }
}

fn is_immutable_of_library(value: &Any<'_>) -> PyResult<bool> {
    static CLASSES: PyOnceLock<Py<PyTuple>> = PyOnceLock::new();
    Ok(has_class_in(CLASSES.import(value.py(), COPIES, "IMMUTABLE_CLASSES")?, value))
}

fn has_class_in(classes: &Bound<'_, PyTuple>, value: &Any<'_>) -> bool {
    let class = value.get_type();
    classes.iter().any(|it| it.is(&class))
}
