//! Backups, which must contain each call that was acknowledged before they were requested.

use concoord_core::format::durable::{Content, Snapshot};
use concoord_protocol::call::ConnectionId;
use concoord_protocol::message::Request;
use concoord_store::Store;

use super::hosted_objects::{HostedObjects, TABLE};
use super::{Time, World};
use crate::history::Kind;
use crate::transfer;

impl World {
    pub(crate) fn request_backup(&mut self, node: usize) {
        self.request_backup_on(node);
    }

    fn request_backup_on(&mut self, node: usize) -> ConnectionId {
        let appends = self.history.iter().filter(|it| matches!(it.kind, Kind::Append(_)));
        let length = appends.filter_map(|it| Some(it.returned?.1 as usize + 1)).max();
        let connection = self.connection();
        self.backups.insert(ConnectionId(connection), length.unwrap_or(0));
        self.request(node, connection, Request::Backup);
        ConnectionId(connection)
    }

    /// Runs until the leader has sent a backup, and returns that backup.
    pub(crate) fn save_backup(&mut self) -> Snapshot {
        self.try_backup(self.leader(), 10_000_000).expect("the leader sends a backup")
    }

    /// Returns a new backup, if the node sends one within that time.
    pub(crate) fn try_backup(&mut self, node: usize, time: Time) -> Option<Snapshot> {
        let connection = self.request_backup_on(node);
        self.run_until(time, |world| {
            world.last_backup.as_ref().is_some_and(|it| it.0 == connection)
        });
        self.last_backup.take_if(|it| it.0 == connection).map(|it| it.1)
    }

    pub(super) fn check_backup(&mut self, node: usize, to: ConnectionId, snapshot: Snapshot) {
        let length = self.backups.remove(&to).expect("a backup is sent once");
        let summary = snapshot.own_summary().unwrap();
        assert!(!summary.is_paused, "calls wait in the backup of node {node}");
        let store = Store::in_memory();
        let copy = transfer::copy(snapshot, &store).unwrap();
        self.last_backup = Some((to, copy.clone()));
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
