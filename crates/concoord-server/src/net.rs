//! The connections of clients and of other replicas.

pub(crate) mod clients;
pub mod connection;
pub mod dialer;
pub(crate) mod endpoint;
pub(crate) mod listener;
pub mod own_address;
pub(crate) mod peers;
mod snapshot_bytes;
pub(crate) mod snapshot_transfer;
