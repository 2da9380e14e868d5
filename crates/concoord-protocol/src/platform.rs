//! What a host adds to the results of hosted methods: its time zone data, and its C library for `math`.
//!
//! Unlike a [fingerprint](crate::fingerprint), this need not match. Hosts get their updates one after the
//! other, and most classes use none of it. So replicas only warn of a difference.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Versions or digests by the names of the parts. The worker lists them (`_host/platform_parts.py`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Platform(pub BTreeMap<String, String>);

impl Platform {
    /// Describes each part that both have, and in which they differ. `None` if there is none.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Option<String> {
        let differing = self.0.iter().filter_map(|(name, here)| {
            let there = other.0.get(name).filter(|there| *there != here)?;
            Some(format!("{name}: {there:.40} there, {here} here"))
        });
        Some(Vec::from_iter(differing).join("; ")).filter(|text| !text.is_empty())
    }
}
