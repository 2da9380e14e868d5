//! One run: starts a cluster and a load, causes a fault repeatedly, and checks the result.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use concoord_test::history::{Answer, Call, Operation};
use concoord_test::{Random, checker};

use crate::backup_load::Backups;
use crate::bank::Bank;
use crate::claims::Claims;
use crate::cluster::{Cluster, Setup};
use crate::etcd_load::EtcdLoad;
use crate::event_load::EventLoad;
use crate::families::Families;
use crate::faults::{Fault, between};
use crate::faulty_disk::Disk;
use crate::lists::Lists;
use crate::load::{Kind, Load};
use crate::lock_load::LockLoad;
use crate::network::run as run_tool;
use crate::transaction_load::{self, Sending, TransactionLoad, Workload};

/// Pauses between two faults, in milliseconds. Most are long enough for calls to succeed in
/// between.
const PAUSE_MS: (u64, u64) = (50, 800);

/// The arguments of a run in its own process and namespaces.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Run {
    /// Name of the fault
    #[arg(long, value_parser = fault)]
    pub(crate) fault: Fault,
    /// Name of the kind of object
    #[arg(long, value_parser = kind)]
    pub(crate) kind: Kind,
    /// Duration of the fault phase
    #[arg(long)]
    pub(crate) seconds: u64,
    /// Seed for the places and times of faults and for the calls
    #[arg(long)]
    pub(crate) seed: u64,
    /// Write to disk even if the fault does not require it
    #[arg(long)]
    pub(crate) durable: bool,
    /// Python interpreter for the objects
    #[arg(long)]
    pub(crate) python: String,
    /// Folder of the Python classes
    #[arg(long)]
    pub(crate) objects: PathBuf,
    /// How clients send transactions
    #[arg(long)]
    pub(crate) sending: Sending,
    /// Folder for logs and the history
    #[arg(long)]
    pub(crate) folder: PathBuf,
}

pub(crate) fn fault(name: &str) -> Result<Fault, String> {
    let found = Fault::ALL.into_iter().find(|fault| fault.name() == name);
    found.ok_or_else(|| "no such fault: --list shows them".into())
}

pub(crate) fn kind(name: &str) -> Result<Kind, String> {
    let found = Kind::ALL.into_iter().find(|kind| kind.name() == name);
    found.ok_or_else(|| "no such kind: --list shows them".into())
}

impl Run {
    /// Prints the figures of a successful run as one line of JSON. Panics otherwise.
    #[expect(clippy::print_stdout, reason = "the parent process reads it")]
    pub(crate) fn run(&self) -> ExitCode {
        // Replicas have their own mount namespaces. With shared propagation they see when a disk is
        // unmounted here.
        let folder = self.folder.to_str().expect("the folder has a UTF-8 name");
        run_tool("mount", &["--bind", folder, folder]);
        run_tool("mount", &["--make-rshared", folder]);
        run_tool("mount", &["-t", "tmpfs", "torture", "/run"]);

        // Makes runs with the same seed differ for each fault and kind.
        let name = format!("{} {}", self.fault.name(), self.kind.name());
        let of_name = name.bytes().fold(0, |sum: u64, byte| sum.wrapping_mul(31) + u64::from(byte));
        let mut random = Random::new(self.seed.wrapping_add(of_name));
        // A short run uses short session timeouts, so that it need not wait long for the sessions
        // of paused lock holders to expire.
        let is_short = self.kind == Kind::Holders && self.seconds < 5;
        let short_timeouts = random.below(2) == 0 || is_short;
        let mut cluster = Cluster::start(self.setup(short_timeouts));
        let figures = match self.kind {
            Kind::Holders => self.hold_locks(&mut cluster, &mut random),
            Kind::Bank => self.transact::<Bank>(&mut cluster, &mut random),
            Kind::Lists => self.transact::<Lists>(&mut cluster, &mut random),
            Kind::Claims => self.transact::<Claims>(&mut cluster, &mut random),
            Kind::Families => self.transact::<Families>(&mut cluster, &mut random),
            Kind::Etcd => self.use_etcd(&mut cluster, &mut random),
            Kind::Events => self.read_events(&mut cluster, &mut random),
            _ => self.call(&mut cluster, &mut random),
        };
        println!("{figures}");
        ExitCode::SUCCESS
    }

    fn call(&self, cluster: &mut Cluster, random: &mut Random) -> serde_json::Value {
        let (file, may_fail) = (self.history_file(), self.may_fail());
        let load = Load::start(self.kind, cluster.bootstrap(), self.seed, file, may_fail);
        load.wait_for_progress();
        let faults = self.inject(cluster, random, &|| load.check());
        load.wait_for_progress();
        let history = load.stop();
        cluster.check_agreement();
        count(self.kind, &history);
        if let Err(violation) = checker::check(&history) {
            panic!("{violation}");
        }
        figures(&history, faults)
    }

