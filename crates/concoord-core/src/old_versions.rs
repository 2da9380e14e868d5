//! The code that only the stored data of releases 2.x needs. Their versions take no new calls. A replica only
//! replays their logs, with the results of the old releases, and the leader then raises the version.
//!
//! Each module serves the layer of the same name, and counts as a part of that layer. Only that layer
//! imports the module, usually as `version1`. A call such as `version1::lacks(..)` has no effect, or
//! returns the present rule, in later versions.
//!
//! | module | called by | contents |
//! | --- | --- | --- |
//! | `builtin` | the built-in objects | the results that differ in version 1 |
//! | `machine` | the state machine | the rules of version 1, the format of its state, and its conversion |
//! | `peers` | `replica::peers` | joining at version 1, and refusing replicas of release 2.x |
//! | `snapshots` | `replica::snapshots` | the snapshots of version 1, which has no store |
//! | `zones` | the state machine | the warning of versions 4 and 5 for a key that loses its time zone |
//!
//! A single condition on the version, such as `version >= Version::V3`, stays beside the present rule
//! that it selects. `machine::encoding` selects the format of the state for each version.

pub(crate) mod builtin;
pub(crate) mod machine;
pub(crate) mod peers;
pub(crate) mod snapshots;
pub(crate) mod zones;
