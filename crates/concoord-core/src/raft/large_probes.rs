//! Sends a large append only once to a follower that the leader is *probing*: the leader does not know
//! yet where the follower's log ends.
//!
//! The Raft library repeats its probing append whenever the follower answers a heartbeat. On a slow
//! link, heartbeats overtake the append, so ten copies of it would be queued each second. This module
//! therefore removes the entries from the repeated appends, until the follower has answered an append.

use std::collections::BTreeMap;

use raft_rs::eraftpb::{Message, MessageType};

/// An append counts as large from this size on. Smaller appends are cheap to repeat.
const LARGE_BYTES: usize = 16 << 10;

/// For each peer, the last large append that was sent to it, unless the peer has answered since.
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

    /// Allows the large append to be sent to `peer` again. Call this when the peer has answered an
    /// append, or when messages to the peer were lost.
    pub(super) fn forget(&mut self, peer: u64) {
        self.0.remove(&peer);
    }
}
