//! The disks of the members, for `concoord status` and `concoord upgrade`.

use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::message::{Answer, Request};
use concoord_protocol::quota::{DiskStatus, Size};
use concoord_protocol::view::Member;
use serde_json::{Value as Json, json};

use crate::options::cluster::with_address;
use crate::replica_connection::ReplicaConnection;

/// Asks those members that store objects on a disk.
pub(crate) fn ask<'a>(
    boot: &str,
    members: impl Iterator<Item = &'a Member>,
    timeout: Duration,
) -> Vec<(&'a Address, DiskStatus)> {
    let ask = |Member { address, .. }: &'a Member| {
        let mut connection = ReplicaConnection::open(&with_address(boot, address), timeout).ok()?;
        connection.send(&Request::Disk).ok()?;
        loop {
            if let Answer::Disk(status) = connection.receive(timeout).ok()? {
                return Some((address, status?));
            }
        }
    };
    let able = members.filter(|it| it.durable && !it.witness);
    able.filter_map(ask).collect()
}

/// Describes the disk with the least room.
pub(crate) fn to_line(disks: &[(&Address, DiskStatus)]) -> Option<String> {
    let (address, disk) = disks.iter().min_by_key(|(_, disk)| (disk.room, disk.free))?;
    Some(format!("fullest disk: {}, at {address}", space(disk)))
}

/// Describes the free space of a disk.
pub(crate) fn space(disk: &DiskStatus) -> String {
    let [free, size, room] = [disk.free, disk.size, disk.room].map(Size);
    format!("{free} of {size} free, room for {room} of new data")
}

/// Returns an object with the addresses as its keys.
pub(crate) fn to_json(disks: &[(&Address, DiskStatus)]) -> Json {
    let of = |it: &DiskStatus| json!({ "size": it.size, "free": it.free, "room": it.room });
    disks.iter().map(|(address, disk)| (address.to_string(), of(disk))).collect()
}
