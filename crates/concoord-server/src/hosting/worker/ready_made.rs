//! Finds out whether stored code has the ready-made classes of this release, and makes the code that has
//! them. `concoord_core::replica::base::renewal` explains how the leader installs that code.

use std::ffi::OsString;
use std::rc::Rc;
use std::sync::Arc;

use concoord_core::replica::Event;
use concoord_protocol::code::Code;
use concoord_store::Tables;

use super::process::{LoadError, Process};
use super::supervisor::Host;
use crate::hosting::record_service::WorkerTables;
use crate::node::config::WorkerSpec;
use crate::storage::SharedStore;

/// The argument of a worker that replaces the stored files of ready-made classes by its own.
const RENEWING: &str = "--renewing";

/// Posts [`Event::ReadyMadeChecked`] once a process has loaded the code.
pub(super) async fn check(host: Rc<Host>) {
    let mut renewed = None;
    if let Some(command) = host.outdated_for.wait().await {
        match renewed_code(&host, command).await {
            Ok(code) => renewed = Some(Arc::new(code)),
            Err(error) => tracing::error!(
                "the cluster keeps the ready-made classes of another release, such as Jobs, since its \
                 code does not load with those of this release. Correct the code, and install it with \
                 `concoord upgrade`. The cause: {error}"
            ),
        }
    }
    host.inbox.post(Event::ReadyMadeChecked { code: Arc::clone(&host.code), renewed });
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
