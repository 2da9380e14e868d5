//! Commands that hold a lock while programs and replicas are killed, and connections break.

use std::io::copy;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use concoord::{Arguments, CallOptions, Client, Guard, Options, SessionState, Value};
use concoord_test::{SOON, assert_can_take_less, until};
use rustix::process::{Pid, Signal, kill_process};

use crate::lock_holder::{
    Holder, LOCK, UNTIL_INPUT_ENDS, UNTIL_SIGNAL, lock, start_one, wait_until_parked,
};
use crate::processes::{Host, bootstrap, leader};

/// Starts an orphan in its own session, then prints the token and waits.
const WITH_ORPHAN: &str = "(setsid sleep 600 &); echo $CONCOORD_TOKEN; exec sleep 600";

#[test]
fn command_and_all_that_it_started_end_when_the_lock_program_is_killed() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let mut holder = Holder::start(&replicas, &["lock", "codes"], WITH_ORPHAN);
    holder.token();
    holder.child.kill().unwrap();
    holder.child.wait().unwrap();
    holder.wait_for_children();
}

#[test]
fn command_and_all_that_it_started_end_when_their_supervisor_is_killed() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let mut holder = Holder::start(&replicas, &["lock", "codes"], WITH_ORPHAN);
    holder.token();
    let children = format!("/proc/{0}/task/{0}/children", holder.child.id());
    let children = std::fs::read_to_string(children).unwrap();
    let supervisor = Pid::from_raw(children.trim().parse().unwrap()).unwrap();
    kill_process(supervisor, Signal::KILL).unwrap();
    assert_eq!(holder.wait_for_exit(), 128 + 9);
    holder.wait_for_children();
}

#[test]
fn if_lost_warn_lets_the_command_finish() {
    let host = Host::new();
    let mut replica = host.start(&["--session-timeout", "1"]);
    let replicas = bootstrap(&[&replica]);
    let what = ["lock", "codes", "--if-lost", "warn", "--grace", "0.1"];
    let mut holder = Holder::start(&replicas, &what, "echo $CONCOORD_TOKEN; read line; exit 3");
    holder.token();
    replica.kill();
    // The session expires after one second.
    assert!(holder.is_silent_for(Duration::from_secs(2)));
    assert_eq!(holder.end_input(), 3);
}

#[test]
fn lock_of_a_killed_holder_is_free_after_the_session_timeout() {
    assert_can_take_less(Duration::from_secs(3), || {
        let host = Host::new();
        let replica = host.start(&["--session-timeout", "2"]);
        let replicas = bootstrap(&[&replica]);
        let mut first = Holder::start(&replicas, &["lock", "codes"], UNTIL_INPUT_ENDS);
        let token = first.token();
        let mut next = Holder::start(&replicas, &["lock", "codes"], UNTIL_INPUT_ENDS);
        wait_until_parked(&replicas, LOCK, "codes", 1);

        let start = Instant::now();
        first.child.kill().unwrap();
        assert!(next.token() > token);
        let took = start.elapsed();
        assert_eq!(first.child.wait().unwrap().signal(), Some(9));
        assert_eq!(next.end_input(), 0);
        took
    });
}

#[test]
fn death_of_the_leader_does_not_disturb_a_command() {
    let host = Host::new();
    let mut three = host.three();
    let replicas = bootstrap(&three.each_ref());
    let script = "echo $CONCOORD_TOKEN; read line; echo undisturbed; exit 5";
    let mut first = Holder::start(&replicas, &["lock", "codes"], script);
    let token = first.token();
    let mut next = Holder::start(&replicas, &["lock", "codes"], UNTIL_INPUT_ENDS);
    wait_until_parked(&replicas, LOCK, "codes", 1);

    let led = leader(&three);
    three[led].kill();
    // The new leader answers this request.
    wait_until_parked(&replicas, LOCK, "codes", 1);
    assert!(first.is_silent() && next.is_silent());
    assert_eq!(first.end_input(), 5);
    assert_eq!(first.next_line(), "undisturbed");
    assert!(next.token() > token);
    assert_eq!(next.end_input(), 0);
}

