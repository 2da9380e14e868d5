//! What `concoord status` says about the archive.

use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::message::{Answer, Request};
use concoord_protocol::retention::{ArchiveStatus, Retention};
use concoord_protocol::view::Member;
use concoord_server::observe::escape;
use serde_json::Value as Json;

use crate::options::cluster::with_address;
use crate::replica_connection::ReplicaConnection;
use crate::text::time::in_words;

/// The members that have answered, each with its archive if it has one.
pub(crate) type Archives<'a> = Vec<(&'a Address, Option<ArchiveStatus>)>;

/// Asks a member, if it has objects.
pub(crate) fn retention(boot: &str, member: &Member, timeout: Duration) -> Option<Retention> {
    if member.witness {
        return None;
    }
    let mut connection =
        ReplicaConnection::open(&with_address(boot, &member.address), timeout).ok()?;
    connection.send(&Request::Retention).ok()?;
    loop {
        if let Answer::Retention(retention) = connection.receive(timeout).ok()? {
            return Some(*retention);
        }
    }
}

pub(crate) fn ask<'a>(
    boot: &str,
    members: impl Iterator<Item = &'a Member>,
    timeout: Duration,
) -> Archives<'a> {
    members.filter_map(|it| Some((&it.address, retention(boot, it, timeout)?.archive))).collect()
}

/// Returns `None` if no member has an archive. `leader` is the leader if the cluster serves calls.
pub(crate) fn to_line(archives: &Archives<'_>, leader: Option<&Address>) -> Option<String> {
    let ArchiveStatus { url, interval, lag, .. } =
        archives.iter().filter_map(|it| it.1.as_ref()).max_by_key(|it| it.lag)?;
    let leader_has_archive =
        archives.iter().any(|(address, archive)| Some(*address) == leader && archive.is_some());
    let mut parts = vec![match *lag {
        // The leader has passed its role on while the members were asked one after the other.
        None if leader_has_archive => format!("archive: {url} is being taken over by a new leader"),
        None => format!("ARCHIVE STOPPED  no leader uploads to {url}"),
        Some(Duration::ZERO) => format!("archive: {url} has all changes"),
        Some(lag) if lag > 3 * *interval => format!(
            "ARCHIVE LATE  {url} lacks the changes of at least the last {}",
            in_words(lag.as_secs())
        ),
        Some(lag) => format!(
            "archive: {url} is on schedule; its next point adds the changes of the last {}",
            in_words(lag.as_secs())
        ),
    }];
    parts.extend(archives.iter().filter_map(|(address, archive)| match archive {
        None => Some(format!("{address} lacks --archive")),
        Some(ArchiveStatus { problem: Some(problem), .. }) => {
            Some(format!("it fails at {address}: {problem}"))
        }
        Some(other) => (other.url != *url).then(|| format!("{address} uses {}", other.url)),
    }));
    Some(escape::line(&parts.join("; ")))
}

/// Returns an object with the addresses as its keys.
pub(crate) fn to_json(archives: &Archives<'_>) -> Json {
    let of =
        |it: &Option<ArchiveStatus>| Json::from(it.as_ref().map(concoord_json::archive_to_json));
    archives.iter().map(|(address, it)| (address.to_string(), of(it))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_is_stopped_only_without_a_leader_that_could_upload() {
        let [a, b] = ["a:1", "b:1"].map(|it| it.parse::<Address>().unwrap());
        let idle = ArchiveStatus {
            url: "/mnt".into(),
            interval: Duration::from_mins(1),
            ..ArchiveStatus::default()
        };
        let archives = vec![(&a, Some(idle.clone())), (&b, None)];
        let line = |leader| to_line(&archives, leader).unwrap();
        assert!(line(Some(&a)).starts_with("archive: /mnt is being taken over"));
        assert!(line(Some(&b)).starts_with("ARCHIVE STOPPED"));
        assert!(line(None).starts_with("ARCHIVE STOPPED"));

        let uploading = ArchiveStatus { lag: Some(Duration::from_secs(51)), ..idle };
        let line = to_line(&vec![(&a, Some(uploading))], Some(&a)).unwrap();
        assert_eq!(
            line,
            "archive: /mnt is on schedule; its next point adds the changes of the last 51 s"
        );
    }
}
