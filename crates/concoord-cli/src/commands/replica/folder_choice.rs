//! Which data folder a replica uses.

use std::env;
use std::path::{Path, PathBuf};

use concoord_protocol::address::Address;
use concoord_server::old_versions::format1;
use concoord_server::storage::{is_unlocked, stored_class};

use crate::exit::{Exit, Failure};
use crate::options::address::AddressOptions;

/// Returns the data folder for `-w` without `--data-dir`. It depends neither on the current folder
/// nor on the IP address, which may both change. The port tells the replicas of one host apart.
pub(super) fn default_folder(address: &AddressOptions, port: u16) -> Result<PathBuf, Failure> {
    let candidates = [
        env::var_os("XDG_STATE_HOME").map(PathBuf::from),
        env::home_dir().map(|home| home.join(".local/state")),
    ];
    let state = candidates.into_iter().flatten().find(|folder| folder.is_absolute());
    let state = state.ok_or_else(|| Failure::usage("there is no home folder: use --data-dir"))?;
    let folder_of = |port| state.join(format!("concoord/{port}"));
    // Another program may have taken the port of a stopped replica. Don't start an empty replica on
    // the next port instead.
    let has_state = |port| stored_class(&folder_of(port)).is_some();
    let is_stopped = |port: &u16| has_state(*port) && is_unlocked(&folder_of(*port));
    if !has_state(port)
        && let Some(busy) = address.skipped_ports(port).find(is_stopped)
    {
        let text = format!(
            "port {busy} is in use, and {} belongs to it: free the port, or choose one with -p",
            folder_of(busy).display()
        );
        return Err(Failure::new(Exit::Bind, text));
    }
    Ok(folder_of(port))
}

/// Refuses data of format 1, and any replica in the folder that `-w` meant at that time.
pub(super) fn refuse_format1(
    folder: &Path,
    is_default: bool,
    address: &Address,
) -> Result<(), Failure> {
    let is_new_default = is_default && stored_class(folder).is_none();
    let old = address.as_ip().filter(|_| is_new_default);
    let old = old.map(|it| PathBuf::from(format!("concoord-{}-{}", it.ip(), it.port())));
    let refused = old.as_deref().into_iter().chain([folder]).try_for_each(format1::refuse_folder);
    refused.map_err(|error| Failure::new(Exit::Storage, error.to_string()))?;
    // A restore has converted that folder. The default one would begin an empty cluster.
    if let Some(old) = old.filter(|old| old.join("identity").exists()) {
        let text = format!("{0} holds a replica: start it with --data-dir {0}", old.display());
        return Err(Failure::new(Exit::Storage, text));
    }
    Ok(())
}
