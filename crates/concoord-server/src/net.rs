//! The connections of clients and of other replicas.

mod backup_sender;
pub(crate) mod clients;
pub mod connection;
pub mod dialer;
pub(crate) mod endpoint;
pub(crate) mod listener;
pub mod own_address;
mod peer_stream;
pub(crate) mod peers;
mod platforms;
mod snapshot_bytes;
mod snapshot_receiver;
mod snapshot_transfer;
pub mod stand_in;
