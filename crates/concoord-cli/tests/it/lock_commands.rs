//! The commands `concoord lock`, `semaphore`, `elect`, `locks` and `objects`.

use std::collections::BTreeSet;
use std::time::Duration;

use concoord::{Arguments, CallOptions, Options, Value};
use concoord_test::{SOON, until};
use rustix::process::Signal;
use serde_json::{Value as Json, json};
use tempfile::NamedTempFile;
use tokio::task::JoinSet;

use crate::lock_holder::{
    Holder, LOCK, UNTIL_INPUT_ENDS, UNTIL_SIGNAL, code, lock, read, read_json, run, start_one,
    wait_until_parked,
};
use crate::processes::{Host, raise_file_limit};

const COUNTER: &str = "concoord.object.counter.Counter";

#[test]
fn lock_runs_one_command_at_a_time_with_growing_tokens() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let script =
        "echo $CONCOORD_TOKEN; echo $CONCOORD_NAME; echo $CONCOORD_BOOT; read line; exit 3";
    let mut first = Holder::start(&replicas, &["lock", "deploy"], script);
    let token = first.token();
    assert_eq!((first.next_line(), first.next_line()), ("deploy".to_owned(), replicas.clone()));

    let mut second = Holder::start(&replicas, &["lock", "deploy"], UNTIL_INPUT_ENDS);
    wait_until_parked(&replicas, LOCK, "deploy", 1);
    assert!(second.is_silent(), "two run at once");
    let other = Holder::start(&replicas, &["lock", "another"], UNTIL_INPUT_ENDS);
    assert!(other.token() > token);

    assert_eq!(first.end_input(), 3);
    assert!(second.token() > token);
    assert_eq!(second.end_input(), 0);
}

#[test]
fn acquire_timeout_runs_no_command_and_exits_with_11() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let mut first = Holder::start(&replicas, &["lock", "codes"], UNTIL_INPUT_ENDS);
    first.token();
    for timeout in ["0.1", "0"] {
        let late = run(&replicas, &["lock", "codes", "--timeout", timeout, "--", "echo", "run"]);
        assert_eq!(late.status.code(), Some(11), "{late:?}");
        assert!(late.stdout.is_empty(), "{late:?}");
    }

    let waiting = Holder::start(&replicas, &["lock", "codes"], UNTIL_INPUT_ENDS);
    wait_until_parked(&replicas, LOCK, "codes", 1);
    waiting.signal(Signal::INT);
    let mut waiting = waiting;
    assert_eq!(waiting.wait_for_exit(), 130);
    wait_until_parked(&replicas, LOCK, "codes", 0);
    assert_eq!(first.end_input(), 0);
    assert_eq!(code(&replicas, &["--timeout", "0"], &["true"]), Some(0));
}

#[test]
fn lock_command_returns_the_exit_code_and_releases_the_lock() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let file = NamedTempFile::new().unwrap();
    let file = file.path().to_str().unwrap();
    // No session expires within this time, so the previous command must have released the lock.
    let at_once = ["--timeout", "30"];
    let commands: [(&[&str], i32); 6] = [
        (&["true"], 0),
        (&["sh", "-c", "exit 7"], 7),
        (&["sh", "-c", "kill -KILL $$"], 128 + 9),
        (&[file], 126),
        (&["concoord-no-such-command"], 127),
        (&["sh", "-c", "exit 12"], 12),
    ];
    for (command, expected) in commands {
        assert_eq!(code(&replicas, &at_once, command), Some(expected), "{command:?}");
    }
    assert_eq!(run(&replicas, &["lock", "codes"]).status.code(), Some(2), "no command");
}

/// Starts an orphan that ends at once, and waits for its end as stop scripts do.
const AWAIT_ORPHAN: &str = "pid=$(sh -c 'sleep 0.1 >/dev/null & echo $!')
    while kill -0 $pid 2>/dev/null; do sleep 0.02; done";

