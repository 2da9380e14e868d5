//! The code that only cluster versions 1 to 3 need.
//!
//! A client of this release may connect to a replica of release 2.2 or older. The client's session then
//! passes each call through `Call::before_version_4`, which the module `call` defines.

mod call;
