//! A snapshot as a sequence of bytes: its state, and then its dump or the stream of its tables.
//!
//! These functions read and write the store, so they must not run on the thread of the driver.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use concoord_core::format::durable::{Content, Digest, Snapshot};
use concoord_protocol::message::SnapshotHeader;
use concoord_protocol::version::Version;
use concoord_store::{Export, Import, ImportError, StoreError};
use tokio::task::spawn_blocking;

/// A value that only threads for blocking work use.
pub(super) struct Blocking<T>(pub(super) Arc<Mutex<T>>);

impl<T: Send + 'static> Blocking<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Arc::new(Mutex::new(value)))
    }

    pub(super) async fn with<R: Send + 'static>(
        &self,
        work: impl FnOnce(&mut T) -> R + Send + 'static,
    ) -> R {
        let shared = Arc::clone(&self.0);
        let work = move || work(&mut shared.lock().unwrap_or_else(PoisonError::into_inner));
        spawn_blocking(work).await.expect("the work does not panic")
    }
}

/// Reads the bytes of a snapshot.
pub(super) struct Outgoing {
    snapshot: Snapshot,
    export: Option<Export>,
}

impl Outgoing {
    pub(super) fn new(snapshot: Snapshot) -> Self {
        let export = match &snapshot.content {
            Content::Tables(view) => Some(Export::new(view.clone())),
            Content::Nothing | Content::Dump(_) => None,
        };
        Self { snapshot, export }
    }

    /// Returns the header for a peer. That of a backup needs the digest of all bytes instead.
    pub(super) fn header(&self) -> SnapshotHeader {
        let Snapshot { index, term, ref state, ref content } = self.snapshot;
        let dump = content.dump().map(|dump| dump.len() as u64);
        let object = self.export.as_ref().map(Export::size).or(dump);
        SnapshotHeader {
            index,
            term,
            state: state.len() as u64,
            object,
            digest: digest(&self.snapshot),
        }
    }

    /// Whether the digest of [`Outgoing::header`] is that of all bytes.
    pub(super) const fn is_dump(&self) -> bool {
        self.export.is_none()
    }

    /// Returns the next bytes from that offset on; none at the end.
    pub(super) fn read(&mut self, offset: u64) -> Result<Bytes, StoreError> {
        let rest =
            |bytes: &Bytes, offset: u64| bytes.slice(offset.min(bytes.len() as u64) as usize..);
        let Snapshot { state, content, .. } = &self.snapshot;
        match (offset.checked_sub(state.len() as u64), &mut self.export) {
            (None, _) => Ok(rest(state, offset)),
            (Some(offset), Some(export)) => export.read(offset),
            (Some(offset), None) => {
                Ok(content.dump().map(|it| rest(it, offset)).unwrap_or_default())
            }
        }
    }
}

/// Returns a digest of a snapshot. It does not read tables: their stream has its own checks.
fn digest(Snapshot { index, term, state, content }: &Snapshot) -> u64 {
    let mut digest = Digest::of(*index, *term, state.len() as u64);
    digest.state(state);
    match content {
        Content::Nothing => {}
        Content::Dump(dump) => digest.object(dump),
        Content::Tables(view) => digest.object(&view.summaries().digest().to_le_bytes()),
    }
    digest.end()
}

/// Assembles a snapshot. It takes memory for bytes that have arrived, not for the announced size.
pub(super) struct Incoming {
    header: SnapshotHeader,
    received: u64,
    state: Vec<u8>,
    dump: Vec<u8>,
    import: Import,
}

impl Incoming {
    pub(super) fn new(header: SnapshotHeader, import: Import) -> Self {
        Self { header, received: 0, state: Vec::new(), dump: Vec::new(), import }
    }

    pub(super) const fn received(&self) -> u64 {
        self.received
    }

    fn has_tables(&self) -> bool {
        self.header.object.is_some() && Snapshot::version_of(&self.state) >= Version::V2
    }

    /// Adds the next bytes.
    pub(super) fn push(&mut self, bytes: &[u8]) -> Result<(), ImportError> {
        let of_state = self.header.state.saturating_sub(self.received).min(bytes.len() as u64);
        let (state, rest) = bytes.split_at(of_state as usize);
        self.received += bytes.len() as u64;
        self.state.extend_from_slice(state);
        if self.has_tables() {
            return self.import.push(rest);
        }
        self.dump.extend_from_slice(rest);
        Ok(())
    }

    /// Returns the received snapshot. Fails if it does not match what the sender has announced.
    pub(super) fn finish(self) -> Result<Snapshot, ImportError> {
        let SnapshotHeader { index, term, object, .. } = self.header;
        let content = if self.has_tables() {
            Content::Tables(self.import.finish()?)
        } else {
            object.map(|_| self.dump.into()).into()
        };
        let snapshot = Snapshot { index, term, state: self.state.into(), content };
        if digest(&snapshot) == self.header.digest {
            Ok(snapshot)
        } else {
            Err(ImportError::Invalid)
        }
    }
}
