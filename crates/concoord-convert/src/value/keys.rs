//! Converts the keys of a dict or the elements of a set, and limits how many of them may have the
//! same hash.
//!
//! Python compares each key with all other keys of the same hash. A sender can choose the hash of
//! numbers, and of all values that contain numbers. Without a limit, a sender could therefore make
//! the conversion take quadratic time.

use concoord_protocol::value::Value;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use super::Decoder;

/// Maximum number of keys with the same hash. Ordinary data has a few such keys: for example,
/// `hash(-1) == hash(-2)`.
const COLLIDING_KEYS_MAX: usize = 64;

/// Maximum total size of the encoded keys with the same hash. Even one comparison of two large keys
/// may take quadratic time, for example of nested frozensets, or of an `int` and a `Decimal`.
const COLLIDING_BYTES_MAX: usize = 2 << 10;

impl Decoder {
    /// Converts the keys of a dict or set. Raises `ValueError` if too many or too large keys have
    /// the same hash.
    pub(super) fn keys<'py, 'a>(
        self,
        py: Python<'py>,
        keys: impl ExactSizeIterator<Item = &'a Value>,
    ) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let mut objects = Vec::with_capacity(keys.len());
        let mut hashes = Vec::new();
        for key in keys {
            let object = self.object(py, key)?;
            // The most frequent keys need no check. Texts and bytes use SipHash, whose collisions a
            // sender can't choose, and at most ten integers of 64 bits share a hash.
            if !matches!(key, Value::Str(_) | Value::Bytes(_) | Value::Int(_)) {
                hashes.push((object.hash()?, key));
            }
            objects.push(object);
        }
        hashes.sort_unstable_by_key(|(hash, _)| *hash);
        for group in hashes.chunk_by(|a, b| a.0 == b.0).filter(|group| group.len() > 1) {
            let sizes = group.iter().flat_map(|(_, key)| key.encode()).map(|bytes| bytes.len());
            if group.len() > COLLIDING_KEYS_MAX || sizes.sum::<usize>() > COLLIDING_BYTES_MAX {
                return Err(PyValueError::new_err(format!(
                    "a set or dict has more than {COLLIDING_KEYS_MAX} keys or {COLLIDING_BYTES_MAX} \
                 bytes of keys with the same hash, which is too slow in Python: use other keys, \
                 such as strings"
                )));
            }
        }
        Ok(objects)
    }
}
