//! Builds the state of a point in a store.

use std::io::ErrorKind;

use bytes::Bytes;
use concoord_auth::KeyRing;
use concoord_protocol::message::SnapshotMetadata;
use concoord_store::{Store, Tables};
use serde::de::DeserializeOwned;

use crate::error::ArchiveError;
use crate::files::Files;
use crate::format::{self, Manifest};
use crate::listing::{Chain, Point};

/// Reads the points of an archive.
pub struct Reader<'a> {
    /// The archive.
    pub files: &'a dyn Files,
    /// The keys that may have signed it.
    pub keys: Option<&'a KeyRing>,
    /// Gets the tables, as drafts.
    pub store: &'a Store,
    /// Gets the size of each file that was read.
    pub progress: &'a dyn Fn(u64),
}

/// The state of a point.
#[derive(Debug)]
pub struct Restored {
    /// What a backup says about it.
    pub metadata: SnapshotMetadata,
    /// The term of its entry.
    pub term: u64,
    /// The part of the state that is no record.
    pub state: Bytes,
    /// The tables in [`Reader::store`].
    pub tables: Tables,
    /// The id of the key that has signed all its files. Without one, they may be forged.
    pub signer: Option<String>,
}

impl Reader<'_> {
    /// Builds the state of a complete point. It checks the earlier points on the way.
    ///
    /// # Errors
    /// Unless the result is exactly the state that was archived. The error has the first bad point.
    pub fn restore(&self, chain: &Chain, point: Point) -> Result<Restored, (Point, ArchiveError)> {
        let mut restored = None;
        for point in chain.path_to(point) {
            restored = Some(self.apply(chain, point, restored).map_err(|error| (point, error))?);
        }
        Ok(restored.expect("a path has its last point"))
    }

    fn apply(
        &self,
        chain: &Chain,
        point: Point,
        parent: Option<Restored>,
    ) -> Result<Restored, ArchiveError> {
        let name = point.file(&chain.folder);
        let (manifest, mut signer): (Manifest, _) = self.read(chain, &name)?;
        signer.take_if(|_| parent.as_ref().is_some_and(|parent| parent.signer.is_none()));
        let (state, mut tables) = parent.map(|it| (it.state, it.tables)).unwrap_or_default();
        tables.retain(|name, _| {
            manifest.tables.contains_key(name) && !manifest.new_tables.contains(name)
        });
        while self.store.delete_unused()? {}
        for name in manifest.tables.keys() {
            tables.entry(name.clone()).or_default();
        }
        for part in 0..manifest.parts {
            let (changes, of_part) = self.read(chain, &point.part_file(&chain.folder, part))?;
            signer = signer.and(of_part);
            self.store.write_drafts(&tables, &changes)?;
        }
        self.store.write_drafts(&tables, &manifest.changes)?;
        let is_same =
            tables.values().map(|table| table.summary()).eq(manifest.tables.into_values());
        let state = format::from_pieces(&manifest.state, &state).filter(|_| is_same);
        let state = state.ok_or(ArchiveError::Damaged(name))?;
        Ok(Restored { metadata: manifest.metadata, term: manifest.term, state, tables, signer })
    }

    /// Checks the files of a point, without building its state.
    ///
    /// # Errors
    /// If one of them is not what was written.
    pub fn check(&self, chain: &Chain, point: Point) -> Result<(), ArchiveError> {
        let (manifest, _): (Manifest, _) = self.read(chain, &point.file(&chain.folder))?;
        (0..manifest.parts).try_for_each(|part| {
            self.read::<()>(chain, &point.part_file(&chain.folder, part)).map(drop)
        })
    }

    fn read<T: DeserializeOwned>(
        &self,
        chain: &Chain,
        name: &str,
    ) -> Result<(T, Option<String>), ArchiveError> {
        let file = match self.files.get(name, chain.files.get(name).copied().unwrap_or(0)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(ArchiveError::Missing(name.into()));
            }
            other => other?,
        };
        (self.progress)(file.len() as u64);
        format::open(name, &file, self.keys)
    }
}
