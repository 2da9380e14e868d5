//! Copies a snapshot from one store to another, as the server does for a peer or a backup.

use concoord_core::format::durable::{Content, Snapshot};
use concoord_core::peer::PeerMessage;
use concoord_store::{Export, Import, Store, StoreError};

/// Returns the snapshot with its tables as drafts in that store.
///
/// # Errors
/// If the store that it comes from is damaged.
pub(crate) fn copy(snapshot: Snapshot, to: &Store) -> Result<Snapshot, StoreError> {
    let Content::Tables(view) = snapshot.content else { return Ok(snapshot) };
    let (mut export, mut import, mut offset) = (Export::new(view), Import::new(to.clone()), 0);
    loop {
        let bytes = export.read(offset)?;
        if bytes.is_empty() {
            assert_eq!(offset, export.size());
            return Ok(Snapshot { content: Content::Tables(import.finish().unwrap()), ..snapshot });
        }
        offset += bytes.len() as u64;
        import.push(&bytes).unwrap();
    }
}

/// Does so for the snapshot in a message, if it has one.
pub(crate) fn receive(message: &mut PeerMessage, to: &Store) -> Result<(), StoreError> {
    if let PeerMessage::Consensus(envelope) = message
        && let Some(snapshot) = envelope.take_snapshot()
    {
        let Snapshot { state, content, .. } = copy(snapshot, to)?;
        envelope.put_snapshot(state, content);
    }
    Ok(())
}
