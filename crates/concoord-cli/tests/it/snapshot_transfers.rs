//! Snapshot transfers over connections that break.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use concoord_protocol::message::CacheLimit;
use concoord_server::node::config::{ObjectSpec, WorkerSpec};
use concoord_test::{SOON, fake_worker, until};

use crate::client::Client;
use crate::threads::Running;

/// Size of the fake object's records in bytes.
const STATE: usize = fake_worker::BALLAST_RECORDS * fake_worker::BALLAST_BYTES;

/// A relay in front of a replica. It closes each connection after a number of bytes.
struct CuttingRelay {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// 0: no limit.
    after: AtomicUsize,
    cuts: AtomicUsize,
    forwarded: AtomicUsize,
}

impl CuttingRelay {
    fn to(target: SocketAddr, after: usize) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::new(Shared { after: after.into(), ..Shared::default() });
        let passing = Arc::clone(&shared);
        thread::spawn(move || {
            for near in listener.incoming() {
                let (near, Ok(far)) = (near.unwrap(), TcpStream::connect(target)) else { continue };
                let (back_from, back_to) = (far.try_clone().unwrap(), near.try_clone().unwrap());
                thread::spawn(move || Shared::default().pass(back_from, back_to));
                let shared = Arc::clone(&passing);
                thread::spawn(move || shared.pass(near, far));
            }
        });
        Self { address, shared }
    }
}

impl Shared {
    fn pass(&self, mut from: TcpStream, mut to: TcpStream) {
        let (mut buffer, mut passed) = (vec![0; 16 << 10], 0);
        while let Ok(bytes @ 1..) = from.read(&mut buffer) {
            passed += bytes;
            let after = self.after.load(Relaxed);
            if after > 0 && passed > after {
                self.cuts.fetch_add(1, Relaxed);
                break;
            }
            self.forwarded.fetch_add(bytes, Relaxed);
            if to.write_all(&buffer[..bytes]).is_err() {
                break;
            }
        }
        for stream in [from, to] {
            stream.shutdown(Shutdown::Both).unwrap_or(());
        }
    }
}

fn fake_object(scratch: &Path) -> impl FnOnce() -> ObjectSpec + Send + 'static {
    let spec = WorkerSpec {
        classes: vec![scratch.to_str().unwrap().into()],
        packages: None,
        cache: CacheLimit::default(),
        is_forgetful: false,
        spool_folder: None,
        breakpoint_lock: None,
        commands: vec![fake_worker::command("fake_worker")],
        load_timeout: SOON,
        apply_timeout: SOON,
        slow_call: Duration::MAX,
    };
    move || ObjectSpec::of(&spec.classes.clone(), |_| spec)
}

/// Starts a replica with some state, and a second replica that joins the first through a relay.
fn join(scratch: &Path, after: usize) -> (Running, Running, CuttingRelay) {
    let first = Running::hosting(fake_object(scratch), &[]).wait_until_serving();
    assert_eq!(Client::open(first.address).integer("add"), 1);
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let relay = CuttingRelay::to(listener.local_addr().unwrap(), after);
    let object = fake_object(scratch);
    let second = Running::start_at(listener, relay.address, object, &[first.address]);
    (first, second, relay)
}

#[test]
fn transfer_of_tables_continues_after_its_connection_broke() {
    let scratch = tempfile::tempdir().unwrap();
    // Not a multiple of the chunk size.
    let (_first, second, relay) = join(scratch.path(), 700_001);
    let second = second.wait_until_serving();
    let mut client = Client::open(second.address);
    assert_eq!(client.integer("add"), 2);
    let all: i64 = fake_worker::BALLAST_RECORDS.try_into().unwrap();
    until("its store has all records", || client.integer("intact") == all);
    let (cuts, forwarded) = (relay.shared.cuts.load(Relaxed), relay.shared.forwarded.load(Relaxed));
    assert!(cuts >= 2, "{cuts} cuts");
    // Each broken connection repeats a part of a chunk at most.
    assert!(forwarded < STATE + (cuts + 1) * (300 << 10), "{forwarded} bytes after {cuts} cuts");
}

#[test]
fn snapshot_transfer_without_progress_is_restarted() {
    let scratch = tempfile::tempdir().unwrap();
    // Less than one chunk, so no connection makes progress.
    let (first, second, relay) = join(scratch.path(), 100_000);
    until("the transfer makes no progress", || relay.shared.cuts.load(Relaxed) > 5);
    assert!(Client::connect(first.address).status().ready);
    relay.shared.after.store(0, Relaxed);
    let second = second.wait_until_serving();
    assert_eq!(Client::open(second.address).integer("add"), 2);
}
