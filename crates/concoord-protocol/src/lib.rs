//! What clients, replicas and workers of `ConCoord` say to each other: values, calls, interfaces,
//! views, and the frames that carry them.
//!
//! A client needs nothing else of the system, and so builds no Raft.

pub mod activity;
pub mod address;
pub mod builtin;
pub mod call;
pub mod classes;
pub mod code;
pub mod code_notes;
pub mod difference;
pub mod error;
pub mod events;
pub mod facet;
pub mod fingerprint;
pub mod history;
pub mod history_query;
pub mod host;
pub mod interface;
pub mod item_key;
pub mod json_mark;
pub mod limits;
pub mod message;
pub mod operation;
pub mod package_rule;
pub mod platform;
pub mod quota;
pub mod record_owner;
pub mod removal;
pub mod restore;
pub mod retention;
pub mod search;
pub mod state_part;
pub mod token_report;
pub mod transaction;
pub mod unit;
pub mod value;
pub mod version;
pub mod view;
pub mod warnings;
pub mod worker;
