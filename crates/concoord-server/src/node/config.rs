//! The configuration of a replica.

use std::ffi::OsString;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

use concoord::Bootstrap;
use concoord::transport::MemoryListener;
use concoord_archive::Location;
use concoord_auth::Credentials;
use concoord_core::builtin;
use concoord_core::classes::Classes;
use concoord_core::format::durable::Snapshot;
use concoord_protocol::address::Address;
use concoord_protocol::limits;
use concoord_protocol::message::CacheLimit;
use concoord_protocol::message::SnapshotMetadata;
use concoord_protocol::package_rule::PackageRule;
use concoord_protocol::quota::ChosenQuotas;
use tokio::sync::watch;

pub use crate::node::fence_command::FenceSpec;
use crate::node::local_replica::FrontEndLink;
use crate::storage::BackupTables;

/// Interval between two ticks, by which the replica measures time.
pub(crate) const TICK: Duration = Duration::from_millis(20);

/// Interval of the heartbeats that a leader sends to its followers.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);

/// Silence of the leader after which an election may start: more than the loss of two heartbeats. A
/// broken connection starts one at once, so this may be long enough for a busy machine.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_millis(1000);

/// How long a disk operation may take before a leader transfers the leadership to a replica with a
/// faster disk.
pub(crate) const DISK_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a replica waits before it starts a new cluster. Members that have joined its former
/// cluster in its absence may know its address, and connect to it in this time.
pub(crate) const GREETING: Duration = Duration::from_millis(300);

/// Longer than anybody stays at a breakpoint, and short enough to add to a time.
const BREAKPOINT_MAX: Duration = Duration::from_hours(24 * 365);

/// The configuration of a replica.
pub struct ReplicaConfig {
    /// The address at which clients and peers reach this replica. It differs from that of the
    /// listener if the listener has a wildcard address or is behind an address translation.
    pub advertise: Address,
    /// Members of the cluster to join. If this is empty and there are no `join_names` or
    /// `founders`, the replica starts a new cluster alone.
    pub bootstrap: Vec<Address>,
    /// The sorted addresses of the replicas that found a cluster together, including this one.
    pub founders: Vec<Address>,
    /// Whether the replica notes its members in a file, and asks them before it creates another cluster.
    /// A program that starts all replicas itself, and knows which ones run, needs no such file.
    pub notes_members: bool,
    /// Domain names of members of the cluster to join. They are looked up while there is no leader.
    pub join_names: Option<Bootstrap>,
    /// The backup that a new cluster starts with.
    pub restore: Option<Backup>,
    /// The data folder of a durable replica; `None` to store the state in memory only.
    pub data_dir: Option<PathBuf>,
    /// Whether `data_dir` is a default folder.
    pub has_default_folder: bool,
    /// The built-in classes of `-o`. A later start finds the data folder by them, and by the classes of
    /// the cluster.
    pub given_built_in: Vec<String>,
    /// Whether it refuses all objects but counters, since nobody has asked it to do without `data_dir`.
    pub takes_only_counters: bool,
    /// The file with the keys of the cluster. It is created if it does not exist.
    pub key_file: PathBuf,
    /// The file of the audit log; `None` to write its records to the ordinary log.
    pub audit_log: Option<PathBuf>,
    /// A socket that serves metrics to other hosts. It must not block.
    pub metrics: Option<TcpListener>,
    /// Accepts the clients of this process.
    pub local_clients: MemoryListener,
    /// Answers a front end in this process, if there is one.
    pub front_end: Option<FrontEndLink>,
    /// The hosted objects.
    pub object: ObjectSpec,
    /// Silence after which a session expires.
    pub session_timeout: Duration,
    /// Silence after which a member is removed, if the others have a quorum.
    pub dead_timeout: Duration,
    /// How often the followers compare their hosted objects with the leader's, while those change.
    pub compare_interval: Duration,
    /// Whether `dead_timeout` also applies to durable members.
    pub removes_durable: bool,
    /// Size of the log in bytes after which a durable replica writes a snapshot.
    pub snapshot_bytes: usize,
    /// The limit of the history in bytes. 0 turns it off. The default depends on `data_dir`.
    pub history_bytes: Option<u64>,
    /// The age at which records of the history are deleted.
    pub history_keep: Option<Duration>,
    /// The archive that this replica writes while it leads.
    pub archive: Option<ArchiveSpec>,
    /// Until this becomes true, the replica accepts only the clients of this process.
    pub is_public: Option<watch::Receiver<bool>>,
    /// The space on the disk that new data may not take. The default depends on its size.
    pub disk_margin: Option<u64>,
    /// The log that may wait for a slow method or save. Little free space lowers this limit.
    pub backlog_limit: Option<u64>,
    /// The quotas for a cluster that has none. The others follow from this host.
    pub quotas: ChosenQuotas,
    /// Whether it serves a folder of `concoord.open`. It then refuses a data folder whose cluster has other
    /// members, makes a checkpoint soon after each write, keeps its log small, and sleeps while it is idle.
    pub stays_alone: bool,
    /// What a replica that stays alone may do if the stored code of its folder no longer runs.
    pub conversions: ConversionOptions,
    /// Whether it stays a member, and runs no methods, if its Python or its packages don't fit the
    /// cluster's code. Otherwise it refuses to start.
    pub awaits_upgrade: bool,
    /// Whether it remains a learner until an operator promotes it.
    pub learner: bool,
    /// Whether refused connections to a peer prove that the peer is dead. This is wrong if a
    /// firewall or proxy may refuse connections in its place.
    pub refused_is_dead: bool,
    /// How to end the other one of two voters if it is silent.
    pub fence: Option<FenceSpec>,
    /// Whether to hide the identity of this process from peers. Then they can't watch its end, as
    /// if it ran on another host.
    pub hides_process: bool,
    /// The name server of this replica, if it has one.
    #[cfg(feature = "dns")]
    pub dns: Option<concoord_dns::DnsSpec>,
    /// The records in Amazon Route 53 that this replica updates, if any.
    #[cfg(feature = "route53")]
    pub route53: Option<concoord_route53::Route53Spec>,
}

