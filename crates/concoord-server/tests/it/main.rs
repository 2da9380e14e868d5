//! Tests of nodes, through the documented interface of the crate.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "the helpers of tests panic on errors"
)]

mod embedded_classes;
mod event_readers;
mod life_cycle;
mod local_clients;
mod site;
mod transactions;
