//! Recovery of a replica from records in an impossible order.

use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use concoord_core::builtin::counter;
use concoord_core::format::durable::{Record, RecordKind, Recovered, Snapshot};
use concoord_core::peer::PeerMessage;
use concoord_core::replica::{Action, Config, Event, Hosting, QuotaConfig, Replica};
use concoord_protocol::call::{Call, ConnectionId, SessionId};
use concoord_protocol::message::{Request, Welcome};
use concoord_protocol::view::{Member, ReplicaId};
use concoord_protocol::worker::Salt;

use super::input::Input;

const TICK: Duration = Duration::from_millis(10);

/// Records of a real log, in any order and with changed numbers, give a replica that works, or an
/// error.
pub fn run(bytes: &[u8]) {
    static WRITTEN: OnceLock<Recovered> = OnceLock::new();
    let mut input = Input::new(bytes);
    let written = WRITTEN.get_or_init(life);
    let mut snapshot = written.snapshot.clone();
    if input.below(4) == 0 {
        (snapshot.index, snapshot.term) = (input.any_number(), input.any_number());
    }
    let in_order = input.below(written.records.len() + 1);
    let mut records = written.records[..in_order].to_vec();
    while !input.is_over() {
        let mut record = written.records[input.below(written.records.len())].clone();
        match input.below(8) {
            0..=3 => {}
            4 | 5 => record.index = input.any_number(),
            6 => record.term = input.any_number(),
            _ => {
                let kind = [RecordKind::HardState, RecordKind::Restored, RecordKind::Alone];
                record.kind = kind[input.below(kind.len())];
                record.payload = Bytes::from(vec![input.byte(); input.below(20)]);
            }
        }
        records.push(record);
    }
    let recovered = Recovered { snapshot, records };
    if let Ok(mut replica) = Replica::recover(config(1, true), hosting(), recovered) {
        live(&mut replica, 0, 100, |_| {});
    }
}

pub(crate) fn hosting() -> Hosting {
    Hosting::new(counter::CLASS)
}

pub(crate) fn member(id: u64, durable: bool) -> Member {
    let address = SocketAddr::from(([127, 0, 0, 1], 14000 + u16::try_from(id).unwrap_or(0)));
    Member { durable, ..Member::new(ReplicaId(id), address.into()) }
}

pub(crate) fn config(id: u64, durable: bool) -> Config {
    Config {
        member: member(id, durable),
        bootstrap: Vec::new(),
        seed: id,
        tick: TICK,
        election_timeout: Duration::from_millis(500),
        heartbeat: Duration::from_millis(50),
        session_timeout: Duration::from_secs(10),
        dead_timeout: Duration::from_secs(3),
        snapshot_bytes: 1 << 20,
        disk_timeout: Duration::from_secs(1),
        worker_timeout: Duration::MAX,
        compare_interval: Duration::from_secs(50),
        restore: None,
        refused_is_dead: false,
        session_secret: [1; 32],
        salt: Salt([1; 16]),
        stays_alone: false,
        awaits_upgrade: false,
        founders: Vec::new(),
        removes_durable: false,
        greeting: Duration::from_millis(300),
        quotas: QuotaConfig::UNLIMITED,
        keeps_history: false,
        rejoins: None,
        former_members: None,
        fresh_start: String::new(),
        backlog_limit: None,
    }
}

/// Takes a turn at each of these ticks. All writes are persisted by the next one.
pub(crate) fn live(replica: &mut Replica, from: u32, to: u32, mut see: impl FnMut(&Action)) {
    let mut actions = Vec::new();
    for tick in from..to {
        replica.step(Event::Tick);
        replica.turn(TICK * tick, 1_800_000_000_000, &mut actions);
        for action in actions.drain(..) {
            see(&action);
            match action {
                Action::Persist(persist) => replica.step(Event::Persisted(persist.number)),
                Action::Save(snapshot) => replica.step(Event::Saved(snapshot.index, Ok(()))),
                _ => {}
            }
        }
    }
}

/// The log of a replica with a session, some calls and join requests.
fn life() -> Recovered {
    let mut replica = Replica::new(config(1, true), hosting());
    let mut snapshots: Vec<Snapshot> = Vec::new();
    let mut records: Vec<Record> = Vec::new();
    let mut see = |action: &Action| {
        if let Action::Persist(persist) = action {
            snapshots.extend(persist.snapshot.clone());
            records.extend(persist.records.iter().cloned());
        }
    };
    live(&mut replica, 0, 100, &mut see);
    let connection = ConnectionId(1);
    replica.step(Event::Request(connection, Request::Open));
    live(&mut replica, 100, 110, &mut see);
    for sequence in 1..=6 {
        let call = Call {
            session: SessionId(1),
            sequence,
            acked: 1,
            method: "increment".into(),
            ..Call::default()
        };
        replica.step(Event::Request(connection, Request::Call(call)));
        let tick = 100 + 10 * u32::try_from(sequence).unwrap_or(0);
        live(&mut replica, tick, tick + 10, &mut see);
    }
    for (id, durable) in [(2, true), (3, false)] {
        let newcomer = member(id, durable);
        replica.step(Event::PeerReached(newcomer.id));
        replica.step(Event::Message(newcomer.id, PeerMessage::Join(newcomer.clone())));
        // The leader adds it once it has answered at its address.
        let address = newcomer.address.clone();
        replica.step(Event::Welcomed(
            address,
            Welcome::Peer { member: newcomer, view: None, code: None },
        ));
        let tick = 200 + 20 * u32::try_from(id).unwrap_or(0);
        live(&mut replica, tick, tick + 20, &mut see);
    }
    let snapshot = snapshots.into_iter().next().expect("a log begins with one");
    let of = |kind| records.iter().filter(move |record| record.kind == kind).count();
    assert!(of(RecordKind::Entry) >= 6 && of(RecordKind::Change) >= 2, "{records:?}");
    Recovered { snapshot, records }
}
