//! The code that only cluster versions 1 and 2 need. A worker uses it to replay a log of release 2.0
//! or 2.1. Version 3 differs from later versions only in `Rules`, and has no code here.
//!
//! Each module serves the layer of the same name, and counts as a part of that layer.
//!
//! | module | called by | contents |
//! | --- | --- | --- |
//! | `worker` | `worker::service` | serves the requests of version 1, without the driver |
//! | `background` | `Driver`, `background::maintenance` | how version 2 fires timers, and finds the timer or hook that crashes workers |
//! | `objects` | `objects::headers`, the module `background` here | the counts of those crashes, which version 2 stores |

pub(crate) mod background;
pub(crate) mod objects;
pub(crate) mod worker;
