//! The command line as scripts use it: exit codes, standard output and standard error.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Output, Stdio};

use concoord_test::{Need, ReservedPort, at_once, lacks, until};

use crate::processes::{Host, bootstrap, concoord, write_fake_python};

const COUNTER: &str = "concoord.object.counter.Counter";

fn run(arguments: &[&str]) -> Output {
    concoord(arguments).output().expect("the program runs")
}

/// Runs a command. Returns its exit code and standard error.
fn ended(arguments: &[&str]) -> (i32, String) {
    let output = run(arguments);
    (output.status.code().expect("it exits by itself"), text(output.stderr))
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).expect("the output is UTF-8")
}

#[test]
fn command_without_arguments_prints_the_version_and_all_commands() {
    let output = run(&[]);
    assert!(output.status.success());
    let text = text(output.stdout);
    assert!(text.starts_with(concat!("concoord ", env!("CARGO_PKG_VERSION"))), "{text}");
    for command in
        ["replica", "status", "members", "force-solo", "call", "object", "bench", "logger"]
    {
        assert!(text.contains(&format!("\n  {command} ")), "{command} is not listed: {text}");
    }
}

#[test]
fn help_lists_the_options_of_the_tutorial() {
    let help = text(run(&["REPLICA", "-h"]).stdout);
    let long = ["--addr", "--port", "--boot", "--objectname", "--logger", "--debug", "--help"];
    for option in ["-a", "-p", "-b", "-o", "-l", "-d", "-h"].iter().chain(&long) {
        assert!(help.contains(option), "{option}: {help}");
    }
}

#[test]
fn invalid_arguments_exit_with_2() {
    for arguments in [
        &["nothing"][..],
        &["replica"],
        &["replica", "-o", "a.B", "-p", "0"],
        &["replica", "-o", "a.B", "-p", "70000"],
        &["replica", "-o", "a.B", "-a", "no such host"],
        &["replica", "-o", "a.B", "-a", "127.0.0.1", "-b", "no such host"],
        &["replica", "-o", "a.B", "--dead-timeout", "-1"],
        &["call", "increment", "5"],
        &["call", "increment", "[", "-b", "127.0.0.1:1"],
        &["bench", "--clients", "0"],
        &["bench", "--clients", "2", "--connections", "3"],
        &["status", "-b", "a:b:c"],
    ] {
        let (code, errors) = ended(arguments);
        assert_eq!(code, 2, "{arguments:?}: {errors}");
        assert!(!errors.is_empty(), "{arguments:?}");
    }
}

#[test]
fn invalid_durations_are_reported_with_the_valid_range() {
    for (option, given, said_of) in [
        ("--dead-timeout", "1", ["1s", "at least 2s"]),
        ("--session-timeout", "0.03", ["30ms", "at least 40ms"]),
    ] {
        let (code, errors) = ended(&["replica", "-o", COUNTER, "-a", "127.0.0.1", option, given]);
        assert_eq!(code, 2, "{errors}");
        assert!(errors.contains(&format!("{option} is ")), "{errors}");
        assert!(said_of.iter().all(|words| errors.contains(words)), "{errors}");
    }
    let arguments = ["replica", "-o", "a.B", "--apply-timeout", "0"];
    let (code, errors) = ended(&arguments);
    assert_eq!(code, 2, "{errors}");
    assert!(errors.contains("--apply-timeout") && errors.contains("above 0"), "{errors}");
}

#[test]
fn replica_on_all_addresses_advertises_an_address_of_the_host() {
    let host = Host::new();
    let port = ReservedPort::pick();
    let any = Host::at(SocketAddr::from(([0, 0, 0, 0], port.number)), &[]);
    until("it serves", || any.status().is_ok_and(|status| status.ready));
    let known = any.status().unwrap().replica.address.as_ip().unwrap();
    assert!(!known.ip().is_unspecified() && known.port() == any.address.port(), "{known}");
    let log = any.log();
    assert_eq!(log.contains("other hosts reach"), known.ip().is_loopback(), "{log}");
    // Any address of the host reaches the replica, also for joining.
    let boot = format!("{}:{}", host.ip, port.number);
    assert!(run(&["call", "increment", "-b", &boot]).status.success());
    let joined = host.start(&["-b", &boot]);
    let view = joined.status().unwrap().view.unwrap();
    assert!(view.members.iter().any(|(member, _)| member.address == known), "{view:?}");
}

