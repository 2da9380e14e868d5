//! Streams between replicas. They deliver messages in order; a partition loses them.

use std::collections::BTreeSet;
use std::time::Duration;

use concoord_core::peer::PeerMessage;
use concoord_core::replica::Event;
use concoord_protocol::address::Address;
use concoord_protocol::call::ConnectionId;
use concoord_protocol::message::{Purpose, Welcome};
use concoord_protocol::view::ReplicaId;

use super::cluster::{Cluster, LATENCY, Step};
use super::describe::describe;
use crate::transfer;

const REDIAL: Duration = Duration::from_millis(100);

impl Cluster {
    pub(super) fn send(&mut self, from: usize, id: ReplicaId, message: PeerMessage) {
        let Some(to) = self.node_of(id) else { return };
        let stream = self.streams.get(&(from, to)).copied();
        let stream = stream.filter(|_| !self.cut.contains(&(from, to)));
        let fate = match stream {
            Some(_) => "",
            None if self.cut.contains(&(from, to)) => " (lost)",
            None => " (not connected)",
        };
        let is_hidden = matches!(
            message,
            PeerMessage::Divergence(..)
                | PeerMessage::StoreDigest(..)
                | PeerMessage::MachineDigest(..)
        ) && !self.shows_digests;
        if let Some(text) = describe(&message).filter(|_| !is_hidden)
            && (!self.printed.entry((from, to)).or_default().is_noise(&text, fate)
                || self.shows_all)
        {
            self.print_message(from, to, &format!("{text}{fate}"));
        }
        let has_snapshot =
            matches!(&message, PeerMessage::Consensus(envelope) if envelope.has_snapshot());
        if has_snapshot {
            let sent = Event::SnapshotSent(id, stream.is_some());
            self.schedule_in(2 * LATENCY, from, sent.into());
        }
        if let Some(stream) = stream {
            self.schedule(to, Step::Deliver(from, stream, Box::new(message)));
        }
    }

    pub(super) fn deliver(
        &mut self,
        from: usize,
        to: usize,
        stream: u64,
        mut message: PeerMessage,
    ) {
        if self.streams.get(&(from, to)) == Some(&stream) {
            let id = self.id(from);
            transfer::receive(&mut message, &self.node(to).disk.thread.store).unwrap();
            self.step(to, Event::Message(id, message));
        }
    }

    pub(super) fn cut(&mut self, one: usize, other: usize) {
        self.cut.extend([(one, other), (other, one)]);
    }

    pub(super) fn heal(&mut self) {
        for (from, to) in std::mem::take(&mut self.cut) {
            self.break_stream(from, to);
        }
    }

    pub(super) fn break_streams(&mut self, node: usize) {
        let ends: Vec<_> = self.streams.keys().copied().collect();
        for (from, to) in ends.into_iter().filter(|(from, to)| *from == node || *to == node) {
            self.break_stream(from, to);
        }
    }

    /// Ends a stream. Both ends notice it, and the sender connects again.
    pub(super) fn break_stream(&mut self, from: usize, to: usize) {
        if self.streams.remove(&(from, to)).is_none() {
            return;
        }
        for (end, other) in [(from, to), (to, from)] {
            let lost = Event::PeerLost(self.id(other));
            self.schedule(end, lost.into());
        }
        self.dial(from);
    }

    /// Connects a replica to all addresses that it wants to reach.
    pub(super) fn dial(&mut self, from: usize) {
        self.dial_in(LATENCY, from);
    }

    fn dial_in(&mut self, delay: Duration, from: usize) {
        let node = self.node(from);
        let Some(replica) = node.replica.as_ref() else { return };
        let process = node.processes;
        let contacts = replica.contacts().into_iter();
        let contacts: BTreeSet<_> = contacts.map(|it| (it.address, it.purpose)).collect();
        for (address, purpose) in contacts {
            if self.dialling.insert((from, process, address.clone(), purpose)) {
                self.schedule_in(delay, from, Step::Dial(address, purpose));
            }
        }
    }

    pub(super) fn connect(&mut self, from: usize, address: Address, purpose: Purpose) {
        let node = self.node(from);
        let (process, id) = (node.processes, node.id);
        let Some(replica) = node.replica.as_ref() else { return };
        let hello = replica.hello(purpose);
        let contacts = replica.contacts();
        self.dialling.remove(&(from, process, address.clone(), purpose));
        let is_wanted = contacts.iter().any(|contact| {
            (contact.address.clone(), contact.purpose) == (address.clone(), purpose)
        });
        let Some(to) = (1..10).find(|to| self.address(*to) == address) else { return };
        let is_connected = purpose == Purpose::Stream && self.streams.contains_key(&(from, to));
        if !is_wanted || is_connected {
            return;
        }
        let is_cut = self.cut.contains(&(from, to));
        let welcome = match self.node(to).replica.as_mut() {
            Some(other) if !is_cut => other.answer_peer_hello(&hello),
            _ => {
                self.schedule(from, Event::Unreached(address, !is_cut).into());
                return self.dial_in(REDIAL, from);
            }
        };
        let is_open = matches!(welcome, Welcome::Peer { .. }) && purpose == Purpose::Stream;
        self.schedule(from, Event::Welcomed(address, welcome).into());
        if is_open && id.is_some() {
            self.stream_count += 1;
            self.streams.insert((from, to), self.stream_count);
            let reached = Event::PeerReached(self.id(to));
            self.schedule(from, reached.into());
        } else {
            self.dial_in(REDIAL, from);
        }
        // Any event runs a turn, which performs the actions that the greeting caused.
        self.schedule(to, Event::Disconnected(ConnectionId(0)).into());
    }
}
