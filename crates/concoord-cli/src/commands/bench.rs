//! `concoord bench`: measures calls per second and their latency.
//!
//! Each client runs a closed loop: it has one call open, and sends the next one after the reply. It
//! has a connection and a session of its own, unless `--connections` makes clients share them as
//! the threads of one program do.

use std::borrow::Cow;
use std::ffi::OsString;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use concoord::tokio::Client;
use concoord::{Arguments, CallOptions, ObjectName, Options as ClientOptions, Value};
use concoord_json::arguments;
use hdrhistogram::Histogram;
use serde_json::{Value as Json, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::exit::{EXIT_CODES, Failure};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::seconds;
use crate::output::{fields, note, say_result};
use crate::runtime::runtime;

/// The default class.
const OBJECT: &str = "concoord.object.counter.Counter";

/// With `--names`, this argument stands for the name of another object.
const OTHER: &str = "{other}";

/// How long a replica may take to start.
const SPAWN_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for connecting and for each call.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Start this many replicas, measure them, and stop them afterwards
    #[arg(long, value_name = "N", conflicts_with_all = ["boot", "key"],
          value_parser = clap::value_parser!(u16).range(1..=31))]
    spawn: Option<u16>,
    /// Start durable replicas, with their data in the current folder
    #[arg(short, long, requires = "spawn")]
    writetodisk: bool,
    /// Dotted name of the object's class
    #[arg(short, long, value_name = "OBJECTNAME", default_value = OBJECT)]
    object: String,
    /// The method to call [default: increment, or getvalue with --read]
    #[arg(short, long)]
    method: Option<String>,
    /// Its arguments in JSON: an array for positional ones, an object for named ones
    #[arg(long, value_name = "ARGS", default_value = "[]")]
    args: String,
    /// Call a random one of the objects named 0 to N-1; the argument "{other}" names another one
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(2..))]
    names: Option<u64>,
    /// Call a read-only method
    #[arg(short, long)]
    read: bool,
    /// Number of concurrent clients
    #[arg(short, long, value_name = "N", default_value_t = 64,
          value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Number of connections and sessions, which the clients share [default: one for each]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    connections: Option<u16>,
    /// How long to measure
    #[arg(short, long, value_parser = seconds, value_name = "DURATION", default_value = "10s")]
    seconds: Duration,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Options {
    fn method(&self) -> &str {
        let default = if self.read { "getvalue" } else { "increment" };
        self.method.as_deref().unwrap_or(default)
    }

    fn connections(&self) -> u16 {
        self.connections.unwrap_or(self.clients)
    }
}

/// Runs the benchmark. `program` is the command that starts this program, to start replicas.
pub(crate) fn run(options: &Options, program: &[OsString]) -> Result<(), Failure> {
    let arguments = arguments(&options.args).map_err(Failure::usage)?;
    if options.connections() > options.clients {
        return Err(Failure::usage("there can't be more connections than clients"));
    }
    runtime()?.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).map_err(Failure::failed)?;
        let result = tokio::select! {
            result = bench(options, arguments, program) => result?,
            _ = tokio::signal::ctrl_c() => return Err(Failure::failed("interrupted")),
            _ = terminate.recv() => return Err(Failure::failed("terminated")),
        };
        let json = to_json(options, &result);
        say_result(options.json, &json, &fields(&json));
        Ok(())
    })
}

/// The results of all clients.
struct Measured {
    /// The latency of each call in nanoseconds.
    latency: Histogram<u64>,
    /// Number of calls without a reply.
    unknown: u64,
    elapsed: Duration,
}

