//! The store of a durable replica on a disk that is full, fails or changes bits.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Output;

use concoord_protocol::call::Outcome;
use concoord_protocol::message::{Answer, Request};
use concoord_protocol::value::{Arguments, Value};
use concoord_test::fake_worker::{BALLAST, BALLAST_RECORDS};
use concoord_test::until;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::client::Client;
use crate::processes::{Host, Replica, check_agreement, concoord, fake_python};

/// The class of the fake worker, and a Python that runs it.
struct Fake {
    scratch: TempDir,
    python: String,
}

/// A durable replica with the fake worker.
struct Durable {
    replica: Replica,
    folder: PathBuf,
    host: Host,
}

impl Fake {
    fn new() -> Self {
        let scratch = TempDir::new().unwrap();
        Self { python: fake_python(scratch.path()), scratch }
    }

    fn options(&self) -> [&str; 4] {
        ["-o", self.scratch.path().to_str().unwrap(), "--python", &self.python]
    }

    /// Starts a replica without waiting.
    fn spawn(&self, failpoints: &str, options: &[&str]) -> Durable {
        let host = Host::with(vec![("FAILPOINTS".into(), failpoints.into())]);
        let folder = host.folder();
        let durable = ["-w", "--data-dir", folder.to_str().unwrap()];
        let replica = host.spawn(&[&self.options()[..], &durable, options].concat());
        Durable { replica, folder, host }
    }

    fn start(&self, failpoints: &str, options: &[&str]) -> Durable {
        let spawned = self.spawn(failpoints, options);
        Durable { replica: spawned.replica.wait_until_serving(), ..spawned }
    }

    /// Starts a replica whose store has a total of 1.
    fn one(&self) -> Durable {
        let one = self.start("", &[]);
        assert_eq!(one.call("add"), 1);
        one.checkpoint();
        one
    }

    fn three(&self) -> [Durable; 3] {
        let first = self.one();
        let other = || self.start("", &["-b", &first.replica.address.to_string()]);
        let (second, third) = (other(), other());
        [first, second, third]
    }

    /// Starts a replica again that has ended, without fail points.
    fn respawn(&self, durable: &mut Durable, options: &[&str]) {
        let folder = ["-w", "--data-dir", durable.folder.to_str().unwrap()];
        let options = [&self.options()[..], &folder, options].concat();
        durable.replica = Host::at(durable.replica.address, &options);
    }
}

impl Durable {
    fn call(&self, method: &str) -> i64 {
        Client::open(self.replica.address).integer(method)
    }

    fn backup(&self) -> Output {
        let address = self.replica.address.to_string();
        concoord(&["snapshot", "save", "-", "-b", &address]).output().unwrap()
    }

    /// Returns when the store has all calls so far. A backup needs that.
    fn checkpoint(&self) {
        let backup = self.backup();
        assert!(backup.status.success(), "{}", String::from_utf8_lossy(&backup.stderr));
    }

    fn await_log(&self, words: &str) {
        until(words, || self.replica.log().contains(words));
    }

    fn await_ready(&self) {
        until("it is ready", || self.replica.status().is_ok_and(|status| status.ready));
    }

    /// Checks the total, and all records in the store.
    fn check(&self, total: i64) {
        self.await_ready();
        assert_eq!(self.call("total"), total);
        assert_eq!(self.call("intact"), i64::try_from(BALLAST_RECORDS).unwrap());
    }

    fn check_stop(&mut self, words: &[&str]) {
        assert_ne!(self.replica.wait_for_exit(), 0);
        let log = self.replica.log();
        let last = log.lines().last().unwrap();
        assert!(words.iter().all(|words| last.contains(words)), "{last}");
    }

    /// Flips a bit in the middle of the fake's records.
    fn flip_record(&self) {
        let mut flips = 0;
        for path in files(&self.folder, "store-") {
            let bytes = fs::read(&path).unwrap();
            let half = bytes.len() / 2;
            if let Some(at) = bytes[half..].windows(BALLAST.len()).position(|it| it == BALLAST) {
                flip(&path, half + at);
                flips += 1;
            }
        }
        assert!(flips > 0, "the store has no records");
    }

