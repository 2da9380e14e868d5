//! Keeps the process of a rehearsal for the upgrade that follows.
//!
//! `concoord.open` rehearses each upgrade just before it performs the upgrade. A second process would
//! import the same code again, which can take seconds.
//!
//! Only the replica of a folder keeps the process. In a cluster, an operator may change the hosts
//! between a rehearsal and the upgrade, and a replica that has restarted would import at another time
//! than the others.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use concoord_protocol::code::Code;
use concoord_store::Tables;
use tokio::time::sleep;

use crate::hosting::worker::MigratedProcess;
use crate::task::Task;

/// How long the process waits for the upgrade. No upgrade follows a dry run.
const KEPT_FOR: Duration = Duration::from_mins(1);

/// The process of the last rehearsal, if no class has needed a migration. The migrations of a user
/// may change variables of their module, so a process that has run them is not kept.
#[derive(Clone, Default)]
pub(super) struct RehearsedProcess(Rc<RefCell<Option<Kept>>>);

struct Kept {
    process: MigratedProcess,
    _expiry: Task,
}

impl RehearsedProcess {
    /// Keeps a process for [`KEPT_FOR`], and then ends the process.
    pub(super) fn keep(&self, process: MigratedProcess) {
        // The store can't delete a replaced table while any process has it.
        process.tables.replace(process.tables.store(), Tables::new());
        let place = Rc::downgrade(&self.0);
        let expiry = Task::spawn(async move {
            sleep(KEPT_FOR).await;
            if let Some(place) = place.upgrade() {
                place.take();
            }
        });
        self.0.replace(Some(Kept { process, _expiry: expiry }));
    }

    /// Returns the kept process if it has loaded `code`, and still runs. Ends a process with other code.
    pub(super) fn take(&self, code: &Code) -> Option<MigratedProcess> {
        let mut process = self.0.take()?.process;
        if process.code() == code && process.is_running() { Some(process) } else { None }
    }
}