#[test]
fn port_in_use_exits_with_3() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let (code, errors) = ended(&["replica", "-o", COUNTER, "-a", "127.0.0.1", "-p", &port]);
    assert_eq!(code, 3, "{errors}");
    assert!(errors.contains(&format!("Cannot bind to port {port}")), "{errors}");
    let (code, errors) = ended(&["logger", "-p", &port]);
    assert_eq!(code, 3, "{errors}");
}

#[test]
fn unreachable_cluster_exits_with_5() {
    let port = ReservedPort::pick();
    let boot = port.on_localhost().to_string();
    for arguments in [
        &["status", "-b", &boot, "--timeout", "0.3"][..],
        &["call", "getvalue", "-b", &boot, "--timeout", "0.3"],
    ] {
        let (code, errors) = ended(arguments);
        assert_eq!(code, 5, "{arguments:?}: {errors}");
        assert!(errors.contains(&boot), "{errors}");
    }
}

#[test]
fn python_without_the_package_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let commands = "echo \"No module named 'concoord'\" >&2; exit 1";
    let python = write_fake_python(folder.path(), commands);
    for (command, exit) in [(&["object"][..], 1), (&["replica", "-a", "127.0.0.1"], 4)] {
        let (code, errors) = ended(&[command, &["-o", "a.B", "--python", &python]].concat());
        assert_eq!(code, exit, "{errors}");
        assert!(errors.contains("`pip install .`"), "{errors}");
    }
    let (code, errors) = ended(&["object", "-o", "a.B", "--python", "/no/python"]);
    assert_eq!(code, 1, "{errors}");
    assert!(errors.contains("--python"), "{errors}");
}

