//! Loads and writes the record of an object. The driver does this itself if the object's values are
//! simple enough for `pickling::plain`. `_host/state/records.py` handles all other objects, and
//! describes the format.

use std::borrow::Cow;
use std::io;

use bytes::Bytes;
use concoord_pickle::patched;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::base::classes::Key;
use crate::formats::contents::Contents;
use crate::pickling::pickles;
use crate::pickling::plain::Plain;
use crate::python::host::ObjectWaits;

pub(super) fn load<'py>(
    py: Python<'py>,
    plain: Plain<'_>,
    key: &Key,
    record: &Bytes,
) -> PyResult<Bound<'py, Contents>> {
    let record = &whole(record)?;
    if let Some(loaded) = plain.load(py, record)?
        && let Ok(parts) = loaded.cast::<PyTuple>()
        && let Ok(instance) = parts.get_item(0)
        && instance.get_type().is(&key.class.cls)
    {
        let state = Some(parts.get_item(1)?).filter(|state| !state.is_none());
        let waits = state.map(|state| plain.host.waits_from(py, &state)).transpose()?;
        let contents = Contents {
            instance: instance.unbind(),
            waits: waits.map(|waits| waits.0),
            sessions_seen: parts.get_item(2)?.extract()?,
            extra_records: parts.iter().nth(3).filter(|it| !it.is_none()).map(Bound::unbind),
        };
        return Bound::new(py, contents);
    }
    key.class.format.load(py, &key.name, pickles::for_loading(py, record)?)
}

/// Returns the pickle of a record, which may have patches.
pub(crate) fn whole(record: &Bytes) -> io::Result<Bytes> {
    Ok(match patched::whole(record)? {
        Cow::Borrowed(_) => record.clone(),
        Cow::Owned(pickle) => pickle.into(),
    })
}

/// Pickles an object whose state is data-only, which means that it loads without code of a user.
/// Fails if the instance no longer has the hosted class.
pub(super) fn dump(contents: &Bound<'_, Contents>, plain: Plain<'_>, key: &Key) -> PyResult<Bytes> {
    let py = contents.py();
    let Contents { instance, waits, sessions_seen, extra_records } = contents.get();
    if instance.bind(py).get_type().is(&key.class.cls) {
        let state = waits.as_ref().map(|it| ObjectWaits(it.clone_ref(py)).state(py)).transpose()?;
        let parts = match extra_records {
            Some(extra) => (instance, state, sessions_seen, extra).into_bound_py_any(py)?,
            None => (instance, state, sessions_seen).into_bound_py_any(py)?,
        };
        if let Some(pickled) = plain.dump(&parts)? {
            return Ok(Bytes::copy_from_slice(&pickled));
        }
    }
    // Copy the bytes, so that the record does not keep the pickler's buffer alive. That buffer may
    // be much larger than the pickle.
    Ok(Bytes::copy_from_slice(&key.class.format.dump(py, contents)?))
}