    fn hold_locks(&self, cluster: &mut Cluster, random: &mut Random) -> serde_json::Value {
        let mut holders = LockLoad::start(cluster.bootstrap(), self.seed, self.history_file());
        holders.wait_for_progress();
        let faults = self.inject(cluster, random, &|| holders.check());
        holders.wait_for_progress();
        holders.stop();
        cluster.check_agreement();
        holders.finish(faults, self.may_fail())
    }

    fn transact<W: Workload>(
        &self,
        cluster: &mut Cluster,
        random: &mut Random,
    ) -> serde_json::Value {
        let load = TransactionLoad::<W>::start(transaction_load::Setup {
            bootstrap: cluster.bootstrap(),
            seed: self.seed,
            file: self.history_file(),
            may_fail: self.may_fail(),
            sending: self.sending,
        });
        load.wait_for_progress();
        let faults = self.inject(cluster, random, &|| load.check());
        load.wait_for_progress();
        let figures = load.finish(faults);
        cluster.check_agreement();
        figures
    }

    fn use_etcd(&self, cluster: &mut Cluster, random: &mut Random) -> serde_json::Value {
        let load =
            EtcdLoad::start(cluster.etcd_urls(), self.seed, self.history_file(), self.may_fail());
        load.wait_for_progress();
        let faults = self.inject(cluster, random, &|| load.check());
        load.wait_for_progress();
        let figures = load.finish(faults);
        cluster.check_agreement();
        figures
    }

    fn read_events(&self, cluster: &mut Cluster, random: &mut Random) -> serde_json::Value {
        let load =
            EventLoad::start(cluster.bootstrap(), self.seed, self.history_file(), self.may_fail());
        load.wait_for_progress();
        let faults = self.inject(cluster, random, &|| load.check());
        load.wait_for_progress();
        let figures = load.finish(faults);
        cluster.check_agreement();
        figures
    }

    fn history_file(&self) -> PathBuf {
        self.folder.join("history")
    }

    fn may_fail(&self) -> bool {
        self.fault != Fault::RotateKey
    }

    /// Causes the fault repeatedly until the time is over. Returns how often.
    fn inject(&self, cluster: &mut Cluster, random: &mut Random, check: &dyn Fn()) -> u64 {
        // Their checkpoints also let the workers evict the objects that transactions have changed.
        let takes_backups = cluster.setup.disk != Disk::None || self.kind.has_transactions();
        let backups = takes_backups.then(|| Backups::start(cluster.bootstrap()));
        let length = Duration::from_secs(self.seconds);
        let end = Instant::now() + length;
        let mut faults = 0;
        while Instant::now() < end {
            self.fault.inject(cluster, random, length);
            faults += 1;
            check();
            sleep(between(random, PAUSE_MS));
        }
        if let Some(backups) = backups {
            backups.stop();
            // A backup reads all records, so it finds the damage that is left in a store.
            cluster.check_stores();
        }
        faults
    }

    fn setup(&self, short_timeouts: bool) -> Setup {
        Setup {
            kind: self.kind,
            python: self.python.clone(),
            objects: self.objects.clone(),
            folder: self.folder.clone(),
            replicas: self.fault.replicas(),
            witness: (self.fault == Fault::Witness).then(|| self.fault.replicas()),
            short_timeouts,
            shared_pids: self.fault == Fault::KillBeside,
            disk: self.fault.disk(self.durable),
            clock: self.fault == Fault::Clock,
            has_hanging_calls: self.fault == Fault::Hang,
        }
    }
}

/// Checks that each acknowledged increment was applied once, and each other one at most once. Does
/// not need the checker.
fn count(kind: Kind, history: &[Operation]) {
    if kind != Kind::Counter {
        return;
    }
    let increments = history.iter().filter(|operation| operation.call == Call::Increment);
    let most = increments.clone().count();
    let least = increments.filter(|operation| operation.end.is_some()).count();
    let last = history.last().and_then(|read| read.end).map(|(_, answer)| answer);
    let last = match last {
        Some(Answer::Number(number)) => usize::try_from(number).ok(),
        other => panic!("the last call reads the counter, but returned {other:?}"),
    };
    let within = last.is_some_and(|number| (least..=most).contains(&number));
    assert!(within, "{least} to {most} increments took effect, and the counter is {last:?}");
}

fn figures(history: &[Operation], faults: u64) -> serde_json::Value {
    let mut ends: Vec<u64> = history.iter().filter_map(|call| call.end).map(|end| end.0).collect();
    ends.sort_unstable();
    let gap = ends.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
    serde_json::json!({
        "faults": faults,
        "ok": ends.len(),
        "unknown": history.len() - ends.len(),
        "gap_ms": gap / 1_000_000,
        "verdict": "linearizable",
    })
}

/// Creates an empty folder.
pub(crate) fn clear(folder: &std::path::Path) {
    if folder.exists() {
        fs::remove_dir_all(folder).expect("the folder can be removed");
    }
    fs::create_dir_all(folder).expect("the target folder exists");
}
