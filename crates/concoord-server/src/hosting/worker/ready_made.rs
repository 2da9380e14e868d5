//! Finds out whether stored code has the ready-made classes of this release, and makes the code that has
//! them. Code with indexes of an earlier release needs the same renewal.
//! `concoord_core::replica::base::renewal` explains how the leader installs that code.

use std::ffi::OsString;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use concoord_core::replica::Event;
use concoord_protocol::code::Code;
use concoord_store::Tables;
use tokio::time::sleep;

use super::process::{LoadError, Process};
use super::supervisor::Host;
use crate::hosting::record_service::WorkerTables;
use crate::node::config::WorkerSpec;
use crate::storage::SharedStore;

/// The argument of a worker that replaces the stored files of ready-made classes by its own.
const RENEWING: &str = "--renewing";

/// The pause before the renewed code is loaded again, after a failure.
const RETRY_PAUSE: Duration = Duration::from_mins(1);

/// Posts [`Event::ReadyMadeChecked`] once a process has loaded the code. If the renewed code does not load,
/// tries again until it does.
pub(super) async fn check(host: Rc<Host>) {
    let post = |renewed| {
        host.inbox.post(Event::ReadyMadeChecked { code: Arc::clone(&host.code), renewed });
    };
    let Some(command) = host.command_for_renewal.wait().await else { return post(None) };
    loop {
        match renewed_code(&host, command).await {
            Ok(code) => return post(Some(Arc::new(code))),
            Err(error) => tracing::error!(
                "the ready-made classes, such as Jobs, still have the source of another release, since \
                 the cluster's code has not loaded with this release's classes. This replica will try \
                 again. If the fault is in your code, correct it with `concoord upgrade`. The cause: {error}"
            ),
        }
        // Calls must not wait for a renewal that may never come.
        post(None);
        sleep(RETRY_PAUSE).await;
    }
}

/// Loads the stored files of the user together with the ready-made classes of this release.
async fn renewed_code(host: &Host, command: &[OsString]) -> Result<Code, LoadError> {
    let command = [command, &[RENEWING.into()]].concat();
    let spec = WorkerSpec { commands: vec![command], ..host.spec.clone() };
    let tables = WorkerTables::new(SharedStore::detached(), Tables::new());
    let (_, mut code) = Process::start_with_any_packages(&spec, &host.code, &tables).await?;
    code.fingerprint = code.fingerprint.with_rule(host.code.fingerprint.package_rule());
    Ok(code)
}
