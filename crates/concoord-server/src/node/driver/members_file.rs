//! The file in which a replica notes the other members of its cluster.
//!
//! A replica that has lost its data asks these [former members](FormerMembers) before it creates a
//! cluster. The file must outlive the data, so it is beside the key file, and not in the data folder.
//!
//! ```text
//! cluster 7f3a91c091c0d2e4
//! founder 10.0.0.1:14000      an entry of -b, if this replica is a founder
//! disk 10.0.0.2:14000         a member that has the objects on a disk
//! other 10.0.0.3:14000        any other member
//! ```
//!
//! The name of the file depends on the address, the first class, and the option that says where the data
//! is. A command in which one of them differs is meant for another cluster. A default folder is no part
//! of the name, since the same command may get another one after a loss of its data.

use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{PathBuf, absolute};
use std::{io, thread};

use concoord_auth::SideFile;
use concoord_core::replica::FormerMembers;
use concoord_protocol::address::Address;
use concoord_protocol::view::{ClusterId, View};

use crate::node::config::ReplicaConfig;
use crate::node::run_error::RunError;
use crate::storage::shell_word;

#[derive(Clone)]
pub(super) struct MembersFile {
    file: SideFile,
    data_folder: Option<PathBuf>,
    own_address: Address,
    founders: Vec<Address>,
}

impl MembersFile {
    pub(super) fn new(config: &ReplicaConfig) -> Self {
        let data_folder = config.data_dir.as_ref().and_then(|it| absolute(it).ok());
        // Without a slash at the end.
        let data_folder = data_folder.map(|it| it.components().collect::<PathBuf>());
        let place: &[u8] = match &data_folder {
            _ if config.has_default_folder || config.takes_only_counters => b"",
            Some(folder) => folder.as_os_str().as_bytes(),
            None => b"memory",
        };
        let hash = crc32c::crc32c(&[config.object.class.as_bytes(), place].concat());
        let name = format!("{}-{hash:08x}", config.advertise).replace([':', '[', ']'], "-");
        Self {
            file: SideFile::new(&config.key_file, "members", &name),
            data_folder,
            own_address: config.advertise.clone(),
            founders: config.founders.clone(),
        }
    }

    /// Returns the noted members; `None` if there is no file.
    pub(super) fn read(&self) -> Result<Option<FormerMembers>, RunError> {
        let parsed = |text: String| parse(&text).ok_or_else(|| io::Error::other("it is damaged"));
        self.file.read().and_then(|text| text.map(parsed).transpose()).map_err(|error| {
            RunError::Stopped(format!(
                "{} names the former members of this replica, and can't be read: {error}. Join them \
                 with -b, or delete the file to create a new cluster",
                self.file.path().display()
            ))
        })
    }

    /// Notes the members of that view. This precedes the messages that follow from the view, so the file
    /// has a new member even if this process is killed next.
    pub(super) fn note(&self, view: &View) {
        if view.is_provisional() {
            return;
        }
        let noted = match FormerMembers::of(view, &self.own_address, &self.founders) {
            Some(members) => self.write(&text(&members)),
            None => self.file.remove(),
        };
        if let Err(error) = noted {
            tracing::warn!(
                "the members can't be noted in {}: {error}. After a loss of its data, start this \
                 replica only with the other members in -b",
                self.file.path().display()
            );
        }
    }

    fn write(&self, text: &str) -> io::Result<()> {
        if self.file.read().is_ok_and(|old| old.as_deref() == Some(text)) {
            return Ok(());
        }
        let files = self.file.write(text)?;
        // The replica must not wait for a disk.
        thread::Builder::new().spawn(move || files.iter().try_for_each(std::fs::File::sync_all))?;
        Ok(())
    }

    /// Returns the advice for [`Config::fresh_start`](concoord_core::replica::Config::fresh_start).
    pub(super) fn fresh_start(&self) -> String {
        let folder = self.data_folder.as_ref().map(|it| format!("{} and ", shell_word(it)));
        format!(
            "To give up the cluster's data and start afresh, stop all its replicas, and delete the data \
             folder on each replica that has one. On this one, delete {}{}",
            folder.unwrap_or_default(),
            shell_word(self.file.path())
        )
    }
}

fn text(members: &FormerMembers) -> String {
    let FormerMembers { cluster, founders, on_disk, others } = members;
    let mut text = format!("cluster {cluster}\n");
    for (kind, addresses) in [("founder", founders), ("disk", on_disk), ("other", others)] {
        for address in addresses {
            writeln!(text, "{kind} {address}").expect("a string takes any text");
        }
    }
    text
}

fn parse(text: &str) -> Option<FormerMembers> {
    let mut lines = text.lines();
    let cluster = u64::from_str_radix(lines.next()?.strip_prefix("cluster ")?, 16).ok()?;
    let mut members = FormerMembers { cluster: ClusterId(cluster), ..FormerMembers::default() };
    for line in lines {
        let (kind, address) = line.split_once(' ')?;
        let addresses = match kind {
            "founder" => &mut members.founders,
            "disk" => &mut members.on_disk,
            "other" => &mut members.others,
            _ => return None,
        };
        addresses.push(address.parse().ok()?);
    }
    Some(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_read_as_they_were_noted() {
        let addresses = |texts: &[&str]| texts.iter().map(|it| it.parse().unwrap()).collect();
        let members = FormerMembers {
            cluster: ClusterId(0xAB),
            founders: addresses(&["a.example:1", "b.example:1"]),
            on_disk: addresses(&["b.example:1"]),
            others: addresses(&["[::1]:2", "10.0.0.3:3"]),
        };
        assert_eq!(parse(&text(&members)), Some(members));
        assert_eq!(parse(""), None);
        assert_eq!(parse("cluster 00ab\ndisk b.exa"), None);
    }
}
