//! Ranges of keys, as etcd's requests name them.

use std::ops::Bound;

use concoord_protocol::value::Value;

/// The keys from a first one up to an end, which is excluded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    start: Vec<u8>,
    /// `None` if there is no end.
    end: Option<Vec<u8>>,
}

impl KeyRange {
    /// An empty `end` selects only `key`. One zero byte selects all keys from `key` on.
    #[must_use]
    pub fn new(key: &[u8], end: &[u8]) -> Self {
        let end = match end {
            [] => Some([key, &[0]].concat()),
            [0] => None,
            _ => Some(end.to_vec()),
        };
        Self { start: key.to_vec(), end }
    }

    /// Selects all keys.
    #[must_use]
    pub const fn all() -> Self {
        Self { start: Vec::new(), end: None }
    }

    /// Selects the keys that start with `prefix`.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> Self {
        Self::new(prefix, &prefix_end(prefix))
    }

    /// Returns the first key that can be in it.
    #[must_use]
    pub fn start(&self) -> &[u8] {
        &self.start
    }

    /// Whether no key can be in it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.contains(&self.start)
    }

    /// Whether a key is in it.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_ref().is_none_or(|end| *key < **end)
    }

    /// Whether these ranges together contain all of this one, or its start if it is empty.
    #[must_use]
    pub fn is_within(&self, ranges: &[Self]) -> bool {
        let mut from = &self.start;
        while let Some(range) = ranges.iter().find(|range| range.contains(from)) {
            match &range.end {
                Some(end) if self.contains(end) => from = end,
                _ => return true,
            }
        }
        false
    }

    /// Returns the longest text with which all its keys start.
    #[must_use]
    pub fn common_prefix(&self) -> &[u8] {
        let (start, end) = (&self.start, self.end.as_deref().unwrap_or_default());
        let equal = std::iter::zip(start, end).take_while(|(one, other)| one == other).count();
        // The range from `ab` to `ac` has one byte more in common than its bounds.
        let longer = start.get(..=equal).filter(|longer| prefix_end(longer) == end);
        longer.unwrap_or_else(|| start.split_at(equal).0)
    }

    /// Returns the part before a key.
    pub(super) fn before(&self, key: &[u8]) -> Self {
        let end = self.end.as_deref().map_or(key, |end| end.min(key));
        Self { start: self.start.clone(), end: Some(end.to_vec()) }
    }

    /// Returns the part after a key.
    pub(super) fn after(&self, key: &[u8]) -> Self {
        Self { start: self.start.clone().max([key, &[0]].concat()), end: self.end.clone() }
    }

    pub(super) fn end(&self) -> Option<&[u8]> {
        self.end.as_deref()
    }

    /// Returns bounds for a `BTreeMap`, which panics if the end precedes the start.
    pub(super) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let end = self.end().map_or(Bound::Unbounded, |end| Bound::Excluded(end.max(&self.start)));
        (Bound::Included(&self.start), end)
    }
}

/// Returns the `end` that selects the keys with a prefix.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let length = prefix.iter().rposition(|byte| *byte < u8::MAX).map_or(0, |last| last + 1);
    match prefix.split_at(length).0.split_last() {
        Some((last, rest)) => [rest, &[last + 1]].concat(),
        None => vec![0],
    }
}

/// Returns a `str` if the bytes are UTF-8. A key space takes both, and people can read a `str`.
#[must_use]
pub fn text_or_bytes(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or_else(|_| bytes.into(), Value::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_keys_of_a_range_start_with_its_common_prefix() {
        let bytes = [0, 1, 2, 255];
        let mut keys = vec![vec![]];
        for nth in 0..21 {
            let longer = bytes.map(|byte| [&keys[nth][..], &[byte]].concat());
            keys.extend(longer);
        }
        for (key, end) in keys.iter().flat_map(|key| keys.iter().map(move |end| (key, end))) {
            let range = KeyRange::new(key, end);
            let mut inside = keys.iter().filter(|it| range.contains(it));
            assert!(inside.all(|it| it.starts_with(range.common_prefix())), "{range:?}");
        }
        assert_eq!(KeyRange::prefix(b"/pods/").common_prefix(), b"/pods/");
        assert_eq!(KeyRange::new(b"/pod", b"").common_prefix(), b"/pod");
    }

    #[test]
    fn adjacent_prefixes_cover_a_range_together() {
        let allowed = [KeyRange::prefix(b"b"), KeyRange::prefix(b"a"), KeyRange::prefix(b"d")];
        let is_allowed = |key: &[u8], end: &[u8]| KeyRange::new(key, end).is_within(&allowed);
        assert!(is_allowed(b"a1", b"c") && is_allowed(b"d", b""));
        assert!(!is_allowed(b"a1", b"c\0") && !is_allowed(b"d", b"\0") && !is_allowed(b"c", b"a"));
    }
}
