//! `concoord key`, with a key file for each replica, as on separate hosts.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use concoord::Error;
use concoord::proxy::Counter;
use concoord_test::{SOON, until};
use serde_json::Value as Json;
use tempfile::TempDir;

use crate::processes::{Host, Load, Replica, client, concoord};
use crate::threads::Relay;

/// A folder with key files.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().into()
    }

    /// Runs a command in this folder. Returns its standard output, or its exit code and message.
    fn run(&self, line: &str) -> Result<String, (i32, String)> {
        let words: Vec<_> = line.split(' ').collect();
        let output = concoord(&words).current_dir(&self.0).output().unwrap();
        match output.status.code().unwrap() {
            0 => Ok(String::from_utf8(output.stdout).unwrap()),
            code => Err((code, String::from_utf8(output.stderr).unwrap())),
        }
    }

    fn copy_key(&self, from: &str, to: &str) {
        let key = self.run(&format!("key show --key {from}")).unwrap();
        let mut add = concoord(&["key", "add", "--key", &self.path(to)]);
        let mut add = add.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        add.stdin.take().unwrap().write_all(key.as_bytes()).unwrap();
        assert!(add.wait().unwrap().success());
    }

    /// Returns the id of the primary key, and the number of other keys.
    fn keys(&self, name: &str) -> (String, usize) {
        let list: Json =
            self.run(&format!("key list --json --key {name}")).unwrap().parse().unwrap();
        (list["primary"].as_str().unwrap().into(), list["others"].as_array().unwrap().len())
    }

    /// Starts replicas with the files `a`, `b` and `c`. The operator has the file `ann`.
    fn cluster(&self, host: &Host) -> [Replica; 3] {
        let first = host.start(&["--key", &self.path("a"), "--audit-log", &self.path("audit")]);
        self.copy_key("a", "ann");
        let [second, third] = ["b", "c"].map(|name| {
            self.copy_key("a", name);
            host.start(&["--key", &self.path(name), "-b", &first.address.to_string()])
        });
        [first, second, third]
    }
}

#[test]
fn keys_and_tokens_are_replaced_under_load_without_a_failed_call() {
    let files = Files::new();
    let replicas = files.cluster(&Host::with(vec![("CONCOORD_FORCE_TLS".into(), "1".into())]));
    let address = replicas[0].address;
    files.run("key client web --call * --key ann -o old").unwrap();
    files.run("key client web --call * --key ann -o web").unwrap();
    // The relay makes the clients use TLS.
    let boot = format!("{}?key={}", Relay::to(address).address, files.path("web"));
    let load = Load::start(&boot, 4);
    for _ in 0..3 {
        let (old, _) = files.keys("ann");
        files.run(&format!("key rotate -b {address} --key ann")).unwrap();
        load.wait_for_progress();
        files.run("key client web --call * --key b -o web").unwrap();
        files.run(&format!("key remove {old} -b {address} --key ann")).unwrap();
        load.wait_for_progress();
        let (new, _) = files.keys("ann");
        assert_ne!(new, old);
        for name in ["ann", "a", "b", "c"] {
            assert_eq!(files.keys(name), (new.clone(), 0));
        }
    }
    until("old connections end", || {
        fs::read_to_string(files.path("audit")).unwrap().contains("connection_closed")
    });
    load.wait_for_progress();
    let tally = load.stop();
    assert_eq!((tally.unknown, client(&boot, SOON).getvalue()), (0, Ok(tally.acknowledged)));
    assert_eq!(files.run(&format!("call increment -b {address} --key old")).unwrap_err().0, 8);
}

