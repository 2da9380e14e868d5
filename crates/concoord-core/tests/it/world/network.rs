//! The simulated network: streams that deliver in order until they break, and messages that get
//! lost.

use std::collections::BTreeSet;

use bytes::BytesMut;
use concoord_core::peer::PeerMessage;
use concoord_core::replica::Event;
use concoord_protocol::address::Address;
use concoord_protocol::call::ConnectionId;
use concoord_protocol::limits::FRAME_BYTES_MAX;
use concoord_protocol::message::{Purpose, Welcome, write_frame};
use concoord_protocol::view::ReplicaId;

use super::{SimEvent, Time, World};
use crate::transfer;

const REDIAL: Time = 100_000;
const DIAL_TIMEOUT: Time = 2_000_000;

/// TCP closes a connection after this time without an acknowledgement.
const UNACKNOWLEDGED: Time = 5_000_000;

const LARGE_PACKET_BYTES: usize = 1200;

/// An urgent message may wait for this many bytes: a piece, and what the socket holds.
const AHEAD_OF_URGENT_BYTES: u64 = 48 << 10;

/// A fault of the link on which a node sends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Link {
    /// Each of its two streams gets half of this.
    Slow {
        bytes_per_second: u64,
    },
    DropsLargePackets,
}

#[derive(Default)]
pub(super) struct Stream {
    pub(super) number: u64,
    last_arrival: Time,
    /// Only urgent messages overtake others, and not each other.
    last_urgent_arrival: Time,
    /// Since when a large packet has blocked all that follows.
    blocked_since: Option<Time>,
    /// When a message was lost last.
    last_lost: Option<Time>,
}

impl Stream {
    /// Returns when a message arrives that is sent now.
    fn arrival(
        &mut self,
        now: Time,
        delay: Time,
        link: Option<Link>,
        (bytes, is_urgent): (u64, bool),
    ) -> Time {
        let time_of = |bytes| match link {
            Some(Link::Slow { bytes_per_second }) => 2_000_000 * bytes / bytes_per_second,
            Some(Link::DropsLargePackets) | None => 0,
        };
        let in_order = (now + delay).max(self.last_arrival + 1) + time_of(bytes);
        if !is_urgent {
            return in_order;
        }
        let overtaking = now + delay + time_of(AHEAD_OF_URGENT_BYTES);
        self.last_urgent_arrival = in_order.min(overtaking).max(self.last_urgent_arrival + 1);
        self.last_urgent_arrival
    }
}

impl World {
    /// Whether a stream waits for a packet that never arrives. It breaks in the end.
    fn is_blocked(&mut self, (from, to): (usize, usize), is_dropped: bool) -> bool {
        let Some(stream) = self.streams.get_mut(&(from, to)) else { return false };
        match stream.blocked_since {
            None if is_dropped => {
                stream.blocked_since = Some(self.now);
                self.record("large packet dropped");
            }
            None => return false,
            Some(since) if self.now > since + UNACKNOWLEDGED => self.break_stream(from, to),
            Some(_) => {}
        }
        true
    }

    pub(super) fn break_streams(&mut self, node: usize) {
        let ends: Vec<(usize, usize)> = self
            .streams
            .keys()
            .filter(|(from, to)| *from == node || *to == node)
            .copied()
            .collect();
        for (from, to) in ends {
            self.break_stream(from, to);
        }
    }

    /// Ends the stream. Both ends notice soon.
    pub(crate) fn break_stream(&mut self, from: usize, to: usize) {
        let Some(stream) = self.streams.remove(&(from, to)) else { return };
        // Data in the sender's kernel may still arrive before the receiver sees the end.
        let late = !self.cut.contains(&(from, to)) && self.random.chance(50);
        if late {
            self.closing_streams.insert(stream.number, (from, to));
        }
        for (end, other) in [(from, to), (to, from)] {
            let id = self.nodes[other].id;
            let mut when = self.now + 20 + self.random.below(500);
            if late && end == to {
                when = when.max(stream.last_arrival + 1);
            }
            let incarnation = self.nodes[end].incarnation;
            self.schedule(when, SimEvent::Input(end, incarnation, Event::PeerLost(id)));
        }
        for purpose in [Purpose::Stream, Purpose::Greet] {
            self.dial_at(self.now + REDIAL, from, self.nodes[to].address.clone(), purpose);
        }
    }

