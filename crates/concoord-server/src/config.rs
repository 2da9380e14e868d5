//! The configuration that programs of release 2.0 pass to `concoord_server::run`.
//!
//! New programs use [`NodeConfig`](crate::NodeConfig), which also has the later options.

// Programs name all fields of these structs, so they can get no new ones. That is why they are
// separate from the structs in `node::config`.

use std::ffi::OsString;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

use concoord::Bootstrap;
use concoord_core::builtin;
use concoord_core::format::durable::Snapshot;
use concoord_protocol::address::Address;
use concoord_protocol::message::SnapshotMetadata;

use crate::node::config as current;
#[doc(inline)]
pub use crate::node::config::ConfigError;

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
    /// Domain names of members of the cluster to join. They are looked up while there is no leader.
    pub join_names: Option<Bootstrap>,
    /// The backup that a new cluster starts with.
    pub restore: Option<(SnapshotMetadata, Snapshot)>,
    /// The data folder of a durable replica; `None` to store the state in memory only.
    pub data_dir: Option<PathBuf>,
    /// The file with the keys of the cluster. It is created if it does not exist.
    pub key_file: PathBuf,
    /// The file of the audit log; `None` to write its records to the ordinary log.
    pub audit_log: Option<PathBuf>,
    /// A socket that serves metrics to other hosts. It must not block.
    pub metrics: Option<TcpListener>,
    /// The hosted objects.
    pub object: ObjectSpec,
    /// Silence after which a session expires.
    pub session_timeout: Duration,
    /// Silence after which a member is removed, if the others have a quorum.
    pub dead_timeout: Duration,
    /// Whether `dead_timeout` also applies to durable members.
    pub removes_durable: bool,
    /// Size of the log in bytes after which a durable replica writes a snapshot.
    pub snapshot_bytes: usize,
    /// Whether it remains a learner until an operator promotes it.
    pub learner: bool,
    /// Whether refused connections to a peer prove that the peer is dead. This is wrong if a
    /// firewall or proxy may refuse connections in its place.
    pub refused_is_dead: bool,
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

impl ReplicaConfig {
    /// Creates a configuration with default values for everything else.
    #[must_use]
    pub fn new(advertise: Address, object: ObjectSpec) -> Self {
        let defaults = current::ReplicaConfig::new(advertise, object.clone().into());
        Self {
            advertise: defaults.advertise,
            object,
            restore: None,
            metrics: None,
            bootstrap: defaults.bootstrap,
            founders: defaults.founders,
            join_names: defaults.join_names,
            data_dir: defaults.data_dir,
            key_file: defaults.key_file,
            audit_log: defaults.audit_log,
            session_timeout: defaults.session_timeout,
            dead_timeout: defaults.dead_timeout,
            removes_durable: defaults.removes_durable,
            snapshot_bytes: defaults.snapshot_bytes,
            learner: defaults.learner,
            refused_is_dead: defaults.refused_is_dead,
            hides_process: defaults.hides_process,
            #[cfg(feature = "dns")]
            dns: None,
            #[cfg(feature = "route53")]
            route53: None,
        }
    }

    /// Checks the configuration.
    ///
    /// # Errors
    /// If it is invalid. The message says what to change.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.without_services().check()
    }

    /// Converts all fields except `metrics`, `dns` and `route53`, which need not be `Clone`.
    fn without_services(&self) -> current::ReplicaConfig {
        let restore = self.restore.clone().map(|(metadata, snapshot)| current::Backup {
            metadata,
            snapshot,
            tables: None,
            fields: current::FieldMatching::ByName,
            classes_without_code: Vec::new(),
            replace: false,
        });
        current::ReplicaConfig {
            restore,
            bootstrap: self.bootstrap.clone(),
            founders: self.founders.clone(),
            join_names: self.join_names.clone(),
            data_dir: self.data_dir.clone(),
            key_file: self.key_file.clone(),
            audit_log: self.audit_log.clone(),
            session_timeout: self.session_timeout,
            dead_timeout: self.dead_timeout,
            removes_durable: self.removes_durable,
            snapshot_bytes: self.snapshot_bytes,
            learner: self.learner,
            refused_is_dead: self.refused_is_dead,
            hides_process: self.hides_process,
            ..current::ReplicaConfig::new(self.advertise.clone(), self.object.clone().into())
        }
    }
}

impl From<ReplicaConfig> for current::ReplicaConfig {
    fn from(config: ReplicaConfig) -> Self {
        let rest = config.without_services();
        Self {
            metrics: config.metrics,
            #[cfg(feature = "dns")]
            dns: config.dns,
            #[cfg(feature = "route53")]
            route53: config.route53,
            ..rest
        }
    }
}

/// The first object of a cluster, and the worker if there is one. Other objects of built-in classes
/// need not be configured.
#[derive(Clone, Debug)]
pub struct ObjectSpec {
    /// The class of the first object.
    pub class: String,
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
        Self { class, worker: worker(hosted), witness: false }
    }
}

impl From<ObjectSpec> for current::ObjectSpec {
    fn from(ObjectSpec { class, worker, witness }: ObjectSpec) -> Self {
        Self { class, classes: builtin::classes(), worker: worker.into(), witness }
    }
}

/// How to start the worker.
#[derive(Clone, Debug)]
pub struct WorkerSpec {
    /// The classes to load from the files of this host, each as `module.Class`. A replica of an
    /// existing cluster needs none: it runs the cluster's code.
    pub classes: Vec<String>,
    /// For each Python: the program and its arguments. Its standard input is a socket to the
    /// replica. The replica uses the first Python that has the versions which the code needs.
    pub commands: Vec<Vec<OsString>>,
    /// How long loading the classes or restoring a state may take.
    pub load_timeout: Duration,
    /// How long a call may take before the worker is killed.
    pub apply_timeout: Duration,
}

impl WorkerSpec {
    /// The worker for Python classes, with these interpreters.
    #[must_use]
    pub fn python(pythons: &[PathBuf], classes: Vec<String>) -> Self {
        let current::WorkerSpec { classes, commands, load_timeout, apply_timeout, .. } =
            current::WorkerSpec::python(pythons, classes);
        Self { classes, commands, load_timeout, apply_timeout }
    }
}

impl From<WorkerSpec> for current::WorkerSpec {
    fn from(WorkerSpec { classes, commands, load_timeout, apply_timeout }: WorkerSpec) -> Self {
        Self { commands, load_timeout, apply_timeout, ..Self::python(&[], classes) }
    }
}
