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

use bytes::BytesMut;
use concoord_protocol::call::Outcome;
use concoord_protocol::code::Code;
use concoord_protocol::fingerprint::Fingerprint;
use concoord_protocol::interface::{Interface, Method};
use concoord_protocol::limits::FRAME_BYTES_MAX;
use concoord_protocol::message::{
    FromWorker, HostedCall, HostedStep, MethodCall, StepProgress, ToWorker, Written, read_message,
    take_frame, write_frame,
};
use concoord_protocol::value::Value;
use rustix::cmsg_space;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

/// If the folder of the test contains a file with this name, the end of a session crashes the
/// worker, which adds a letter to the file.
pub const DIES_OF_LOST: &str = "dies_of_lost";

/// If the folder of the test contains a file with this name, the worker never saves its state.
pub const HANGS_OF_SNAPSHOT: &str = "hangs_of_snapshot";

/// If the folder of the test contains a file with this name, the worker loads other code.
pub const CHANGED: &str = "changed";

/// An object with a total. Some of its methods crash or hang.
#[derive(Default)]
struct Fake {
    total: u64,
    scratch: PathBuf,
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
            "die" => process::exit(7),
            "hang" => thread::sleep(Duration::from_secs(600)),
            "die_once" if self.first_time() => process::exit(7),
            "hang_once" if self.first_time() => thread::sleep(Duration::from_secs(600)),
            "die_once" | "hang_once" => self.total += 100,
            other => panic!("no method {other}"),
        }
        self.total
    }

    fn first_time(&self) -> bool {
        File::create_new(self.scratch.join("tried")).is_ok()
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
                // It has no records.
                pipes.pop_front();
                let class = classes.remove(0);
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
                FromWorker::Loaded(Code { interfaces, fingerprint, ..Code::default() })
            }
            ToWorker::Apply { calls, .. } | ToWorker::Read { calls, .. } => {
                let mut run = |call: &HostedCall| {
                    let total = Value::Int(self.run(&call.step).try_into().expect("it is small"));
                    StepProgress::Ended(
                        call.number,
                        Outcome::Returned(total.encode().expect("it is flat")),
                    )
                };
                FromWorker::Done { done: calls.iter().map(&mut run).collect(), wake_at: None }
            }
            ToWorker::Snapshot(_) if self.scratch.join(HANGS_OF_SNAPSHOT).exists() => {
                std::mem::forget(pipes.pop_front());
                FromWorker::Done { done: Vec::new(), wake_at: None }
            }
            ToWorker::Snapshot(id) | ToWorker::Export(id) | ToWorker::Checkpoint(id, _) => {
                // Larger than the pipe's buffer.
                let mut state = vec![0; 2 << 20];
                state[..8].copy_from_slice(&self.total.to_le_bytes());
                let mut pipe = pipes.pop_front().expect("the request has a pipe");
                pipe.write_all(&state).expect("the replica reads");
                let bytes = state.len() as u64;
                FromWorker::Snapshot(id, Ok(Written { bytes, has_sets: false }))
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
            ToWorker::Open
            | ToWorker::SaveChanges(_)
            | ToWorker::Stored(_)
            | ToWorker::ExportPage(..)
            | ToWorker::MigratePage { .. } => unreachable!("this worker has no store"),
        }
    }
}

fn interface(class: String) -> Interface {
    let method =
        |name: &str| Method { name: name.into(), read_only: name == "total", ..Method::default() };
    let names = ["add", "total", "die", "hang", "die_once", "hang_once"];
    Interface { class, doc: String::new(), methods: names.map(method).into() }
}

/// Returns a call of that method, without arguments.
pub fn call(number: u64, method: &str) -> HostedCall {
    let call = MethodCall { method: method.into(), ..MethodCall::default() };
    HostedCall { number, step: HostedStep::Call(call) }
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
            write_frame(&fake.answer(read_message(&frame).unwrap(), &mut pipes), &mut answer);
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
    let arguments = [test, "--exact", "--ignored", "--nocapture"].map(OsString::from);
    [this.into()].into_iter().chain(arguments).collect()
}