#[test]
fn orphans_are_reaped_while_the_command_runs() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let script = format!("{AWAIT_ORPHAN}; exit 3");
    assert_eq!(Holder::start(&replicas, &["lock", "orphans"], &script).wait_for_exit(), 3);
}

#[test]
fn orphans_are_reaped_during_the_grace() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    // A signal ends the outer shell, so the inner one gets SIGTERM and cleans up.
    let script = format!(
        "clean_up() {{ {AWAIT_ORPHAN}; echo clean; exit; }}
        (trap clean_up TERM; kill -KILL $$; while :; do sleep 0.02; done) & wait"
    );
    let mut holder = Holder::start(&replicas, &["lock", "orphans", "--grace", "20"], &script);
    assert_eq!(holder.next_line(), "clean");
    assert_eq!(holder.wait_for_exit(), 128 + 9);
}

#[test]
fn signals_to_the_lock_command_reach_the_wrapped_command() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let mut first = Holder::start(&replicas, &["lock", "codes"], UNTIL_SIGNAL);
    first.token();
    first.signal(Signal::TERM);
    assert_eq!(first.wait_for_exit(), 128 + 15);
    first.wait_for_children();
    assert_eq!(code(&replicas, &["--timeout", "30"], &["true"]), Some(0));
}

#[test]
fn every_signal_that_ends_a_program_is_passed_on_to_the_command() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let script = "for name in INT TERM HUP QUIT USR1 USR2 ALRM CONT; do
            trap \"echo $name\" $name
        done
        echo $CONCOORD_TOKEN
        while :; do sleep 0.01; done";
    let mut holder = Holder::start(&replicas, &["lock", "codes", "--grace", "0.1"], script);
    holder.token();
    let signals = [
        (Signal::INT, "INT"),
        (Signal::TERM, "TERM"),
        (Signal::HUP, "HUP"),
        (Signal::QUIT, "QUIT"),
        (Signal::USR1, "USR1"),
        (Signal::USR2, "USR2"),
        (Signal::ALARM, "ALRM"),
    ];
    for (signal, name) in signals {
        holder.signal(signal);
        assert_eq!(holder.next_line(), name);
    }
    // As a shell does for `kill %1` and `fg`.
    holder.signal(Signal::TSTP);
    until("it stops", || state_of(holder.child.id()) == 'T');
    holder.signal(Signal::CONT);
    assert_eq!(holder.next_line(), "CONT");
    assert_ne!(state_of(holder.child.id()), 'T');
    holder.child.kill().unwrap();
    holder.child.wait().unwrap();
}

/// The state of a process, as in proc_pid_stat(5).
fn state_of(process: u32) -> char {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    stat.rsplit_once(") ").unwrap().1.chars().next().unwrap()
}

#[test]
fn thousand_waiters_cost_one_log_entry_per_acquire() {
    const WAIT: u64 = 1000;
    raise_file_limit();
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = || concoord::tokio::Client::connect(&replicas, Options::default());
        let first = client().await.unwrap();
        let held = CallOptions { object: Some(lock("crowd")), ..CallOptions::default() };
        let call = async |client: &concoord::tokio::Client, method: &'static str| {
            client.call_as(&held, method, &Arguments::default(), SOON).await.unwrap()
        };
        let token = int(&call(&first, "acquire").await);

        let mut crowd = JoinSet::new();
        for _ in 0..WAIT {
            let (client, held) = (client().await.unwrap(), held.clone());
            crowd.spawn(async move {
                let none = Arguments::default();
                let token = client.call_as(&held, "acquire", &none, SOON).await.unwrap();
                client.call_as(&held, "release", &none, SOON).await.unwrap();
                // The client stays connected until all are done, because closing a session adds an
                // entry.
                (token, client)
            });
        }
        let all_wait = async || {
            let shown = call(&first, "__concoorddescribe__").await;
            let Value::Map(shown) = shown else { panic!("{shown:?}") };
            shown.contains(&("parked".into(), WAIT.into()))
        };
        while !all_wait().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }

        let before = first.status().await.unwrap().committed;
        call(&first, "release").await;
        let ended = crowd.join_all().await;
        let entries = first.status().await.unwrap().committed - before;
        // One entry per release, including that of the first client. A few entries are keep-alives.
        let most = WAIT + WAIT / 20;
        assert!((WAIT..=most).contains(&entries), "{entries} entries for {WAIT} acquires");
        let tokens: BTreeSet<i64> = ended.iter().map(|(token, _)| int(token)).collect();
        assert_eq!(tokens.len() as u64, WAIT, "each token is given once");
        assert!(tokens.first() > Some(&token), "{tokens:?} after {token}");
    });
}

