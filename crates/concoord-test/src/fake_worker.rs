//! A worker for tests: the test program starts itself again, and runs only the test that calls
//! [`run`].

use std::collections::VecDeque;
use std::env;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process;
use std::thread;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use concoord_os::SharedPage;
use concoord_protocol::call::{Outcome, Refusal};
use concoord_protocol::code::Code;
use concoord_protocol::fingerprint::Fingerprint;
use concoord_protocol::interface::{Interface, Method};
use concoord_protocol::limits::FRAME_BYTES_MAX;
use concoord_protocol::message::{
    FromWorker, HostedCall, HostedStep, MethodCall, SnapshotId, StepProgress, ToWorker, Written,
    read_message, take_frame, write_frame,
};
use concoord_protocol::platform::Platform;
use concoord_protocol::unit::{Attempt, Mark, Unit, UnitKind};
use concoord_protocol::value::Value;
use concoord_store::remote::Remote;
use concoord_store::{NamedChanges, Source};
use rustix::cmsg_space;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

/// If the folder of the test contains a file with this name, the end of a session crashes the
/// worker, which adds a letter to the file.
pub const DIES_OF_LOST: &str = "dies_of_lost";

/// If the folder of the test contains a file with this name, the worker never saves its state.
pub const HANGS_OF_SNAPSHOT: &str = "hangs_of_snapshot";

/// If the folder of the test contains a file with this name, the worker loads other code.
pub const CHANGED: &str = "changed";

/// If the folder of the test contains a file with this name, each checkpoint crashes the worker.
pub const DIES_OF_CHECKPOINT: &str = "dies_of_checkpoint";

/// Besides its total, the object has this many records that never change. The method `intact` reads
/// them from the store, and counts those that are right.
pub const BALLAST_RECORDS: usize = 256;

/// The size of each of them.
pub const BALLAST_BYTES: usize = 8 << 10;

/// Each of them repeats these bytes, so that a test can find it in a file.
pub const BALLAST: &[u8] = b"ballast ";

/// The key of the record with the total.
const TOTAL: &[u8] = b"total";

/// An object with a total. Some of its methods crash or hang.
#[derive(Default)]
struct Fake {
    total: u64,
    class: String,
    scratch: PathBuf,
    page: Option<SharedPage>,
    records: Option<Remote<UnixStream>>,
    /// Whether a checkpoint has the ballast.
    has_ballast: bool,
}

impl Fake {
    fn run(&mut self, step: &HostedStep) -> u64 {
        let deaths = self.scratch.join(DIES_OF_LOST);
        if matches!(step, HostedStep::EndSession(_)) && deaths.exists() {
            let mut deaths = File::options().append(true).open(deaths).expect("it exists");
            deaths.write_all(b"x").expect("it can be written");
            process::exit(7)
        }
        // Only calls change the object.
        match step.call().map_or("total", |call| &call.method) {
            "add" => self.total += 1,
            "total" => {}
            "intact" => return self.count_intact(),
            "die" => process::exit(7),
            "hang" => thread::sleep(Duration::from_secs(600)),
            "die_once" if self.first_time() => process::exit(7),
            "hang_once" if self.first_time() => thread::sleep(Duration::from_secs(600)),
            "die_once" | "hang_once" => self.total += 100,
            other => panic!("no method {other}"),
        }
        self.total
    }

    fn step(&mut self, call: &HostedCall) -> StepProgress {
        let mut encoded = Vec::new();
        mark(call).encode(&mut encoded);
        self.page.iter().for_each(|page| page.write(&encoded));
        if call.step.is_skipped() {
            return StepProgress::Ended(call.number, Outcome::Refused(Refusal::ObjectCrashed));
        }
        let total = Value::Int(self.run(&call.step).try_into().expect("it is small"));
        StepProgress::Ended(call.number, Outcome::Returned(total.encode().expect("it is flat")))
    }

    fn first_time(&self) -> bool {
        File::create_new(self.scratch.join("tried")).is_ok()
    }

    /// Reads a record from the store.
    fn get(&mut self, key: impl Into<Bytes>) -> Option<Bytes> {
        let records = self.records.as_mut().expect("the class is loaded");
        // The replica has ended.
        let Ok(mut found) = records.get(&self.class, &[key.into()]) else { process::exit(0) };
        found.remove(0).map(|record| record.value)
    }