/// How a folder may be converted if its stored code no longer runs. By default, only a folder at rest is
/// converted, and only to its stored source files with the present Python and packages.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConversionOptions {
    /// Whether the files of this host may take the place of the stored ones, if those fail.
    pub may_use_files: bool,
    /// Whether the calls after the last checkpoint may be repeated with the converted code.
    pub repeats_calls: bool,
}

/// The first object of a cluster, and the worker if there is one. Other objects of built-in classes
/// need not be configured.
#[derive(Clone, Debug)]
pub struct ObjectSpec {
    /// The default class of a new cluster. A backup, a data folder or a cluster has its own.
    pub class: String,
    /// The classes whose objects live in this process.
    pub classes: Classes,
    /// The worker, which hosts the classes that are not built-in. It runs only if there are any.
    pub worker: WorkerSpec,
    /// Whether the replica is a witness, which has no objects.
    pub witness: bool,
}

impl ObjectSpec {
    /// Creates the specification for these classes. The first object of the cluster has the first
    /// one. `worker` specifies the worker for the classes that are not built-in.
    ///
    /// # Panics
    /// If `classes` is empty.
    #[must_use]
    pub fn of(classes: &[String], worker: impl FnOnce(Vec<String>) -> WorkerSpec) -> Self {
        let class = classes.first().expect("a cluster needs a first object").clone();
        let hosted: Vec<String> =
            classes.iter().filter(|class| builtin::built_in(class).is_none()).cloned().collect();
        Self { class, classes: builtin::classes(), worker: worker(hosted), witness: false }
    }
}

/// Where and how often to archive.
#[derive(Clone, Debug)]
pub struct ArchiveSpec {
    /// The folder or the bucket.
    pub location: Location,
    /// The time between two points.
    pub interval: Duration,
    /// How long each point is kept.
    pub keep: Duration,
    /// Whether this replica was empty at its start, and the archive was not. As a founder, it only joins.
    pub has_cluster: bool,
}

/// A backup that a new cluster starts with.
#[derive(Debug)]
pub struct Backup {
    /// What the file says about the snapshot.
    pub metadata: SnapshotMetadata,
    /// The state.
    pub snapshot: Snapshot,
    /// The tables, which `snapshot` lacks.
    pub tables: Option<BackupTables>,
    /// How a migration to other code reads the state.
    pub fields: FieldMatching,
    /// See [`BackupFile::classes_without_code`](crate::storage::BackupFile::classes_without_code).
    pub classes_without_code: Vec<String>,
    /// Whether the content of the data folder is set aside, once the local classes have loaded.
    pub replace: bool,
}

/// How new code finds the values of the fields of its data classes in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldMatching {
    /// By their names. The backup's own code must run, since only that knows them.
    ByName,
    /// By their position, which is wrong for a class whose fields have changed.
    ByPosition,
}

