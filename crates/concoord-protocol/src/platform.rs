//! The *platform* of a host: the parts of its system that can affect the results of hosted methods.
//! Examples are the time zone data, and the C library behind Python's `math`.
//!
//! Unlike the [fingerprint](crate::fingerprint) of the code, the platform may differ between
//! replicas. Hosts get their system updates one after the other, and most classes use none of these
//! parts. So a difference only causes a warning.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Maps the name of each part of a host's system, such as its time zone data, to the version or
/// digest of that part. The worker collects these values in `_host/platform_parts.py`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Platform(pub BTreeMap<String, String>);

impl Platform {
    /// Returns a text that lists the parts whose versions differ between the two hosts, or `None`
    /// if no part differs. Parts that only one host reports are ignored.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Option<String> {
        let differing = self.0.iter().filter_map(|(name, here)| {
            let there = other.0.get(name).filter(|there| *there != here)?;
            Some(format!("{name}: {there:.40} there, {here} here"))
        });
        Some(Vec::from_iter(differing).join("; ")).filter(|text| !text.is_empty())
    }
}