async fn bench(
    options: &Options,
    arguments: Arguments,
    program: &[OsString],
) -> Result<Measured, Failure> {
    let spawned = match options.spawn {
        Some(replicas) => spawn(program, options, replicas).await?,
        None => Spawned { _replicas: Vec::new(), _folder: None, boot: options.cluster.bootstrap() },
    };
    let call = Call {
        class: options.object.clone(),
        names: options.names,
        method: options.method().to_owned(),
        arguments,
    };
    let mut connected = Vec::new();
    for _ in 0..options.connections() {
        let class = Some(options.object.clone());
        let client_options =
            ClientOptions { timeout: CALL_TIMEOUT, class, ..ClientOptions::default() };
        let client = Client::connect(&spawned.boot, client_options).await?;
        // The first call opens the session. It also finds out if the method or arguments are wrong.
        call.make(&client).await?;
        connected.push(client);
    }
    note(format!("{} clients call for {:?}", options.clients, options.seconds));
    let start = Instant::now();
    let latency = Histogram::new(3).expect("three digits are allowed");
    let load = Arc::new(Load {
        call,
        end: start + options.seconds,
        measured: Mutex::new(Measured { latency, unknown: 0, elapsed: Duration::ZERO }),
    });
    let mut running = JoinSet::new();
    for client in connected.iter().cycle().take(options.clients.into()) {
        running.spawn(call_until_end(client.clone(), Arc::clone(&load)));
    }
    while let Some(ended) = running.join_next().await {
        ended.map_err(Failure::failed)??;
    }
    let elapsed = start.elapsed();
    for client in connected {
        client.close().await;
    }
    let Load { measured, .. } = Arc::into_inner(load).expect("all clients have ended");
    Ok(Measured { elapsed, ..measured.into_inner().unwrap_or_else(PoisonError::into_inner) })
}

/// The call that clients repeat.
struct Call {
    class: String,
    /// The number of objects that it is spread over. Otherwise it goes to the one without a name.
    names: Option<u64>,
    method: String,
    arguments: Arguments,
}

impl Call {
    async fn make(&self, client: &Client) -> Result<Value, concoord::Error> {
        let (object, arguments) = self.choose();
        let options = CallOptions { object, ..CallOptions::default() };
        client.call_as(&options, &self.method, &arguments, CALL_TIMEOUT).await
    }

    /// Returns the object and the arguments of the next call.
    fn choose(&self) -> (Option<ObjectName>, Cow<'_, Arguments>) {
        let Some(names) = self.names else { return (None, Cow::Borrowed(&self.arguments)) };
        // Each `RandomState` has its own keys.
        let below = |bound| RandomState::new().hash_one(()) % bound;
        let (name, other) = (below(names), below(names - 1));
        let other = other + u64::from(other >= name);
        let mut arguments = self.arguments.clone();
        let named = arguments.keyword.iter_mut().map(|(_, value)| value);
        for value in arguments.positional.iter_mut().chain(named) {
            if matches!(value, Value::Str(text) if text == OTHER) {
                *value = Value::Str(other.to_string());
            }
        }
        let object = ObjectName { class: self.class.clone(), name: name.to_string() };
        (Some(object), Cow::Owned(arguments))
    }
}

/// What all clients do, and their results.
struct Load {
    call: Call,
    end: Instant,
    measured: Mutex<Measured>,
}