/// How to start the worker.
#[derive(Clone, Debug)]
pub struct WorkerSpec {
    /// The classes to load from the files of this host, each as `module.Class`. A replica of an
    /// existing cluster needs none: it runs the cluster's code.
    pub classes: Vec<String>,
    /// The rule for the packages of those classes, if the operator has named one. Otherwise it is
    /// that of the backup, or the exact one.
    pub packages: Option<PackageRule>,
    /// For each Python: the program and its arguments. Its standard input is a socket to the
    /// replica. The replica uses the first Python that has the versions which the code needs.
    pub commands: Vec<Vec<OsString>>,
    /// How long loading the classes or restoring a state may take.
    pub load_timeout: Duration,
    /// How long a call may take before the worker is killed.
    pub apply_timeout: Duration,
    /// The log names each call, timer or hook that takes longer.
    pub slow_call: Duration,
    /// How much memory the objects may take that the store has as well.
    pub cache: CacheLimit,
    /// Whether to replace the process now and then, so that tests find state outside of the objects.
    pub is_forgetful: bool,
    /// Where it may keep large records for a moment, in files without names.
    pub spool_folder: Option<PathBuf>,
    /// A file that the worker locks while it waits at a breakpoint. That time counts towards no limit.
    pub breakpoint_lock: Option<PathBuf>,
}

impl WorkerSpec {
    /// The environment variable that tells the process its [`WorkerSpec::spool_folder`].
    pub const SPOOL_VARIABLE: &str = concoord_protocol::worker::SPOOL_VARIABLE;

    /// How long it may take until a unit at which workers hang is skipped, with a margin.
    pub(crate) fn diagnosis_timeout(&self) -> Duration {
        if self.breakpoint_lock.is_some() { BREAKPOINT_MAX } else { 4 * self.apply_timeout }
    }

    /// Returns the specification of a worker that takes part in a conversion. Such a worker reports fresh
    /// outlines of its code, exports objects by any old outlines that it was given, and runs no hooks for
    /// migrations.
    pub(crate) fn for_conversion(&self) -> Self {
        let mut spec = self.clone();
        for command in &mut spec.commands {
            command.push("--converting".into());
        }
        spec
    }

    /// Returns the specification of a worker that migrates single objects of a backup to a cluster's code.
    pub(crate) fn for_restored_objects(&self) -> Self {
        let mut spec = self.clone();
        for command in &mut spec.commands {
            command.push("--restoring".into());
        }
        spec
    }

    /// Tells the worker that the code is already stored, in a data folder or a backup. It then refuses no
    /// file of this host for a finding of `concoord check`, because stored data must always open. A worker
    /// that can [compare](crate::hosting::next_code) the files with that code still refuses changed ones.
    pub fn accept_stored_code(&mut self) {
        for command in &mut self.commands {
            command.push("--stored".into());
        }
    }

    /// The worker for Python classes, with these interpreters.
    #[must_use]
    pub fn python(pythons: &[PathBuf], classes: Vec<String>) -> Self {
        let arguments = crate::hosting::python_process::arguments("concoord._host.worker");
        let commands = pythons.iter().map(|python| [&[python.into()], &arguments[..]].concat());
        Self {
            classes,
            packages: None,
            commands: commands.collect(),
            load_timeout: Duration::from_secs(60),
            apply_timeout: Duration::from_secs(30),
            slow_call: Duration::from_secs(1),
            cache: CacheLimit::for_memory(concoord_os::memory_limit()),
            is_forgetful: false,
            spool_folder: None,
            breakpoint_lock: None,
        }
    }
}

/// Why a configuration is invalid, and what to change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

fn refuse(reason: impl Into<String>) -> Result<(), ConfigError> {
    Err(ConfigError(reason.into()))
}

impl ReplicaConfig {
    /// Creates a configuration with default values for everything else.
    #[must_use]
    pub fn new(advertise: Address, object: ObjectSpec) -> Self {
        Self {
            advertise,
            bootstrap: Vec::new(),
            founders: Vec::new(),
            notes_members: true,
            join_names: None,
            restore: None,
            data_dir: None,
            has_default_folder: false,
            given_built_in: Vec::new(),
            takes_only_counters: false,
            key_file: Credentials::find(None).path(),
            audit_log: None,
            metrics: None,
            local_clients: MemoryListener::default(),
            front_end: None,
            object,
            session_timeout: limits::SESSION_TIMEOUT,
            dead_timeout: limits::DEAD_TIMEOUT,
            compare_interval: limits::COMPARE_INTERVAL,
            removes_durable: false,
            snapshot_bytes: limits::SNAPSHOT_LOG_BYTES,
            history_bytes: None,
            history_keep: None,
            archive: None,
            is_public: None,
            disk_margin: None,
            backlog_limit: None,
            quotas: ChosenQuotas::default(),
            stays_alone: false,
            awaits_upgrade: false,
            conversions: ConversionOptions::default(),
            learner: false,
            refused_is_dead: false,
            fence: None,
            hides_process: false,
            #[cfg(feature = "dns")]
            dns: None,
            #[cfg(feature = "route53")]
            route53: None,
        }
    }

