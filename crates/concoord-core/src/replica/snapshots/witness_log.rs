//! The log on the disk of a witness.
//!
//! A witness has no objects to capture. A durable one replaces the start of its log by a
//! membership-only snapshot, which contains just the view at that index.

use std::collections::BTreeMap;

use bytes::Bytes;
use concoord_protocol::view::{Change, Member, View};

use crate::error::RestoreError;
use crate::format::durable::{Content, Snapshot};
use crate::raft::Consensus;

#[derive(Default)]
pub(super) struct WitnessLog {
    /// The index that the log on disk starts after, and the view there.
    start: Option<(u64, View)>,
    /// The applied changes of the members after that index.
    changes: BTreeMap<u64, Change>,
}

impl WitnessLog {
    /// Installs a membership-only snapshot. Returns the view in it.
    pub(super) fn restore(&mut self, snapshot: &Snapshot) -> Result<View, RestoreError> {
        if snapshot.content != Content::Nothing {
            return Err(RestoreError::ObjectsAtWitness);
        }
        let view: View =
            postcard::from_bytes(&snapshot.state).map_err(RestoreError::InvalidView)?;
        if !view.is_valid() {
            return Err(RestoreError::ImpossibleView);
        }
        self.start = Some((snapshot.index, view.clone()));
        self.changes.clear();
        Ok(view)
    }

    /// Records an applied change of the members, for the view at the index that the log will start
    /// after.
    pub(super) fn record(&mut self, index: u64, change: &Change, me: &Member) {
        if me.witness && me.durable {
            self.changes.insert(index, change.clone());
        }
    }

    /// Returns the snapshot that replaces the start of the log on disk, if one is due.
    pub(super) fn shorten(&mut self, is_due: bool, consensus: &Consensus) -> Option<Snapshot> {
        let index = consensus.deletable_index();
        let (at, view) = self.start.as_mut().filter(|(at, _)| is_due && index > *at)?;
        while let Some(change) = self.changes.first_entry().filter(|next| *next.key() <= index) {
            view.apply(change.remove());
        }
        *at = index;
        let term = consensus.term_at(index);
        Some(Snapshot { index, term, state: encode(view), content: Content::Nothing })
    }
}

/// Encodes a membership-only snapshot.
pub(super) fn encode(view: &View) -> Bytes {
    postcard::to_vec(view).expect("encoding into memory can't fail").into()
}