    /// Cuts the link in this direction.
    pub(crate) fn sever(&mut self, from: usize, to: usize) {
        self.cut.insert((from, to));
    }

    /// Cuts the link in both directions.
    pub(crate) fn partition(&mut self, one: usize, other: usize) {
        self.sever(one, other);
        self.sever(other, one);
    }

    pub(crate) fn heal(&mut self) {
        let cut = std::mem::take(&mut self.cut);
        for (from, to) in cut {
            self.break_stream(from, to);
            self.break_stream(to, from);
        }
        self.loss_percent = 0;
        for node in 0..self.nodes.len() {
            let slot = &mut self.nodes[node];
            slot.paused_until = 0;
            (slot.disk.slow, slot.disk.broken) = (0, false);
            self.free_disk(node);
        }
    }

    pub(super) fn deliver(
        &mut self,
        from: usize,
        id: ReplicaId,
        to: usize,
        mut message: PeerMessage,
    ) {
        let incarnation = self.nodes[to].incarnation;
        if let PeerMessage::Consensus(envelope) = &message
            && envelope.has_snapshot()
        {
            let (sender, receiver) = (self.nodes[from].incarnation, envelope.to());
            if !self.is_up(to) {
                return self.snapshot_lost(from, sender, receiver);
            }
            if let Err(error) = transfer::receive(&mut message, &self.store(to)) {
                if self.nodes[from].id == id {
                    self.report_store_error(from, error);
                }
                return self.snapshot_lost(from, sender, receiver);
            }
            self.record("snapshot received");
            let sent = Event::SnapshotSent(receiver, true);
            self.schedule(self.now + 50, SimEvent::Input(from, sender, sent));
        }
        self.run_event(SimEvent::Input(to, incarnation, Event::Message(id, message)));
    }

    pub(super) fn snapshot_lost(&mut self, from: usize, incarnation: u64, to: ReplicaId) {
        let when = self.now + 1_000 + self.random.below(100_000);
        self.schedule(when, SimEvent::Input(from, incarnation, Event::SnapshotSent(to, false)));
    }

    pub(super) fn send(&mut self, from: usize, id: ReplicaId, message: PeerMessage) {
        self.messages_sent += u64::from(!message.is_health_report());
        let Some(to) = self.nodes.iter().position(|node| node.id == id) else { return };
        let lost = self.cut.contains(&(from, to)) || self.random.below(1000) < self.loss_percent;
        let delay = 20
            + self.random.below(200)
            + if self.random.chance(2) && !self.is_steady { self.random.below(30_000) } else { 0 }
            + self.inbound_delays.get(&to).copied().unwrap_or(0);
        let ends = (self.nodes[from].id, self.nodes[to].incarnation);
        if is_snapshot(&message) {
            self.record("snapshot sent");
        }
        if is_snapshot(&message) && (lost || !self.streams.contains_key(&(from, to))) {
            // The sender of a snapshot is told whether it arrived.
            return self.snapshot_lost(from, self.nodes[from].incarnation, id);
        }
        let link = self.links.get(&from).copied();
        let mut frame = BytesMut::new();
        if link.is_some() || self.checks_frames {
            write_frame(&message, &mut frame);
        }
        let is_dropped = link == Some(Link::DropsLargePackets) && frame.len() > LARGE_PACKET_BYTES;
        if self.is_blocked((from, to), is_dropped) && !is_snapshot(&message) {
            return;
        }
        let Some(stream) = self.streams.get_mut(&(from, to)) else { return };
        // Once a message is lost, all later ones of the same turn are lost too, as on a real
        // stream.
        if lost || stream.last_lost == Some(self.now) {
            stream.last_lost = Some(self.now);
            return;
        }
        if self.checks_frames {
            assert!(frame.len() <= FRAME_BYTES_MAX, "a message of {} bytes", frame.len());
            if matches!(message, PeerMessage::Forward(_)) {
                self.forwarded_bytes += frame.len();
            }
        }
        if self.snapshot_time > 0 && is_snapshot(&message) {
            let (when, stream) = (self.now + self.snapshot_time, stream.number);
            let message = Box::new(message);
            self.schedule(when, SimEvent::Deliver { from, ends, to, stream, message });
            return;
        }
        let when = if self.reorders_messages {
            self.now + delay
        } else {
            stream.arrival(self.now, delay, link, (frame.len() as u64, message.is_urgent()))
        };
        stream.last_arrival = stream.last_arrival.max(when);
        let stream = stream.number;
        let twice = matches!(message, PeerMessage::Forward(_) | PeerMessage::Join(_))
            && self.random.chance(5);
        if twice {
            let message = Box::new(message.clone());
            self.schedule(when, SimEvent::Deliver { from, ends, to, stream, message });
        }
        let message = Box::new(message);
        self.schedule(when, SimEvent::Deliver { from, ends, to, stream, message });
    }