    fn count_intact(&mut self) -> u64 {
        let right = Some(ballast());
        (0..BALLAST_RECORDS).filter(|nth| self.get(nth.to_string()) == right).count() as u64
    }

    /// Returns the records for a checkpoint.
    fn changes(&mut self) -> NamedChanges {
        let mut changes = NamedChanges::default();
        let table = changes.of(&self.class);
        table.put(TOTAL, self.total, self.total.to_le_bytes().to_vec());
        if !std::mem::replace(&mut self.has_ballast, true) {
            (0..BALLAST_RECORDS).for_each(|nth| table.put(nth.to_string(), 0, ballast()));
        }
        changes
    }

    fn serve(&mut self, asked: ToWorker, pipes: &mut VecDeque<File>, to: &mut BytesMut) {
        if let ToWorker::SaveChanges(number, _) = asked {
            if self.scratch.join(DIES_OF_CHECKPOINT).exists() {
                process::exit(7)
            }
            write_frame(&FromWorker::Checkpointed(SnapshotId::Core(number), Ok(())), to);
        }
        if let ToWorker::Observe { .. } = asked {
            self.page = Some(SharedPage::at_end_of(&pipes.pop_front().unwrap()).unwrap());
        } else if !matches!(asked, ToWorker::Stored(_) | ToWorker::Skip(..) | ToWorker::Compared(_))
        {
            write_frame(&self.answer(asked, pipes), to);
            self.page.iter().for_each(|page| page.write(&[]));
        }
    }

    fn answer(&mut self, asked: ToWorker, pipes: &mut VecDeque<File>) -> FromWorker {
        match asked {
            ToWorker::Load { classes, .. } if classes == ["fake.Missing"] => {
                FromWorker::NotLoaded("there is no class Missing in fake".into())
            }
            ToWorker::Load { classes, .. } if classes == ["fake.Dies"] => {
                io::stderr().write_all(b"Traceback: something is wrong\n").expect("it is piped");
                process::exit(3)
            }
            ToWorker::Load { mut classes, .. } => {
                let socket = OwnedFd::from(pipes.pop_front().expect("the request has a socket"));
                self.records = Some(Remote::new(socket.into()));
                let class = classes.remove(0);
                self.class.clone_from(&class);
                if class == "fake.Hangs" {
                    thread::sleep(Duration::from_secs(600));
                }
                // The class is the path of a folder, so that each test has its own one.
                self.scratch = class.clone().into();
                let changed = self.scratch.join(CHANGED).exists();
                let version = if changed { "2" } else { "1" };
                let parts = [("fake".to_owned(), version.to_owned())].into();
                let fingerprint = Fingerprint::new(parts).expect("it is valid");
                let interfaces = vec![interface(class)];
                FromWorker::Loaded {
                    code: Code { interfaces, fingerprint, ..Code::default() },
                    warnings: Vec::new(),
                    platform: Platform::default(),
                    needs_renewal: false,
                }
            }
            ToWorker::Apply { calls, .. } | ToWorker::Read { calls, .. } => FromWorker::Done {
                done: calls.iter().map(|call| self.step(call)).collect(),
                wake_at: None,
            },
            ToWorker::Snapshot(_) if self.scratch.join(HANGS_OF_SNAPSHOT).exists() => {
                std::mem::forget(pipes.pop_front());
                FromWorker::Done { done: Vec::new(), wake_at: None }
            }
            ToWorker::Snapshot(id) | ToWorker::Export(id) | ToWorker::Checkpoint(id, _) => {
                // Larger than the pipe's buffer.
                let mut state = vec![0; 2 << 20];
                state[..8].copy_from_slice(&self.total.to_le_bytes());
                write_state(id, &state, pipes)
            }
            ToWorker::Restore | ToWorker::Migrate { .. } => {
                let mut state = Vec::new();
                let mut pipe = pipes.pop_front().expect("the request has a pipe");
                pipe.read_to_end(&mut state).expect("the replica writes");
                let Some(total) = state.first_chunk() else {
                    return FromWorker::Restored(Err("too short".into()));
                };
                self.total = u64::from_le_bytes(*total);
                FromWorker::Restored(Ok(()))
            }
            ToWorker::Open => {
                let total = self.get(TOTAL).and_then(|total| total.first_chunk().copied());
                (self.total, self.has_ballast) =
                    (total.map_or(0, u64::from_le_bytes), total.is_some());
                FromWorker::Restored(Ok(()))
            }
            ToWorker::SaveChanges(number, _) => {
                write_state(SnapshotId::Core(number), &self.changes().encode(), pipes)
            }
            ToWorker::Stored(_) | ToWorker::Skip(..) | ToWorker::Compared(_) => {
                unreachable!("it has no answer")
            }
            ToWorker::Observe { .. } => unreachable!("it comes before all requests"),
            ToWorker::Patch(_) | ToWorker::Revert => unreachable!("it saves all its objects"),
            ToWorker::ExportPage(..) | ToWorker::MigratePage { .. } | ToWorker::CompareTypes(_) => {
                unreachable!("this worker takes part in no upgrade")
            }
        }
    }
}

