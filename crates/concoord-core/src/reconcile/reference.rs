//! Answers the questions of one follower about the state of the leader.

use bytes::Bytes;
use concoord_store::reconcile::{MESSAGE_BYTES, Original, READ_BYTES};
use concoord_store::{StoreError, View};

use super::{CopyAnswer, CopyQuestion, OutlinedRecord};

/// An answer has at most this many outlines (hashes of a record's value). Each takes a few KiB at most.
const OUTLINES_MAX: usize = 256;

/// The leader's state at a checkpoint, as one follower reads it. The follower's questions must be
/// passed to it in order, and each only once.
#[derive(Debug)]
pub(crate) struct Reference {
    state: Bytes,
    view: View,
    original: Original,
}

impl Reference {
    pub(crate) fn new(state: Bytes, view: View) -> Self {
        Self { state, original: Original::new(view.clone()), view }
    }

    pub(super) fn answer(&mut self, question: &CopyQuestion) -> Result<CopyAnswer, StoreError> {
        Ok(match question {
            CopyQuestion::Records(question) => CopyAnswer::Records(self.original.answer(question)?),
            CopyQuestion::Outlines(table, keys) => {
                CopyAnswer::Outlines(self.outlines(table, keys)?)
            }
            CopyQuestion::State(offset) => {
                let start = usize::try_from(*offset).unwrap_or(usize::MAX).min(self.state.len());
                let end = (start + MESSAGE_BYTES).min(self.state.len());
                CopyAnswer::State(self.state.slice(start..end))
            }
        })
    }

    fn outlines(
        &self,
        table: &str,
        keys: &[Bytes],
    ) -> Result<Vec<Option<OutlinedRecord>>, StoreError> {
        let mut outlines = Vec::new();
        let mut read_bytes = 0;
        for key in keys.iter().take(OUTLINES_MAX) {
            let record = OutlinedRecord::read(&self.view, table, key)?;
            read_bytes += record.as_ref().map_or(0, |record| record.summary.bytes);
            outlines.push(record);
            if read_bytes >= READ_BYTES as u64 {
                break;
            }
        }
        Ok(outlines)
    }
}
