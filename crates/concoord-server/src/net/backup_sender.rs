//! Sends a backup to a client.

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use concoord_core::format::durable::{Digest, Snapshot};
use concoord_protocol::limits::CHUNK_BYTES;
use concoord_protocol::message::{Answer, SnapshotHeader, SnapshotMetadata};
use tokio::task::yield_now;

use crate::net::connection::Connection;
use crate::net::snapshot_transfer::Source;
use crate::storage::SharedStore;

/// How often a client that waits for a backup gets a sign of life.
const WAITING_INTERVAL: Duration = Duration::from_secs(1);

/// Sends a backup to a client. Returns whether all of it was sent.
pub(crate) async fn send_backup(
    connection: Rc<Connection>,
    metadata: SnapshotMetadata,
    snapshot: Snapshot,
    store: SharedStore,
) -> bool {
    let source = Source::new(snapshot, store);
    let sent = async {
        connection.push(&Answer::Backup(metadata, backup_header(&connection, &source).await?));
        source.send(&connection, 0, |_, chunk| Ok(Answer::Part(chunk))).await
    };
    let Err(error) = sent.await else { return true };
    drop(source);
    tracing::info!("a backup was not sent: {error}");
    connection.push(&Answer::NoBackup(error.to_string()));
    drop(connection.drained().await);
    connection.close();
    false
}

/// Returns the header of a backup. Its digest covers all bytes, so this reads them once.
async fn backup_header(connection: &Connection, source: &Source) -> io::Result<SnapshotHeader> {
    let (header, is_dump) = source.bytes.with(|bytes| (bytes.header(), bytes.is_dump())).await;
    if is_dump {
        return Ok(header);
    }
    let mut digest = Digest::of(header.index, header.term, header.state);
    let (mut offset, mut told) = (0, Instant::now());
    while Some(offset) < header.bytes() {
        let part = source.read(offset).await?;
        // A record may have gigabytes.
        for chunk in part.chunks(4 * CHUNK_BYTES) {
            if offset < header.state {
                digest.state(chunk);
            } else {
                digest.object(chunk);
            }
            yield_now().await;
        }
        offset += part.len() as u64;
        if told.elapsed() > WAITING_INTERVAL {
            told = Instant::now();
            connection
                .push(&Answer::Waiting("the replica checks the records of the backup".into()));
            connection.drained().await?;
        }
    }
    Ok(SnapshotHeader { digest: digest.end(), ..header })
}
