//! Sends a large append only once to a follower whose log the leader is still probing.
//!
//! The library repeats a probe with each answer to a heartbeat. On a slow link, those overtake it, and ten
//! copies a second would queue up. So the copies go without their entries, until any append is answered.

use std::collections::BTreeMap;

use raft_rs::eraftpb::{Message, MessageType};

/// Smaller appends are cheap to repeat.
const LARGE_BYTES: usize = 16 << 10;

/// The last large append to each peer, if no answer has come since.
#[derive(Default)]
pub(super) struct LargeProbes(BTreeMap<u64, Append>);

#[derive(PartialEq, Eq)]
struct Append {
    term: u64,
    previous_index: u64,
}

impl LargeProbes {
    pub(super) fn empty_if_repeated(&mut self, message: &mut Message) {
        let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
        if message.get_msg_type() != MessageType::MsgAppend || bytes < LARGE_BYTES {
            return;
        }
        let append = Append { term: message.term, previous_index: message.index };
        if self.0.get(&message.to) == Some(&append) {
            message.clear_entries();
        } else {
            self.0.insert(message.to, append);
        }
    }

    /// That peer has answered an append, or messages to it were lost.
    pub(super) fn forget(&mut self, peer: u64) {
        self.0.remove(&peer);
    }
}