#[test]
fn holder_keeps_its_lock_when_it_reconnects() {
    let host = Host::new();
    let replica = host.start(&["--session-timeout", "3"]);
    let relay = Relay::to(replica.address);
    let holder = Client::connect(&relay.address.to_string(), Options::default()).unwrap();
    let held = CallOptions { object: Some(lock("codes")), ..CallOptions::default() };
    let token = holder.call_as(&held, "acquire", &Arguments::default(), SOON, &mut || false);
    let Value::Int(token) = token.unwrap() else { panic!("a token is a number") };
    let session = holder.health().session;

    let replicas = bootstrap(&[&replica]);
    let mut next = Holder::start(&replicas, &["lock", "codes"], UNTIL_INPUT_ENDS);
    wait_until_parked(&replicas, LOCK, "codes", 1);
    let closed = relay.cut();
    assert!(closed > 0, "the holder was not connected through the relay");
    until("it reconnects", || holder.health().state == SessionState::Connected);
    // Longer than the session timeout.
    let silence = Duration::from_secs(4);
    assert!(next.is_silent_for(silence));

    let guard = Guard { object: lock("codes"), token: token.cast_unsigned() };
    let guarded = CallOptions { guard: Some(guard), ..CallOptions::default() };
    holder.call_as(&guarded, "increment", &Arguments::default(), SOON, &mut || false).unwrap();
    assert_eq!((holder.health().session, holder.health().losses), (session, 0));
    holder.call_as(&held, "release", &Arguments::default(), SOON, &mut || false).unwrap();
    assert!(next.token() > token.cast_unsigned());
    assert_eq!(next.end_input(), 0);
}

/// A relay in front of a replica.
struct Relay {
    address: SocketAddr,
    carried: Arc<Mutex<Vec<TcpStream>>>,
}

impl Relay {
    fn to(replica: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let carried = Arc::new(Mutex::new(Vec::new()));
        let all = Arc::clone(&carried);
        thread::spawn(move || {
            for near in listener.incoming() {
                let (near, far) = (near.unwrap(), TcpStream::connect(replica).unwrap());
                for (from, to) in [(&near, &far), (&far, &near)] {
                    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    // Ends with either side.
                    thread::spawn(move || copy(&mut from, &mut to).unwrap_or_default());
                }
                all.lock().unwrap().extend([near, far]);
            }
        });
        Self { address, carried }
    }

    /// Closes all connections. Returns how many sockets were still open.
    fn cut(&self) -> usize {
        let mut carried = self.carried.lock().unwrap();
        carried.drain(..).filter(|socket| socket.shutdown(Shutdown::Both).is_ok()).count()
    }
}

#[test]
fn command_is_ended_when_its_lock_may_have_expired() {
    let host = Host::new();
    let mut replica = host.start(&["--session-timeout", "1"]);
    let replicas = bootstrap(&[&replica]);
    // The grace period of the first is longer than the test waits, so SIGTERM must end it. The
    // second ignores SIGTERM and is killed.
    let mut kind = Holder::start(&replicas, &["lock", "one", "--grace", "600"], UNTIL_SIGNAL);
    let deaf = "trap 'echo told' TERM; echo $CONCOORD_TOKEN; while :; do read line; done";
    let mut deaf = Holder::start(&replicas, &["lock", "other", "--grace", "0.2"], deaf);
    kind.token();
    deaf.token();

    replica.kill();
    assert_eq!(kind.wait_for_exit(), 12);
    assert_eq!(deaf.wait_for_exit(), 12);
    kind.wait_for_children();
    deaf.wait_for_children();
}

#[test]
fn processes_started_by_a_command_end_with_it() {
    let host = Host::new();
    let mut replica = host.start(&["--session-timeout", "1"]);
    let replicas = bootstrap(&[&replica]);
    // One process ignores SIGTERM; the other one has its own session and no parent. Both have the
    // output open.
    let script = "sh -c 'trap : TERM; echo deaf; while :; do sleep 1; done' &
        (setsid sh -c 'echo orphan; exec sleep 600' &)
        echo $CONCOORD_TOKEN; wait";
    let mut holder = Holder::start(&replicas, &["lock", "one", "--grace", "0.5"], script);
    let mut lines = [holder.next_line(), holder.next_line(), holder.next_line()];
    lines.sort();
    assert_eq!(lines[1..], ["deaf", "orphan"]);

    replica.kill();
    assert_eq!(holder.wait_for_exit(), 12);
    holder.wait_for_children();
}
