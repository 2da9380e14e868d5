//! The runtime of the commands that are asynchronous.

use tokio::runtime::LocalRuntime;

use crate::exit::Failure;

/// Creates the runtime for commands with sockets. It has one thread.
pub(crate) fn runtime() -> Result<LocalRuntime, Failure> {
    concoord_server::runtime()
        .map_err(|error| Failure::failed(format!("can't start the runtime: {error}")))
}
