//! The operator's fence command as a proof of death.
//!
//! The command ends the process of the other voter. Of two replicas that fence each other, at most
//! one lives to see its command succeed. The proof is used at once or never, and is void if
//!
//! - the peer has sent a message or a handshake since the command began. It may run in a new
//!   process, which has now met this one, and so could fence it in turn.
//! - this replica has noticed a pause of its own. It then waits for the whole timeout again.

use concoord_protocol::view::{Cause, Member};
use tracing::Level;

use crate::replica::Replica;
use crate::replica::base::Phase;

impl Replica {
    /// Returns the peer to fence now, if only the proof of its death is missing for this replica to
    /// continue alone. The caller must answer with [`Event::Fenced`](crate::replica::Event::Fenced).
    pub fn begin_fence(&mut self) -> Option<Member> {
        let peer = self.dispensable_voter().filter(|_| self.base.phase() == Phase::Joined)?.clone();
        // One of the two waits longer, so that a partition does not end both.
        let timeout = self.base.config().dead_timeout;
        let silence = if self.base.id() < peer.id { timeout } else { timeout * 3 / 2 };
        let now = self.base.now();
        if !self.base.liveness.begin_fence(peer.id, now, silence) {
            return None;
        }
        self.actions.note(Level::WARN, format!("{} is silent: fencing it", peer.address));
        Some(peer)
    }

    /// Acts on the result of the fence command, if it has ended. The clock must have advanced.
    pub(in crate::replica) fn handle_fenced(&mut self) {
        let Some(result) = self.base.liveness.take_fence_result() else { return };
        let now = self.base.now();
        let fenced = self.base.liveness.end_fence(now);
        let peer = self.dispensable_voter().filter(|peer| Some(peer.id) == fenced).cloned();
        match (result, peer) {
            (Ok(()), Some(Member { id, address, .. })) => {
                self.peer_lost(id);
                self.go_solo(
                    Cause::Proven,
                    format!("{address} is fenced; this replica continues alone"),
                );
            }
            // The proof is of no use now, as when that of the kernel came first.
            (Ok(()), None) if fenced.is_some() => {}
            (Ok(()), None) => {
                let text = "the fence command proves nothing: the peer has spoken meanwhile, or \
                            this replica was paused";
                self.actions.note(Level::ERROR, text.to_owned());
            }
            (Err(reason), _) => {
                self.actions.note(Level::ERROR, format!("the fence command has failed: {reason}"));
            }
        }
    }
}