    /// Names the replicas to join, or to found a cluster with. Set `learner` before.
    pub fn join(&mut self, replicas: Bootstrap) {
        let mut entries = replicas.entries();
        if entries.len() == 1 || !entries.contains(&self.advertise) {
            // The list names only other replicas: join their cluster.
            self.bootstrap = replicas.addresses().into_iter().map(Address::Ip).collect();
            self.join_names = replicas.has_names().then_some(replicas);
        } else if self.learner || self.object.witness {
            // A learner or a witness can't found a cluster, so it joins through the others.
            entries.retain(|other| *other != self.advertise);
            self.bootstrap = entries;
        } else {
            // The list contains this replica, which makes it a founder.
            self.founders = entries;
        }
    }

    /// Checks the configuration.
    ///
    /// # Errors
    /// If it is invalid. The message says what to change.
    pub fn check(&self) -> Result<(), ConfigError> {
        let advertise = &self.advertise;
        let joins =
            !self.bootstrap.is_empty() || self.join_names.is_some() || !self.founders.is_empty();
        if advertise.as_ip().is_some_and(|address| address.ip().is_unspecified())
            || advertise.port() == 0
        {
            return refuse(format!(
                "other hosts can't reach {advertise}: name the address that clients use"
            ));
        }
        if self.bootstrap.contains(advertise) {
            return refuse(format!(
                "{advertise} is the address of this replica: name another one to join, or none to \
                 start a cluster"
            ));
        }
        if self.restore.is_some() && joins {
            return refuse("a backup can only start a new cluster: name no replica to join");
        }
        if self.object.witness && !joins {
            return refuse("a witness can't start a cluster: name a replica to join");
        }
        if [self.quotas.stored, self.quotas.memory].contains(&Some(0)) {
            return refuse("a quota must be above 0");
        }
        at_least("session_timeout", self.session_timeout, 2 * TICK)?;
        at_least("dead_timeout", self.dead_timeout, 2 * ELECTION_TIMEOUT)?;
        let worker = &self.object.worker;
        if worker.commands.is_empty() || worker.commands.iter().any(Vec::is_empty) {
            return refuse("the command of the worker is empty: name the program to run");
        }
        at_least("apply_timeout", worker.apply_timeout, Duration::from_millis(1))?;
        at_least("load_timeout", worker.load_timeout, Duration::from_millis(1))
    }
}

fn at_least(name: &str, given: Duration, min: Duration) -> Result<(), ConfigError> {
    if given < min {
        return refuse(format!("{name} is {given:?}, but must be at least {min:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> ReplicaConfig {
        let object = ObjectSpec::of(&["counter.Counter".into()], |classes| {
            WorkerSpec::python(&["python3".into()], classes)
        });
        ReplicaConfig::new(([127, 0, 0, 1], 14000).into(), object)
    }

    fn refusal(config: &ReplicaConfig) -> String {
        config.check().unwrap_err().to_string()
    }

    #[test]
    fn defaults_are_valid() {
        assert_eq!(config().check(), Ok(()));
    }

    #[test]
    fn unspecified_address_is_refused() {
        let mut config = config();
        config.advertise = ([0, 0, 0, 0], 14000).into();
        assert!(refusal(&config).contains("other hosts can't reach"));
    }

    #[test]
    fn replica_can_not_join_itself() {
        let mut config = config();
        config.bootstrap = vec![config.advertise.clone()];
        assert!(refusal(&config).contains("is the address of this replica"));
    }

    #[test]
    fn witness_needs_a_replica_to_join() {
        let mut config = config();
        config.object.witness = true;
        assert!(refusal(&config).contains("a witness can't start a cluster"));
        config.bootstrap = vec![([127, 0, 0, 1], 14001).into()];
        assert_eq!(config.check(), Ok(()));
    }

    #[test]
    fn election_timeout_is_at_least_three_heartbeats() {
        assert!(ELECTION_TIMEOUT >= 3 * HEARTBEAT, "two lost heartbeats must start no election");
    }
}