    pub(super) fn dial(&mut self, node: usize) {
        let Some(replica) = self.nodes[node].replica.as_ref() else { return };
        let contacts: Vec<_> = replica
            .contacts()
            .into_iter()
            .map(|contact| (contact.address, contact.purpose))
            .collect();
        for (address, purpose) in contacts.into_iter().collect::<BTreeSet<_>>() {
            let when = self.now + 10 + self.random.below(100);
            self.dial_at(when, node, address, purpose);
        }
    }

    pub(super) fn dial_at(&mut self, when: Time, node: usize, address: Address, purpose: Purpose) {
        let incarnation = self.nodes[node].incarnation;
        if self.dialling.insert((node, incarnation, address.clone(), purpose)) {
            self.schedule(when, SimEvent::Dial(node, incarnation, address, purpose));
        }
    }

    /// Connects if the replica still wants to and is not connected. Tries again later on failure.
    pub(super) fn try_dial(&mut self, node: usize, address: Address, purpose: Purpose) {
        let Some(replica) = self.nodes[node].replica.as_ref() else { return };
        let wanted = replica
            .contacts()
            .iter()
            .any(|contact| contact.address == address && contact.purpose == purpose);
        let Some(to) = self.nodes.iter().position(|other| other.address == address) else {
            // A node may get this address later.
            if wanted {
                self.dial_at(self.now + REDIAL, node, address, purpose);
            }
            return;
        };
        let is_open = purpose == Purpose::Stream && self.streams.contains_key(&(node, to));
        if !wanted || is_open {
            return;
        }
        let hello = replica.hello(purpose);
        let incarnation = self.nodes[node].incarnation;
        let cut = self.cut.contains(&(node, to)) || self.cut.contains(&(to, node));
        let deaf = cut || self.is_paused(to);
        // The kernel accepts connections for a paused process.
        let refused = if cut { self.cut_links_refuse } else { !self.is_up(to) };
        if refused || cut {
            let when = self.now + if refused { 100 } else { DIAL_TIMEOUT };
            self.schedule(
                when,
                SimEvent::Input(node, incarnation, Event::Unreached(address.clone(), refused)),
            );
        }
        let Some(other) = self.nodes[to].replica.as_mut().filter(|_| !deaf) else {
            self.dial_at(self.now + REDIAL, node, address, purpose);
            return;
        };
        let welcome = other.answer_peer_hello(&hello);
        let accepted = matches!(welcome, Welcome::Peer { .. }) && purpose == Purpose::Stream;
        let (id, other_incarnation) = (self.nodes[to].id, self.nodes[to].incarnation);
        self.schedule(
            self.now + 50,
            SimEvent::Input(node, incarnation, Event::Welcomed(address.clone(), welcome)),
        );
        if accepted {
            self.count += 1;
            let opened = self.now + 50;
            // The receiver has dropped the old stream by now.
            self.closing_streams.retain(|_, ends| *ends != (node, to));
            self.streams.insert(
                (node, to),
                Stream {
                    number: self.count,
                    last_arrival: opened,
                    last_urgent_arrival: opened,
                    ..Stream::default()
                },
            );
            self.schedule(
                self.now + 51,
                SimEvent::Input(node, incarnation, Event::PeerReached(id)),
            );
        } else {
            self.dial_at(self.now + REDIAL, node, address, purpose);
        }
        // Any event runs a turn, which performs the actions that the handshake caused.
        self.schedule(
            self.now + 1,
            SimEvent::Input(to, other_incarnation, Event::Disconnected(ConnectionId(0))),
        );
    }
}

pub(super) fn is_snapshot(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Consensus(envelope) if envelope.has_snapshot())
}
