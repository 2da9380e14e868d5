//! Runs clusters under faults and checks that they stay linearizable. Replicas are processes in
//! their own network namespaces. Clients record their calls, and a checker examines the record.
//!
//! ```text
//! main ─ for each fault and kind: namespaces ─▶ run ─▶ cluster ◀─ faults
//!   ▲                                             │       ▲
//!   └────────── figures, or an error ◀────────────┤       └─ load ─▶ history
//!                                                 └─ checker ◀───────────┘
//! ```
//!
//! Each run is the first process of its own pid namespace, with its own mounts and network. When it
//! ends, for whatever reason, the kernel ends all its processes and removes its mounts and
//! interfaces. `docs/design/testing.md` describes a run, and lists the checkers.

#![expect(
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::wildcard_enum_match_arm,
    reason = "a failed test stops and prints the reason"
)]

mod backup_load;
mod bank;
mod claims;
mod cluster;
mod etcd_client;
mod etcd_load;
mod event_load;
mod families;
mod faults;
mod faulty_disk;
mod gateways;
mod lists;
mod load;
mod lock_load;
mod network;
mod run;
mod transaction_load;

use std::io::{IsTerminal, Read, Write, stdout};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use concoord_auth::{KEY_FILE_VARIABLE, KeyStore};

use crate::faults::Fault;
use crate::load::Kind;
use crate::lock_load::Pausable;
use crate::run::{Run, clear, fault, kind};
use crate::transaction_load::Sending;

/// Runs clusters under faults and checks that they stay linearizable. Needs root to create
/// namespaces.
#[derive(Debug, Parser)]
struct Options {
    /// List the faults and the kinds of objects
    #[arg(long)]
    list: bool,
    /// Duration of the fault phase of each run
    #[arg(long, default_value_t = 6)]
    seconds: u64,
    /// Run only these faults
    #[arg(long, value_parser = fault, value_delimiter = ',')]
    fault: Vec<Fault>,
    /// Run only these kinds
    #[arg(long, value_parser = kind, value_delimiter = ',')]
    kind: Vec<Kind>,
    /// Seed for the places and times of faults and for the calls
    #[arg(long)]
    seed: Option<u64>,
    /// Continue with further seeds until this many operations were checked
    #[arg(long, default_value_t = 0)]
    operations: u64,
    /// Run each fault once, each with the next kind, every second one with -w
    #[arg(long)]
    short: bool,
    /// Let replicas write to disk (-w) in all runs
    #[arg(long)]
    durable: bool,
    /// Python interpreter for the objects, with concoord installed
    #[arg(long)]
    python: Option<PathBuf>,
    /// Keep the logs and histories of successful runs
    #[arg(long)]
    keep: bool,
    /// Exit with success if not run as root
    #[arg(long)]
    skip_without_root: bool,
    #[command(subcommand)]
    inside: Option<Inside>,
}

#[derive(Debug, clap::Subcommand)]
enum Inside {
    /// One run, inside its namespaces
    #[command(hide = true)]
    Inside(Run),
    /// A client that is paused while it holds a lock
    #[command(hide = true)]
    Pausable(Pausable),
}

/// Folders of the Python classes, relative to `tests`.
const OBJECTS: &str = "torture";
const BROKEN: &str = "torture/broken";

