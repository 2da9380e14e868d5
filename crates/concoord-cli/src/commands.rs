//! The commands of the program `concoord`. Each command has a file with its name:
//! `concoord objects` is in `objects.rs`. As an exception, `route53_keys.rs` has the two commands
//! `route53id` and `route53key`.
//!
//! A large command also has a folder with its name, for its helper modules and larger subcommands.
//! For example, `concoord objects find` is in `objects/find.rs`.

pub(crate) mod archive;
pub(crate) mod bench;
pub(crate) mod call;
pub(crate) mod calls;
pub(crate) mod check;
pub(crate) mod classes;
pub(crate) mod clock;
#[cfg(feature = "gateway")]
pub(crate) mod console;
#[cfg(feature = "gateway")]
pub(crate) mod dev;
#[cfg(feature = "dns")]
pub(crate) mod dns;
#[cfg(feature = "etcd")]
pub(crate) mod etcd;
pub(crate) mod export;
pub(crate) mod force_solo;
#[cfg(feature = "gateway")]
pub(crate) mod gateway;
pub(crate) mod jobs;
pub(crate) mod key;
pub(crate) mod lock;
pub(crate) mod locks;
pub(crate) mod logger;
pub(crate) mod members;
pub(crate) mod object;
pub(crate) mod objects;
pub(crate) mod quota;
pub(crate) mod rebuild;
pub(crate) mod replica;
pub(crate) mod restore;
#[cfg(feature = "route53")]
pub(crate) mod route53;
#[cfg(feature = "route53")]
pub(crate) mod route53_keys;
pub(crate) mod snapshot;
pub(crate) mod sql;
pub(crate) mod status;
pub(crate) mod supervise;
pub(crate) mod timers;
pub(crate) mod top;
pub(crate) mod upgrade;
pub(crate) mod worker;