fn ballast() -> Bytes {
    BALLAST.repeat(BALLAST_BYTES / BALLAST.len()).into()
}

fn write_state(id: SnapshotId, state: &[u8], pipes: &mut VecDeque<File>) -> FromWorker {
    let mut pipe = pipes.pop_front().expect("the request has a pipe");
    pipe.write_all(state).expect("the replica reads");
    FromWorker::Snapshot(id, Ok(Written { bytes: state.len() as u64, has_sets: false }))
}

fn interface(class: String) -> Interface {
    let method = |name: &str| Method {
        name: name.into(),
        read_only: ["total", "intact"].contains(&name),
        ..Method::default()
    };
    let names = ["add", "total", "intact", "die", "hang", "die_once", "hang_once"];
    Interface { class, doc: String::new(), methods: names.map(method).into() }
}

/// Returns a call of that method, without arguments.
pub fn call(number: u64, method: &str) -> HostedCall {
    let call = MethodCall { method: method.into(), ..MethodCall::default() };
    HostedCall { number, first_token: number, wants_notes: false, step: HostedStep::Call(call) }
}

/// Returns such a call as a read.
pub fn read(number: u64, method: &str) -> HostedCall {
    HostedCall { first_token: 0, ..call(number, method) }
}

/// Returns the mark for a step or read that has no timers.
pub fn mark(&HostedCall { number, first_token, ref step, .. }: &HostedCall) -> Mark {
    let attempt = Attempt { step: first_token, skips: step.is_skipped().into() };
    let MethodCall { id: call, object, method, .. } = step.call().cloned().unwrap_or_default();
    let unit = Unit { kind: UnitKind::Call, object, method };
    let attempt = (first_token > 0).then_some(attempt);
    Mark { count: number, number, attempt, call, unit, ..Mark::default() }
}

/// Serves the replica at the standard input until it closes the socket, and ends the process.
pub fn run() -> ! {
    let socket = io::stdin().as_fd().try_clone_to_owned().unwrap();
    let mut socket = UnixStream::from(socket);
    let (mut pending, mut pipes) = (BytesMut::new(), VecDeque::new());
    let mut fake = Fake::default();
    loop {
        while let Some(frame) = take_frame(&mut pending, FRAME_BYTES_MAX).unwrap() {
            let mut answer = BytesMut::new();
            fake.serve(read_message(&frame).unwrap(), &mut pipes, &mut answer);
            socket.write_all(&answer).unwrap();
        }
        if receive(&socket, &mut pending, &mut pipes) == 0 {
            process::exit(0);
        }
    }
}

fn receive(socket: &UnixStream, pending: &mut BytesMut, pipes: &mut VecDeque<File>) -> usize {
    let mut chunk = vec![0; 1 << 16];
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(4))];
    let mut beside = RecvAncillaryBuffer::new(&mut space);
    let parts = &mut [IoSliceMut::new(&mut chunk)];
    let Ok(received) = recvmsg(socket, parts, &mut beside, RecvFlags::empty()) else {
        return 0;
    };
    for message in beside.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = message {
            pipes.extend(descriptors.map(|descriptor: OwnedFd| File::from(descriptor)));
        }
    }
    pending.extend_from_slice(&chunk[..received.bytes]);
    received.bytes
}

/// Returns the command that starts the worker. `test` is the full name of the test that calls
/// [`run`].
pub fn command(test: &str) -> Vec<OsString> {
    let this = env::current_exe().expect("the program has a path");
    // After `--`, the harness takes the options of a worker for names of further tests.
    let arguments = [test, "--exact", "--ignored", "--nocapture", "--"].map(OsString::from);
    [this.into()].into_iter().chain(arguments).collect()
}