fn main() -> ExitCode {
    let options = Options::parse();
    match &options.inside {
        Some(Inside::Inside(run)) => return run.run(),
        Some(Inside::Pausable(pausable)) => return pausable.run(),
        None => {}
    }
    if options.list {
        Fault::ALL.iter().for_each(|fault| println!("{:15} {}", fault.name(), fault.what()));
        Kind::ALL.iter().for_each(|kind| println!("{:15} {}", kind.name(), kind.class()));
        return ExitCode::SUCCESS;
    }
    if !rustix::process::geteuid().is_root() {
        println!("The torture test creates network namespaces. Run it as root.");
        return if options.skip_without_root { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    torture(&options)
}

fn torture(options: &Options) -> ExitCode {
    let seed = options.seed.unwrap_or_else(|| {
        let since = std::time::UNIX_EPOCH.elapsed().expect("the clock is after 1970");
        u64::from(since.subsec_nanos())
    });
    println!("seed {seed}");
    println!(
        "{:15} {:10} {:7} {:>7} {:>7} {:>7} {:>9}  verdict",
        "fault", "kind", "disk", "times", "ok", "unknown", "gap ms"
    );
    let run = |fault, kind, durable, seed: u64| Run {
        fault,
        kind,
        seconds: options.seconds,
        seed,
        durable,
        python: python(options),
        objects: classes(OBJECTS),
        sending: Sending::Atomically,
        folder: folder().join(format!("{seed}-{}-{}", fault.name(), kind.name())),
    };
    let (mut good, mut bad, mut operations) = (0, 0, 0);
    let start = Instant::now();
    if options.short {
        let calm = |kind| Run { seconds: 0, ..run(Fault::None, kind, false, seed) };
        let one_by_one = |kind| Run { sending: Sending::OneByOne, ..calm(kind) };
        let lossy =
            Run { objects: classes(BROKEN), ..run(Fault::None, Kind::Register, false, seed) };
        for (run, anomalies) in [
            (lossy, &["not linearizable"][..]),
            (one_by_one(Kind::Bank), &["WrongTotal"]),
            (one_by_one(Kind::Claims), &["WrongClaim"]),
            (one_by_one(Kind::Lists), &["AbortedRead", "Cycle"]),
        ] {
            *(if detects(&run, anomalies) { &mut good } else { &mut bad }) += 1;
        }
    }
    for seed in seed.. {
        for (nth, (fault, kind)) in pairs(options).into_iter().enumerate() {
            let durable = options.durable || options.short && nth % 2 == 1;
            let judged = run_and_print(&run(fault, kind, durable, seed), options.keep);
            *(if judged.is_some() { &mut good } else { &mut bad }) += 1;
            operations += judged.unwrap_or_default();
        }
        if bad > 0 || operations >= options.operations {
            break;
        }
    }
    println!("{good} good, {bad} bad, {operations} operations, {} s", start.elapsed().as_secs());
    if bad == 0 && good > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The runs for one seed: all pairs, or with `--short` each fault with the next kind.
fn pairs(options: &Options) -> Vec<(Fault, Kind)> {
    let faults = if options.fault.is_empty() { Fault::ALL.to_vec() } else { options.fault.clone() };
    let kinds = if options.kind.is_empty() { Kind::ALL.to_vec() } else { options.kind.clone() };
    let fits = |fault: Fault, kind: &Kind| kind.has_transactions() || !fault.needs_transactions();
    let mut pairs = Vec::new();
    for (position, fault) in faults.into_iter().enumerate() {
        let in_turn = kinds.iter().cycle().skip(position).take(kinds.len());
        let count = if options.short { 1 } else { kinds.len() };
        pairs.extend(
            in_turn.filter(|kind| fits(fault, kind)).take(count).map(|kind| (fault, *kind)),
        );
    }
    pairs
}

/// Runs a cluster and prints its row. Returns the number of operations if the run was successful.
fn run_and_print(run: &Run, keep: bool) -> Option<u64> {
    begin_row(run);
    let figures = match run_in_namespaces(run) {
        Ok(figures) => figures,
        Err(why) => {
            println!("{:>33}  {}", "", red("BAD"));
            println!("{why}\nlogs: {}\nrepeat with: {}", run.folder.display(), repeat_command(run));
            return None;
        }
    };
    let column = |name: &str| figures[name].to_string();
    let [faults, ok, unknown, gap] = ["faults", "ok", "unknown", "gap_ms"].map(column);
    println!("{faults:>7} {ok:>7} {unknown:>7} {gap:>9}  {}", figures["verdict"].as_str()?);
    if keep {
        println!("logs: {}", run.folder.display());
    } else {
        std::fs::remove_dir_all(&run.folder).expect("the run has ended");
    }
    Some(["ok", "unknown"].iter().filter_map(|name| figures[name].as_u64()).sum())
}

/// Runs a broken class or client. Returns whether the checker reports all these anomalies.
fn detects(run: &Run, anomalies: &[&str]) -> bool {
    begin_row(run);
    let result = run_in_namespaces(run);
    let seen = matches!(&result, Err(why) if anomalies.iter().all(|it| why.contains(it)));
    let anomalies = anomalies.join(", ");
    let verdict =
        if seen { format!("planted and detected: {anomalies}") } else { red("NOT DETECTED") };
    println!("{:>33}  {verdict}", "");
    if !seen {
        println!("the checker did not detect {anomalies}: {result:?}");
    }
    seen
}

fn begin_row(run: &Run) {
    let disk = run.fault.disk(run.durable).name();
    print!("{:15} {:10} {disk:7} ", run.fault.name(), run.kind.name());
    stdout().flush().expect("standard output is open");
}

/// The command that repeats the run with the same seed.
fn repeat_command(run: &Run) -> String {
    let (fault, kind) = (run.fault.name(), run.kind.name());
    let durable = if run.durable { " --durable" } else { "" };
    let (seconds, seed) = (run.seconds, run.seed);
    format!(
        "tests/long/torture --fault {fault} --kind {kind} --seconds {seconds} --seed {seed}{durable}"
    )
}

/// Runs a cluster in its own namespaces. Returns its figures, or an error.
fn run_in_namespaces(run: &Run) -> Result<serde_json::Value, String> {
    clear(&run.folder);
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare", "--net", "--mount", "--pid", "--fork"]);
    command.args(["--kill-child", "--mount-proc", "--"]);
    command.arg(std::env::current_exe().expect("the program is running")).arg("inside");
    command.args(["--fault", run.fault.name(), "--kind", run.kind.name()]);
    command.args(["--seconds", &run.seconds.to_string(), "--seed", &run.seed.to_string()]);
    command.args(["--python", &run.python]).arg("--objects").arg(&run.objects);
    command.arg("--folder").arg(&run.folder);
    let sending = run.sending.to_possible_value().expect("each variant has a name");
    command.args(["--sending", sending.get_name()]);
    if run.durable {
        command.arg("--durable");
    }
    let said = run.folder.join("run.log");
    let log = std::fs::File::create(&said).expect("the folder exists");
    let keys = run.folder.join("keys");
    KeyStore::load_or_create(&keys).expect("the folder exists");
    command.env("RUST_BACKTRACE", "0").env(KEY_FILE_VARIABLE, keys);
    let command = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
    let mut child = command.spawn().expect("setpriv is installed (Debian: util-linux)");
    let limit = Duration::from_secs(run.seconds * 3 + 120);
    if !wait(&mut child, limit) {
        return Err(format!("the run did not end within {limit:?}"));
    }
    let mut figures = String::new();
    let mut output = child.stdout.take().expect("the stream is piped");
    output.read_to_string(&mut figures).expect("figures are text");
    serde_json::from_str(&figures).map_err(|_| std::fs::read_to_string(&said).unwrap_or_default())
}

/// Waits until the process ends. Kills it after the limit and returns false.
fn wait(child: &mut std::process::Child, limit: Duration) -> bool {
    let end = Instant::now() + limit;
    while child.try_wait().expect("the process is a child").is_none() {
        if Instant::now() > end {
            child.kill().expect("the process is a child");
            child.wait().expect("the process is a child");
            return false;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    true
}

fn red(text: &str) -> String {
    if stdout().is_terminal() { format!("\x1b[31m{text}\x1b[0m") } else { text.into() }
}

fn classes(folder: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests").join(folder)
}

/// The folder for the logs and histories of failed runs.
fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("torture")
}

/// The interpreter given on the command line, or that of the repository's virtual environment.
fn python(options: &Options) -> String {
    let repository = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.venv/bin/python");
    let python = options.python.clone().unwrap_or_else(|| repository.into());
    python.to_str().expect("Python's folder has a UTF-8 name").into()
}
