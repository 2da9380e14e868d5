//! The border between the driver and Python.
//!
//! `host` declares all that the driver calls in Python. `codec` converts the arguments and the result
//! of a method, and `errors` creates exceptions. `cells` keeps Python from running while the driver's
//! state is locked. `stack` refuses calls that are nested too deeply.

pub(crate) mod cells;
pub(crate) mod codec;
pub(crate) mod errors;
pub(crate) mod host;
pub(crate) mod stack;