#[test]
fn closed_output_is_no_error() {
    let mut child = concoord(&["completions", "bash"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{:?}", output.status);
    assert_eq!(text(output.stderr), "");
}

#[test]
fn logger_prints_received_records() {
    let reserved = ReservedPort::pick();
    let port = reserved.number.to_string();
    let mut logger = concoord(&["logger", "-a", "127.0.0.1", "-p", &port])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut errors = String::new();
    BufReader::new(logger.stderr.take().unwrap()).read_line(&mut errors).unwrap();
    assert!(errors.contains(&port), "{errors}");
    let mut sender = TcpStream::connect(reserved.on_localhost()).unwrap();
    sender.write_all(b"{\"message\":\"hello\"}\n").unwrap();
    let mut line = String::new();
    BufReader::new(logger.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let words: Vec<&str> = line.split_whitespace().collect();
    assert_eq!(words[1], sender.local_addr().unwrap().to_string());
    assert_eq!(words[2], "{\"message\":\"hello\"}");
    logger.kill().unwrap();
    logger.wait().unwrap();
}

#[test]
fn object_can_be_called_from_the_shell_after_the_leader_has_died() {
    let [first, second, third] = Host::new().three();
    let boot = bootstrap(&[&first, &second, &third]);
    let call = |method, arguments| run(&["call", method, arguments, "-b", &boot]);

    assert_eq!(text(call("increment", "[5]").stdout), "null\n");
    assert_eq!(text(call("increment", r#"{"by": 2}"#).stdout), "null\n");
    assert_eq!(text(call("getvalue", "[]").stdout), "7\n");
    assert_eq!(call("increment", r#"["x"]"#).status.code(), Some(2));
    assert_eq!(call("nothing", "[]").status.code(), Some(8));

    let status = run(&["status", "--json", "-b", &boot]);
    assert!(status.status.success());
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
    assert_eq!(status["leader"], first.address.to_string());
    assert_eq!(status["members"].as_array().unwrap().len(), 3);

    drop(first);
    assert_eq!(text(call("getvalue", "[]").stdout), "7\n");
}

#[test]
fn replica_reports_that_nobody_answers_and_joins_later() {
    let host = Host::new();
    let boot = format!("{}:14001", host.ip);
    let joining = host.spawn(&["-b", &boot]);
    until("it reports that", || {
        let errors = joining.log();
        errors.contains(&boot)
            && errors.contains("trying again. If there is no cluster yet, omit -b")
    });
    let first = host.start(&[]);
    assert_eq!(first.address.to_string(), boot);
    joining.wait_until_serving();
}

#[test]
fn learner_and_witness_are_not_told_to_create_a_cluster() {
    let host = Host::new();
    let boot = format!("{}:14009", host.ip);
    at_once(["--learner", "--witness"], |role| {
        let joining = host.spawn(&["-b", &boot, role]);
        until("it reports that", || joining.log().contains("trying again"));
        assert!(!joining.log().contains("omit -b"), "{}", joining.log());
    });
}

#[test]
fn replica_that_joins_takes_the_default_class_of_its_cluster() {
    let host = Host::new();
    let first = host.start(&[]);
    let second = host.start(&["-b", &first.address.to_string(), "-o", "concoord.object.lock.Lock"]);
    assert_eq!(second.status().unwrap().class, COUNTER);
}

#[test]
fn mistyped_built_in_class_is_reported_with_the_right_one() {
    let (code, errors) =
        ended(&["replica", "-a", "127.0.0.1", "-o", "concoord.object.counters.Counter"]);
    assert_eq!(code, 4, "{errors}");
    assert!(errors.contains(&format!("did you mean {COUNTER}?")), "{errors}");
}

#[test]
fn bootstrap_list_may_contain_the_replica_itself() {
    let host = Host::new();
    let first = host.start(&[]);
    let own = format!("{}:14001", host.ip);
    let second = host.start(&["-b", &format!("{own},{}", first.address)]);
    assert_eq!((second.address.to_string(), second.members()), (own, 2));
    let (ip, itself) = (host.ip.to_string(), format!("{}:14002", host.ip));
    let (code, errors) =
        ended(&["replica", "-o", COUNTER, "-a", &ip, "-p", "14002", "-b", &itself]);
    assert_eq!(code, 2, "{errors}");
    assert!(errors.contains("is the address of this replica"), "{errors}");
}

#[test]
fn bench_can_start_its_own_replicas() {
    let output = run(&["bench", "--spawn", "2", "--clients", "4", "--seconds", "0.3", "--json"]);
    assert!(output.status.success(), "{}", text(output.stderr));
    let result: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(result["calls"].as_u64().unwrap() > 0, "{result}");
    assert_eq!(result["unknown"], 0);
    assert_eq!(result["connections"], 4);
}

#[test]
fn bench_clients_can_share_connections() {
    let replica = Host::new().start(&[]);
    let boot = replica.address.to_string();
    let clients = ["-c", "8", "--connections", "2", "-s", "60", "--json"];
    let mut bench = concoord(&["bench", "-b", &boot]);
    let mut bench = bench.args(clients).stdout(Stdio::null()).spawn().unwrap();
    until("all clients call", || replica.status().is_ok_and(|status| status.calls > 100));
    assert_eq!(replica.status().unwrap().sessions, 2);
    bench.kill().unwrap();
    bench.wait().unwrap();
}

#[test]
fn replica_sends_its_log_to_a_logger() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let place = listener.local_addr().unwrap().to_string();
    let replica = Host::new().start(&["-d", "-l", &place]);
    let mut line = String::new();
    BufReader::new(listener.accept().unwrap().0).read_line(&mut line).unwrap();
    let record: serde_json::Value = serde_json::from_str(&line).unwrap();
    assert_eq!(record["replica"], replica.address.to_string());
}

#[test]
fn data_folder_of_another_user_is_refused_with_advice() {
    if lacks(&[Need::Root]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let volume = folder.path().join("volume");
    fs::create_dir(&volume).unwrap();
    for path in [folder.path(), &volume] {
        fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
    }
    // The other user may have no access to the folder of the program.
    let program = folder.path().join("concoord");
    let built = env!("CARGO_BIN_EXE_concoord");
    assert!(Command::new("cp").arg(built).arg(&program).status().unwrap().success());
    let mut replica = Command::new(program);
    replica.uid(4242).gid(4242);
    replica.args(["replica", "-o", COUNTER, "-a", "127.0.0.1", "--data-dir"]).arg(&volume);
    let output = replica.arg("--key").arg(folder.path().join("keys")).output().unwrap();
    let errors = text(output.stderr);
    assert_eq!(output.status.code(), Some(10), "{errors}");
    assert!(errors.contains(&format!("--data-dir {}/data", volume.display())), "{errors}");
}