fn int(value: &Value) -> i64 {
    let Value::Int(value) = value else { panic!("{value:?} is no token") };
    *value
}

#[test]
fn semaphore_runs_as_many_commands_as_it_has_permits() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let what = ["semaphore", "builds", "--count", "2"];
    let mut first = Holder::start(&replicas, &what, UNTIL_INPUT_ENDS);
    let token = first.token();
    let mut second = Holder::start(&replicas, &what, UNTIL_INPUT_ENDS);
    assert!(second.token() > token, "each permit has its own token");
    let third = [&what[..], &["--timeout", "0.1", "--", "true"]].concat();
    assert_eq!(run(&replicas, &third).status.code(), Some(11));
    assert_eq!(first.end_input(), 0);
    let third = [&what[..], &["--timeout", "30", "--", "true"]].concat();
    assert_eq!(run(&replicas, &third).status.code(), Some(0));
    assert_eq!(second.end_input(), 0);
}

#[test]
fn count_that_differs_from_the_existing_semaphore_is_refused() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let with = |options: &[&str]| {
        run(&replicas, &[&["semaphore", "builds"], options, &["--", "echo", "run"]].concat())
    };
    assert_eq!(with(&["--count", "2"]).status.code(), Some(0));
    let refused = with(&["--count", "5"]);
    assert_eq!((refused.status.code(), refused.stdout.len()), (Some(8), 0));
    let words = "concoord: Semaphore \"builds\" was made with value=2, not 5\n";
    assert_eq!(String::from_utf8(refused.stderr).unwrap(), words);
    assert_eq!(with(&[]).status.code(), Some(0), "without --count the existing value is used");
}

#[test]
fn elected_leader_publishes_its_value_and_resigns_at_the_end() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let class = "concoord.object.election.Election";
    let asked = || read(&replicas, &["call", "leader", "--class", class, "--name", "web"]);
    let mut first =
        Holder::start(&replicas, &["elect", "web", "--value", "first:80"], UNTIL_INPUT_ENDS);
    let token = first.token();
    assert_eq!(asked(), "\"first:80\"\n");
    let mut second =
        Holder::start(&replicas, &["elect", "web", "--value", "second:80"], UNTIL_INPUT_ENDS);
    wait_until_parked(&replicas, class, "web", 1);
    assert_eq!(asked(), "\"first:80\"\n");
    assert_eq!(first.end_input(), 0);
    assert!(second.token() > token);
    assert_eq!(asked(), "\"second:80\"\n");
    assert_eq!(second.end_input(), 0);
    assert_eq!(asked(), "null\n");
}