    /// Damages a record and reads it. The replica must close the connection and give no answer.
    fn read_flipped_record(&self) {
        let mut client = Client::open(self.replica.address);
        self.flip_record();
        client.ask("intact");
        while let Some(answer) = client.receive() {
            let is_result = matches!(answer, Answer::Reply { outcome: Outcome::Returned(_), .. });
            assert!(!is_result, "{answer:?}");
        }
    }
}

/// Returns the files whose names have that prefix, in order.
fn files(folder: &Path, prefix: &str) -> Vec<PathBuf> {
    let mut all: Vec<_> = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    all.retain(|path| path.file_name().unwrap().to_str().unwrap().starts_with(prefix));
    all.sort();
    all
}

fn flip(path: &Path, at: usize) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at as u64).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at as u64).unwrap();
}

#[test]
fn checkpoint_is_tried_again_until_the_disk_has_space() {
    let fake = Fake::new();
    let mut one = fake.start("storage::commit-store=2*return(ENOSPC)", &[]);
    assert_eq!(one.call("add"), 1);
    one.checkpoint();
    one.await_log("the store has space again");
    assert_eq!(one.replica.log().matches("the log grows until there is space").count(), 1);
    one.replica.kill();
    fake.respawn(&mut one, &[]);
    one.check(1);
}

#[test]
fn calls_continue_and_stay_in_the_log_while_the_store_has_no_space() {
    let fake = Fake::new();
    let mut one = fake.start("storage::commit-store=1*off->return(ENOSPC)", &[]);
    assert_eq!(one.call("add"), 1);
    one.checkpoint();
    assert_eq!(one.call("add"), 2);
    // The backup waits for the checkpoint.
    let mut waiting = Client::connect(one.replica.address);
    waiting.send(&Request::Backup);
    one.await_log("the log grows until there is space");
    assert_eq!(one.call("add"), 3);
    one.replica.kill();
    fake.respawn(&mut one, &[]);
    one.check(3);
}

#[test]
fn newcomer_keeps_its_snapshot_until_the_disk_has_space() {
    let fake = Fake::new();
    // The second attempt has the space of the reserve.
    for (failures, line) in [(1, "has used the reserve"), (2, "the disk has space again")] {
        let first = fake.one();
        let boot = first.replica.address.to_string();
        let second =
            fake.start(&format!("storage::commit-store={failures}*return(ENOSPC)"), &["-b", &boot]);
        second.await_log(line);
        second.check(1);
    }
}

#[test]
fn newcomer_that_crashes_while_it_uses_the_reserve_joins_after_a_restart() {
    let fake = Fake::new();
    let first = fake.one();
    let boot = ["-b", &first.replica.address.to_string()];
    let mut second = fake.spawn("storage::commit-store=1*return(ENOSPC)->return(abort)", &boot);
    assert_eq!(second.replica.wait_for_end().signal(), Some(Signal::ABORT.as_raw()));
    assert_eq!(first.call("add"), 2);
    fake.respawn(&mut second, &boot);
    second.check(2);
}

#[test]
fn failed_sync_of_the_store_stops_the_replica_and_loses_nothing() {
    let fake = Fake::new();
    let mut one = fake.start("storage::commit-store=1*off->return(EIO)", &[]);
    assert_eq!(one.call("add"), 1);
    one.checkpoint();
    assert_eq!(one.call("add"), 2);
    assert!(!one.backup().status.success());
    one.check_stop(&["the store has failed: Input/output error", "this replica stops"]);
    fake.respawn(&mut one, &[]);
    one.check(2);
}

/// `failpoints.rs` has these in a cluster, where the others could hide a loss.
#[test]
fn crash_of_the_only_replica_around_a_checkpoint_loses_nothing() {
    let fake = Fake::new();
    for point in ["driver::store=", "storage::commit-store=", "store::committed="] {
        for before in ["", "1*off->"] {
            let mut one = fake.start(&format!("{point}{before}return(abort)"), &[]);
            let mut total = one.call("add");
            while one.backup().status.success() {
                assert!(total < 3, "{point} is not reached");
                total = one.call("add");
            }
            assert_eq!(one.replica.wait_for_end().signal(), Some(Signal::ABORT.as_raw()));
            fake.respawn(&mut one, &[]);
            one.await_ready();
            assert_eq!(one.call("add"), total + 1, "{point}{before}");
            one.checkpoint();
            one.check(total + 1);
        }
    }
}

