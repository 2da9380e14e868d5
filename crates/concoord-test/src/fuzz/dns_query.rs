//! DNS queries, from untrusted clients.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use concoord_dns::{Transport, Zone, respond};
use concoord_protocol::view::{Change, ClusterId, ForkPoint, Member, ReplicaId, View};
use domain::base::Message;

/// A zone whose answers exceed a datagram.
static ZONE: LazyLock<Zone> = LazyLock::new(|| {
    let member = |id: u8| {
        let address = (Ipv4Addr::new(10, 0, 0, id), 14000).into();
        Member { domain: Some("a.example".into()), ..Member::new(ReplicaId(id.into()), address) }
    };
    let mut view = View::first(ClusterId(1), member(1), ForkPoint::default());
    for id in 2..=31 {
        view.apply(Change::Add(member(id)));
        view.apply(Change::Promote(ReplicaId(id.into())));
    }
    Zone::new(&view, Some(ReplicaId(1)), Some("a.Counter"), "a.example", 5).expect("all serve")
});

/// An answer is a complete message with the id of its query. A UDP answer is too small for an
/// amplification attack.
pub fn run(bytes: &[u8]) {
    let Some((kind, query)) = bytes.split_first() else { return };
    let transport = if kind % 2 == 0 { Transport::Udp } else { Transport::Tcp };
    let Some(answer) = respond(Some(&ZONE), query, transport) else { return };
    let answer = Message::from_octets(answer).expect("it has a header");
    assert_eq!(answer.header().id().to_be_bytes(), query[..2]);
    assert!(answer.header().qr(), "it is an answer");
    assert!(answer.iter().all(|record| record.is_ok()), "its records can be read");
    if transport == Transport::Udp {
        let limit = if answer.opt().is_some() { 1232 } else { 512.min(6 * query.len()) };
        assert!(answer.as_slice().len() <= limit);
    }
}
