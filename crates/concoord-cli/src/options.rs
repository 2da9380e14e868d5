//! The options that several commands share, and the parsers of their values.

pub(crate) mod address;
pub(crate) mod archive;
pub(crate) mod cluster;
#[cfg(feature = "dns")]
pub(crate) mod dns;
#[cfg(feature = "etcd")]
pub(crate) mod etcd;
pub(crate) mod listen_address;
pub(crate) mod parse;
pub(crate) mod typed_time;
pub(crate) mod units;
