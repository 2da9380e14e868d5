//! Backups, which must contain each call that was acknowledged before they were requested.

use concoord_core::format::durable::{Content, Snapshot};
use concoord_protocol::call::ConnectionId;
use concoord_protocol::message::Request;
use concoord_store::Store;

use super::World;
use super::hosted_objects::{HostedObjects, TABLE};
use crate::history::Kind;
use crate::transfer;

impl World {
    pub(crate) fn request_backup(&mut self, node: usize) {
        let appends = self.history.iter().filter(|it| matches!(it.kind, Kind::Append(_)));
        let length = appends.filter_map(|it| Some(it.returned?.1 as usize + 1)).max();
        let connection = self.connection();
        self.backups.insert(ConnectionId(connection), length.unwrap_or(0));
        self.request(node, connection, Request::Backup);
    }

    /// Runs until the leader has sent a backup, and returns that backup.
    pub(crate) fn save_backup(&mut self) -> Snapshot {
        self.last_backup = None;
        self.request_backup(self.leader());
        self.wait_for(10_000_000, |world| world.last_backup.is_some());
        self.last_backup.take().unwrap()
    }

    pub(super) fn check_backup(&mut self, node: usize, to: ConnectionId, snapshot: Snapshot) {
        let length = self.backups.remove(&to).expect("a backup is sent once");
        let summary = snapshot.own_summary().unwrap();
        assert!(!summary.is_paused, "calls wait in the backup of node {node}");
        let store = Store::in_memory();
        let copy = transfer::copy(snapshot, &store).unwrap();
        self.last_backup = Some(copy.clone());
        let found = match copy.content {
            Content::Tables(view) if self.hosted => {
                let table = view.tables().get(TABLE).cloned().unwrap_or_default();
                HostedObjects::new(store, table).read().unwrap().0.len()
            }
            Content::Dump(dump) if self.hosted => HostedObjects::default().restore(&dump).len(),
            // Only a replica can decode its own objects.
            _ => summary.calls as usize,
        };
        assert!(found >= length, "the backup of node {node} has {found} of {length} items");
        self.record("backup sent");
    }
}
