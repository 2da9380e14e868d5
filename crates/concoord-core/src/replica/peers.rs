//! The connections to other replicas.

pub(super) mod contacts;
pub(super) mod founding;
pub(super) mod welcome;