#[test]
fn removal_of_the_old_key_cuts_no_stream_between_replicas() {
    let files = Files::new();
    let replicas = files.cluster(&Host::with(vec![("CONCOORD_FORCE_TLS".into(), "1".into())]));
    let run =
        |line: &str| files.run(&format!("{line} -b {} --key ann", replicas[0].address)).unwrap();
    // The first replica closes this client's connection in the same check in which it would close a stream.
    files.run("key client web --call * --key ann -o web").unwrap();
    let web = client(&format!("{}?key={}", replicas[0].address, files.path("web")), SOON);
    web.increment().unwrap();
    let (old, _) = files.keys("ann");
    run("key rotate");
    run("status --wait");
    run(&format!("key remove {old}"));
    let audit = || fs::read_to_string(files.path("audit")).unwrap();
    until("the client is refused", || run("status").contains("it uses a removed key"));
    run("status --wait");
    assert!(!audit().contains(r#""identity":"replica""#), "{}", audit());
}

#[test]
fn replica_that_has_missed_a_rotation_joins_and_is_not_locked_out() {
    let (files, host) = (Files::new(), Host::new());
    let first = host.start(&["--key", &files.path("a")]);
    let address = first.address.to_string();
    files.copy_key("a", "b");
    files.run(&format!("key rotate -b {address} --key a")).unwrap();
    let _second = host.start(&["--key", &files.path("b"), "-b", &address]);
    let remove = format!("key remove {} -b {address} --key a", files.keys("b").0);
    assert!(files.run(&remove).unwrap_err().1.contains("no key was changed"));
    files.copy_key("a", "b");
    files.run(&remove).unwrap();
}

#[test]
fn waiting_replica_joins_as_soon_as_it_gets_the_key() {
    let (files, host) = (Files::new(), Host::new());
    let first = host.start(&["--key", &files.path("a")]);
    files.run("key show --key b").unwrap();
    let second = host.spawn(&["--key", &files.path("b"), "-b", &first.address.to_string()]);
    until("it says what to do", || second.log().contains("concoord key add"));
    files.copy_key("a", "b");
    second.wait_until_serving();
}

#[test]
fn refusals_name_identity_and_remedy_and_are_audited_without_secrets() {
    let files = Files::new();
    let replicas = files.cluster(&Host::new());
    let run = |line: &str| files.run(&format!("{line} -b {}", replicas[0].address));
    files.run("key client web --read * --expires 90d --key ann -o web").unwrap();
    run("status --key web").unwrap();
    let (code, text) = run("call increment --key web").unwrap_err();
    assert_eq!(code, 8);
    let class = "concoord.object.counter.Counter";
    assert!(text.contains(&format!("web has no right to `call {class}/.increment`")), "{text}");
    assert!(
        text.contains(&format!("concoord key client web --read '*' --call '{class}/.*' --expires")),
        "{text}"
    );
    assert_eq!(run("snapshot save backup --key web").unwrap_err().0, 8);
    run("snapshot save backup --key ann").unwrap();
    run("call __concoordinit__ --key ann").unwrap();
    run("key revoke web --key ann").unwrap();
    assert!(run("status --key web").unwrap_err().1.contains("was revoked (client web"));
    run("key rotate --key ann").unwrap();
    // A revocation does not apply to later tokens.
    files.run("key client web --read * --key ann -o web").unwrap();
    run("call getvalue --key web").unwrap();
    run(&format!("members remove {} --key ann", replicas[2].address)).unwrap();

    let audit = fs::read_to_string(files.path("audit")).unwrap();
    let records: Vec<Json> = audit.lines().map(|line| line.parse().unwrap()).collect();
    let find = |event: &str| records.iter().find(|record| record["event"] == event).expect(event);
    for event in [
        "request_refused",
        "connection_refused",
        "backup",
        "reset",
        "revoke",
        "key_change",
        "admin",
    ] {
        assert!(find(event)["identity"].is_string() && find(event)["address"].is_string());
    }
    assert!(find("members")["detail"].is_array() && find("keys")["detail"].is_array());
    assert!(!concoord_auth::contains_secret(&(audit + &replicas[0].log())));
}

#[test]
fn secret_in_place_of_a_path_is_not_repeated_in_the_error() {
    let files = Files::new();
    let key = files.run("key show --key a").unwrap();
    let key = key.trim();
    let error = Counter::connect(&format!("127.0.0.1:1?key={key}")).unwrap_err();
    assert!(matches!(&error, Error::Bootstrap(text) if !text.contains(key)), "{error}");
    assert!(!files.run(&format!("key show --key {key}")).unwrap_err().1.contains(key));
}

#[test]
fn mistakes_that_would_leave_a_credential_valid_or_lose_a_key_are_errors() {
    let files = Files::new();
    files.run("key show --key a").unwrap();
    for (line, text) in [
        ("key remove deadbeef --key a", "contains no key deadbeef"),
        ("key revoke web;", "a name has at most"),
        ("key client web --key a -o a", "must not replace"),
    ] {
        assert!(files.run(line).unwrap_err().1.contains(text), "{line}");
    }
    let shared = concoord(&["key", "rotate"]).env_remove("CONCOORD_KEY_FILE").output().unwrap();
    assert_eq!(shared.status.code(), Some(2));
}

#[test]
fn paths_variables_and_json_are_read_as_people_write_them() {
    let files = Files::new();
    let (key, audit) = (files.path("R&D/keys"), files.path("audit"));
    let padded = [("CONCOORD_LOG", "warn, concoord_server=info\r"), ("CONCOORD_DNS", "::1,\r")];
    let host = Host::with(padded.map(|(name, value)| (name.into(), value.into())).into());
    let replica = host.start(&["--key", &key, "--audit-log", &audit]);
    assert!(replica.log().contains("NEW CLUSTER"), "{}", replica.log());
    let run = |line: &str| files.run(&format!("{line} -b {},", replica.address));
    files.run("key client web --call Counter/* --key R&D/keys -o R&D/web").unwrap();
    run("call increment []\r\n --key R&D/web").unwrap();

    let mut denied = concoord(&["call", "get", "--class", "Map", "--name", "\u{9b}\u{202e}"]);
    denied.env("CONCOORD_KEY_FILE", format!("{} \r", files.path("R&D/web")));
    let denied = denied.args(["-b", &replica.address.to_string()]).output().unwrap();
    assert!(String::from_utf8_lossy(&denied.stderr).contains("web has no right"), "{denied:?}");
    let audit = fs::read_to_string(audit).unwrap();
    assert!(audit.contains("request_refused") && audit.is_ascii(), "{audit}");

    for key in ["R&D/keys", "R&D/web"] {
        let (code, text) =
            run(&format!("call get --key {key} --name {}", "n".repeat(1025))).unwrap_err();
        assert_eq!((code, &*text), (8, "concoord: the name of an object has at most 1024 bytes\n"));
    }
}