#[test]
fn only_replica_stops_with_advice_when_it_reads_a_flipped_bit() {
    let fake = Fake::new();
    let mut one = fake.one();
    one.read_flipped_record();
    one.check_stop(&["the store is damaged", "concoord rebuild"]);
}

/// Nobody reads the records. After a kill they are in SQLite's WAL.
#[test]
fn only_replica_finds_a_bit_that_has_flipped_while_it_was_stopped() {
    let fake = Fake::new();
    for signal in [Signal::TERM, Signal::KILL] {
        let mut one = fake.one();
        one.replica.signal(signal);
        one.replica.wait_for_end();
        one.flip_record();
        fake.respawn(&mut one, &[]);
        one.check_stop(&["the store is damaged", "concoord rebuild"]);
    }
}

#[test]
fn member_that_finds_a_flipped_bit_copies_the_state_from_the_others() {
    let fake = Fake::new();
    let all = fake.three();
    // A call finds it on the leader, and a backup on a follower.
    for (damaged, is_call) in [(&all[0], true), (&all[1], false)] {
        let before = damaged.replica.status().unwrap().replica.id;
        let old_files = files(&damaged.folder, "store-");
        if is_call {
            damaged.read_flipped_record();
        } else {
            damaged.flip_record();
            assert!(!damaged.backup().status.success());
        }
        damaged.await_log("the store is damaged");
        damaged.await_log("this replica copies the state from the others");
        until("it is a new member", || {
            damaged.replica.status().is_ok_and(|it| it.ready && it.replica.id != before)
        });
        damaged.check(1);
        until("the old store is deleted", || files(&damaged.folder, "discard").is_empty());
        assert!(!old_files.iter().any(|file| file.exists()));
    }
    assert_eq!(all[2].call("add"), 2);
    let [(first, _a), (second, _b), (third, _c)] = all.map(|it| (it.replica, it.host));
    check_agreement(&[first, second, third]);
}

#[test]
fn member_whose_store_is_refused_joins_again_after_a_rebuild() {
    let fake = Fake::new();
    let [first, _second, mut third] = fake.three();
    third.replica.kill();
    let store = files(&third.folder, "store-");
    // The first page of the file may be outdated, but its beginning is always read.
    flip(&store[0], 0);
    third.flip_record();
    assert_eq!(first.call("add"), 2);
    fake.respawn(&mut third, &[]);
    let folder = third.folder.to_str().unwrap().to_owned();
    third.check_stop(&["the store is damaged", &format!("`concoord rebuild --data-dir {folder}`")]);

    assert!(concoord(&["rebuild", "--data-dir", &folder]).output().unwrap().status.success());
    assert!(files(&third.folder, "store-").is_empty());
    assert_eq!(files(&third.folder.join("damaged-1"), "store-").len(), store.len());
    fake.respawn(&mut third, &["-b", &first.replica.address.to_string()]);
    third.check(2);
}

#[test]
fn checkpoints_keep_the_log_on_disk_short() {
    let fake = Fake::new();
    let mut one = fake.start("", &[]);
    let mut client = Client::open(one.replica.address);
    let positional = vec![Value::Bytes(vec![0; 3 << 20])];
    let large = Arguments { positional, keyword: vec![] }.encode().unwrap();
    // This fills five segments. Nothing but the size of the log causes a checkpoint.
    for _ in 0..25 {
        let number = client.ask_with("add", large.clone());
        assert!(matches!(client.reply(number), Outcome::Returned(_)));
    }
    // Two with the entries since the last checkpoint, and the next one.
    until("old segments are deleted", || files(&one.folder, "log-").len() <= 3);
    assert!(!one.folder.join("log-1").exists() && files(&one.folder, "snapshot-").is_empty());
    one.replica.kill();
    fake.respawn(&mut one, &[]);
    one.check(25);
}