async fn call_until_end(client: Client, load: Arc<Load>) -> Result<(), Failure> {
    loop {
        let start = Instant::now();
        if start >= load.end {
            return Ok(());
        }
        let result = load.call.make(&client).await;
        let nanos = u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let mut measured = load.measured.lock().unwrap_or_else(PoisonError::into_inner);
        match result {
            Ok(_) => measured.latency.record(nanos).expect("the histogram grows"),
            Err(error) if error.outcome_unknown() => measured.unknown += 1,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Replicas and their data folder. On drop, the replicas end and the folder is deleted.
struct Spawned {
    _replicas: Vec<Child>,
    _folder: Option<TempDir>,
    boot: String,
}

async fn spawn(program: &[OsString], options: &Options, count: u16) -> Result<Spawned, Failure> {
    let folder = options
        .writetodisk
        .then(|| tempfile::Builder::new().prefix("concoord-bench-").tempdir_in("."))
        .transpose()
        .map_err(|error| Failure::failed(format!("no folder for the data: {error}")))?;
    let mut replicas = Vec::new();
    let mut boot: Vec<String> = Vec::new();
    for nth in 0..count {
        let (name, rest) = program.split_first().expect("the program has a name");
        let mut command = Command::new(name);
        command.args(rest).args(["replica", "-a", "127.0.0.1", "-o", &options.object]);
        if let Some(folder) = &folder {
            command.arg("--data-dir").arg(folder.path().join(nth.to_string()));
        } else {
            command.arg("--in-memory");
        }
        // The first replica starts a cluster, which the others join.
        if let Some(first) = boot.first() {
            command.args(["-b", first]);
        }
        // Show only warnings and errors.
        command.env(concoord_server::observe::logging::FILTER_VARIABLE, "warn");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut replica = command
            .spawn()
            .map_err(|error| Failure::failed(format!("a replica can't be started: {error}")))?;
        // Wait for each one, so that the load starts only when all of them are members.
        boot.push(served_address(&mut replica).await?);
        replicas.push(replica);
    }
    Ok(Spawned { _replicas: replicas, _folder: folder, boot: boot.join(",") })
}

/// Waits until a replica serves calls, and returns its address.
async fn served_address(replica: &mut Child) -> Result<String, Failure> {
    let stdout = replica.stdout.take().expect("its output is piped");
    let mut line = String::new();
    let read = timeout(SPAWN_TIMEOUT, BufReader::new(stdout).read_line(&mut line)).await;
    let address = line.strip_prefix("REPLICA-").and_then(|rest| rest.split(' ').next());
    match (read, address) {
        (Ok(Ok(_)), Some(address)) => Ok(address.to_owned()),
        (Ok(_), _) => Err(Failure::failed("a replica ended before it served calls")),
        (Err(_), _) => Err(Failure::failed("a replica did not start in time")),
    }
}

fn to_json(options: &Options, result: &Measured) -> Json {
    let seconds = result.elapsed.as_secs_f64();
    let micros = |quantile| rounded(result.latency.value_at_quantile(quantile) as f64 / 1000.0);
    json!({
        "object": options.object,
        "method": options.method(),
        "clients": options.clients,
        "connections": options.connections(),
        "spawned": options.spawn,
        "seconds": rounded(seconds),
        "calls": result.latency.len(),
        "calls_per_second": rounded(result.latency.len() as f64 / seconds),
        "unknown": result.unknown,
        "p50_us": micros(0.5),
        "p90_us": micros(0.9),
        "p99_us": micros(0.99),
        "p99_9_us": micros(0.999),
        "max_us": micros(1.0),
    })
}

/// Rounds a number to one digit after the point.
fn rounded(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

/// Returns the command that starts this program: its own file, or the Python that it was installed
/// into with the script that was started.
pub(crate) fn program(
    script: Option<&OsString>,
    python: Option<&Path>,
) -> Result<Vec<OsString>, Failure> {
    if let (Some(python), Some(script)) = (python, script) {
        return Ok(vec![python.into(), script.clone()]);
    }
    Ok(vec![std::env::current_exe().map_err(Failure::failed)?.into()])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn names_spread_calls_over_all_pairs_of_different_objects() {
        let text = |text: &str| Value::Str(text.into());
        let with = |other: &str| Arguments {
            positional: vec![text(other), text("fee")],
            keyword: vec![("to".into(), text(other))],
        };
        let (class, method) = (String::new(), String::new());
        let call = Call { class, names: Some(3), method, arguments: with(OTHER) };
        let pairs = (0..1000).map(|_| {
            let (object, arguments) = call.choose();
            let other = ["0", "1", "2"].into_iter().find(|other| *arguments == with(other));
            object.unwrap().name + other.unwrap()
        });
        assert!(pairs.collect::<BTreeSet<_>>().iter().eq(["01", "02", "10", "12", "20", "21"]));
    }

    #[test]
    fn result_has_rates_and_percentiles() {
        let mut latency = Histogram::new(3).unwrap();
        for micros in 1..=1000 {
            latency.record(micros * 1000).unwrap();
        }
        let options = Line::parse_from(["bench", "--read", "--clients", "8"]).options;
        let measured = Measured { latency, unknown: 0, elapsed: Duration::from_secs(2) };
        let json = to_json(&options, &measured);
        assert_eq!(json["calls"], 1000);
        assert_eq!(json["calls_per_second"], 500.0);
        assert!((json["p99_9_us"].as_f64().unwrap() - 999.0).abs() < 2.0, "{json}");
        let text = fields(&json);
        assert!(text.lines().any(|line| line == "method            getvalue"), "{text}");
    }
}