#[test]
fn holders_and_waiters_are_shown_with_host_and_process() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let holder = Holder::start(&replicas, &["lock", "deploy"], UNTIL_INPUT_ENDS);
    holder.token();
    let waiter = Holder::start(&replicas, &["lock", "deploy"], UNTIL_INPUT_ENDS);
    wait_until_parked(&replicas, LOCK, "deploy", 1);
    let free = Holder::start(&replicas, &["lock", "free"], "true");
    free.wait_for_children();

    let here = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let is_of = |party: &Json, of: &Holder| {
        let since = party["since"].as_f64().unwrap();
        let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
        assert!((now - 60.0..now + 1.0).contains(&since), "{party}");
        assert_eq!(
            [&party["host"], &party["process"], &party["program"]],
            [&json!(here), &json!(of.child.id()), &json!("concoord")]
        );
        assert!(party["address"].as_str().unwrap().starts_with("127."), "{party}");
    };
    let all = read_json(&replicas, &["locks", "--json"]);
    let [lock] = &all.as_array().unwrap()[..] else { panic!("only one is held: {all}") };
    assert_eq!([&lock["class"], &lock["name"]], [&json!(LOCK), &json!("deploy")]);
    let shown = read_json(&replicas, &["objects", "show", "Lock", "deploy", "--json"]);
    for object in [lock, &shown] {
        is_of(&object["holders"][0], &holder);
        is_of(&object["waiters"][0], &waiter);
    }
    let pid = holder.child.id().to_string();
    for table in [&["locks"][..], &["objects", "show", "Lock", "deploy"]] {
        let table = read(&replicas, table);
        assert!(table.contains(&here) && table.contains(&pid), "{table}");
    }
    let late = run(&replicas, &["lock", "deploy", "--timeout", "0.1", "--", "true"]);
    let words = String::from_utf8(late.stderr).unwrap();
    let start = format!(
        "concoord: could not acquire the lock \"deploy\" within 0.1 s: it is held by {here} (pid {pid}, 127."
    );
    assert!(words.starts_with(&start), "{words}");
}

#[test]
fn objects_are_listed_shown_and_removed() {
    let host = Host::new();
    let (_replica, replicas) = start_one(&host);
    let object = |class: &str, name: &str| json!({ "class": class, "name": name });
    let list = |class: &[&str]| {
        read_json(&replicas, &[&["objects", "list", "--json", "--timeout", "30"], class].concat())
    };
    assert_eq!(list(&[]), json!([object(COUNTER, "")]));

    let hits = ["--class", COUNTER, "--name", "hits"];
    read(&replicas, &[&["call", "increment", "[5]"], &hits[..]].concat());
    assert_eq!(read(&replicas, &[&["call", "getvalue"], &hits[..]].concat()), "5\n");
    assert_eq!(read(&replicas, &["call", "getvalue"]), "0\n", "another object");
    let holder = Holder::start(&replicas, &["lock", "deploy"], UNTIL_INPUT_ENDS);
    holder.token();

    let both = json!([object(COUNTER, ""), object(COUNTER, "hits")]);
    assert_eq!(list(&[COUNTER]), both);
    assert_eq!(list(&[LOCK]), json!([object(LOCK, "deploy")]));
    assert_eq!(list(&[]).as_array().unwrap().len(), 3);
    let table = read(&replicas, &["objects"]);
    assert!(table.contains("hits") && table.contains("deploy"), "{table}");

    let mut waiting = Holder::start(&replicas, &["lock", "deploy"], UNTIL_INPUT_ENDS);
    wait_until_parked(&replicas, LOCK, "deploy", 1);
    assert!(read(&replicas, &["objects", "show", LOCK, "deploy"]).contains("parked"));
    let removed = read_json(&replicas, &["objects", "remove", LOCK, "deploy", "--json"]);
    assert_eq!(removed, json!({ "removed": true }));
    assert_eq!(waiting.wait_for_exit(), 7, "its call ended with an exception");
    let again = read_json(&replicas, &["objects", "remove", LOCK, "deploy", "--json"]);
    assert_eq!(again, json!({ "removed": false }));
    assert_eq!(list(&[]), both);
    let free = read_json(&replicas, &["objects", "show", LOCK, "deploy", "--json"]);
    assert_eq!((&free["parked"], &free["holders"]), (&json!(0), &json!([])), "like a new object");
    assert_eq!(run(&replicas, &["objects", "remove", COUNTER]).status.code(), Some(0));
}
