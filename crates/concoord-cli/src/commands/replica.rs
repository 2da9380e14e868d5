//! `concoord replica`: runs a replica until it is stopped.

mod class_options;
mod class_spelling;
mod folder_choice;
mod heap_trimming;
mod known_folders;
mod ready_notice;
mod running_cluster;
mod stop_signals;
mod waiting;

use std::cell::Cell;
use std::ffi::OsString;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use concoord::Bootstrap;
use concoord_auth::{Credentials, KeyStore};
use concoord_core::builtin;
use concoord_protocol::address::Address;
use concoord_protocol::message::CacheLimit;
use concoord_protocol::package_rule::PackageRule;
use concoord_protocol::quota::ChosenQuotas;
use concoord_server::RunError;
use concoord_server::net::own_address::names_only_this_host;
use concoord_server::node::config::{Backup, FenceSpec, ObjectSpec, ReplicaConfig, WorkerSpec};
use concoord_server::observe::logging;
use concoord_server::storage::{folder_watch, stored_class};
use rustix::process::{Pid, Signal, getppid};
use serde_json::json;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_blocking, spawn_local};

use self::class_options::classes_to_load;
pub(crate) use self::class_spelling::check_spelling;
use self::folder_choice::{DataPlace, Start, refuse_format1};
use self::heap_trimming::trim_regularly;
use self::ready_notice::report_serving;
use self::running_cluster::RunningCluster;
use self::stop_signals::{StopSignals, exit_at_next_signal};
use self::waiting::{ClusterToJoin, report_waiting};
use crate::commands::logger;
use crate::commands::quota::warn_of_tiny_quotas;
use crate::commands::snapshot::restore_options::{LastStep, RestoreOptions};
use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::options::address::{AddressOptions, Endpoint};
use crate::options::archive::{ArchiveOptions, refuse_empty_cluster};
use crate::options::cluster::{KeyOption, with_key};
#[cfg(feature = "dns")]
use crate::options::dns::DnsOptions;
#[cfg(feature = "etcd")]
use crate::options::etcd::EtcdOptions;
use crate::options::listen_address::host_and_port;
use crate::options::parse::{cache_limit, history_limit, package_rule, quota, seconds, size};
use crate::options::units::{retention, warn_if_tiny};
use crate::output::{note, say};
use crate::python;
use crate::runtime::runtime;

/// Names the file in which the worker of a replica with `--alone` finds the terminal for breakpoints.
/// See `concoord/_host/runtime/breakpoints.py`.
pub(crate) const CONSOLE_VARIABLE: &str = "CONCOORD_CONSOLE";

/// How long a fence command may take: enough to switch a host off.
const FENCE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Without -b, it starts a new cluster. With -b, it joins an existing one. Replicas \
                  that are all listed in the same -b found a cluster together, once all of them run.\n\n\
                  A replica keeps its data on disk. Without -w, --data-dir or --in-memory, a replica \
                  that joins does as its cluster does. A new cluster whose only class is the built-in \
                  Counter then stays in memory, and takes nothing but counters.",
    after_long_help = EXIT_CODES
)]
pub(crate) struct Options {
    #[command(flatten)]
    address: AddressOptions,
    /// address:port of a replica to join, or several separated by commas, or their domain name
    #[arg(short, long, value_name = "BOOTSTRAP")]
    boot: Option<String>,
    /// Class of the first object, such as booking.Booking, or a module; repeat the option to host other
    /// classes [default: the classes of the data folder, the backup, or the cluster of -b]
    #[arg(short, long, value_name = "OBJECTNAME")]
    objectname: Vec<String>,
    /// address:port of a logger to which log records are sent
    #[arg(short, long)]
    logger: Option<String>,
    /// Log debug records
    #[arg(short, long)]
    debug: bool,
    /// Write all changes to the disk, also in a cluster of counters or one that is in memory
    #[arg(short, long)]
    writetodisk: bool,
    /// Data folder; implies -w [default: ~/.local/state/concoord/PORT]
    ///
    /// Without this option or --in-memory, the replica looks among the default folders of its port:
    /// PORT, PORT-2, PORT-3 and so on. It continues with the folder of the cluster at -b, or else with
    /// the folder whose cluster has a class of -o. If several folders fit, the replica refuses to
    /// start. If no folder fits, it takes a new one. Its first log lines say where its data is.
    ///
    /// Under sudo, the default folders are in root's home folder. A replica refuses to start empty if
    /// the same port and classes have had another folder, as after a start with --data-dir or with
    /// sudo. To start afresh with the same classes, stop all replicas and delete their folders.
    ///
    /// Without -w, two kinds of replicas take no new folder, and stay in memory: a replica that joins
    /// a cluster in memory, and the replica of a new cluster whose only class is the built-in Counter,
    /// unless it has --etcd. Such a cluster of counters refuses all other objects, and all upgrades.
    #[arg(long, value_name = "FOLDER")]
    data_dir: Option<PathBuf>,
    /// Keep the data only in memory, so that it is lost when all replicas stop
    #[arg(long, conflicts_with_all = ["writetodisk", "data_dir"])]
    in_memory: bool,
    #[command(flatten)]
    pub(crate) key: KeyOption,
    /// Append the audit log to this file, as JSON lines [default: the ordinary log]
    ///
    /// You can rotate the file at any time. The field `event` of a line is `connection_refused`,
    /// `request_refused`, `connection_closed` (a token has become invalid), or `refusals_omitted` (a
    /// count of refusals that were not logged). For a request, it is `admin`, `quota`, `revoke`,
    /// `key_change`, `backup` (also an export or an SQL query), `code` (a download or an upgrade),
    /// `reset` (also a removal or an erasure), `restore`, or `edit` (only a connection's first edit).
    /// The events `members` and `keys` list the members, or the ids of the keys, after a change.
    #[arg(long, value_name = "FILE")]
    audit_log: Option<PathBuf>,
    /// Serve metrics to other hosts at this address, without authentication
    #[arg(long, value_parser = host_and_port, value_name = "ADDRESS:PORT")]
    metrics: Option<SocketAddr>,
    /// The Python that hosts the classes; repeat the option before an upgrade to another Python
    ///
    /// The default is the Python into which ConCoord was installed, then the Python of VIRTUAL_ENV,
    /// then python3.
    #[arg(long)]
    python: Vec<PathBuf>,
    /// Stay a voter if this host has another Python or other packages than the cluster
    ///
    /// The replica then stores the log and votes, but runs no methods until `concoord upgrade` switches
    /// the cluster to its Python and packages. It is ready only while two other voters run methods.
    /// Without this option, such a replica refuses to start.
    #[arg(long, conflicts_with = "alone")]
    await_upgrade: bool,
    /// Which releases of its Python packages a new cluster accepts [default: exact, or the rule of
    /// the backup]
    #[arg(long, value_parser = package_rule(), value_name = "RULE")]
    packages: Option<PackageRule>,
    /// How long a call of a Python object may take [default: 30s]
    ///
    /// Loading objects may take four times as long, up to 1m, but never less than this time. Saving an
    /// object may take 1m.
    #[arg(long, value_parser = seconds, value_name = "DURATION")]
    apply_timeout: Option<Duration>,
    /// Log each call of a Python object that takes longer [default: 1s]
    #[arg(long, value_parser = seconds, value_name = "DURATION")]
    slow_call: Option<Duration>,
    /// The memory for Python objects that are not in use [default: an eighth of the memory, at most 1GiB]
    ///
    /// This estimate leaves out objects above 1 MiB, and objects changed since the last checkpoint.
    /// For tests, `'10 objects'` sets a number.
    #[arg(long, value_parser = cache_limit, value_name = "SIZE")]
    cache: Option<CacheLimit>,
    /// The space for the history of calls; 0 turns it off [default: 256MiB; in memory, 16MiB]
    ///
    /// The minimum is 256KiB. Turning the history off deletes it. A short call takes about 100 bytes.
    /// The history also needs memory: a few percent of its size, and up to 96 MiB for records that wait
    /// for the disk or for a slow method.
    #[arg(long, value_parser = history_limit, value_name = "SIZE")]
    history: Option<u64>,
    /// Delete records of the history at this age [default: only for space]
    #[arg(long, value_parser = retention, value_name = "DURATION")]
    history_keep: Option<Duration>,
    #[command(flatten)]
    archive: ArchiveOptions,
    /// The space on the disk that new data may not take [default: 256MiB, or less on a small disk]
    ///
    /// If no majority of the running replicas has this much free space, the cluster refuses new data.
    /// Below two thirds of the margin, it also refuses all writes to Python objects. With 0, this disk
    /// never makes the cluster refuse data.
    #[arg(long, value_parser = size, value_name = "SIZE")]
    disk_margin: Option<u64>,
    /// How much log may wait for a slow method or save before all writes wait [default: on disk,
    /// a third of the free disk, which is also the maximum]
    ///
    /// When the waiting writes finally run, their changes need disk space as well. On a small disk,
    /// choose a tenth of the free space, and less if your calls store many small items.
    #[arg(long, value_parser = quota, value_name = "SIZE")]
    backlog_limit: Option<u64>,
    /// How much a new cluster may store [default: half of the free disk, or of the memory without a data folder]
    #[arg(long, value_parser = quota, value_name = "SIZE")]
    quota: Option<u64>,
    /// How much memory the data of a new cluster may take on each replica [default: a third of the
    /// memory]
    #[arg(long, value_parser = quota, value_name = "SIZE")]
    memory_quota: Option<u64>,
    /// How long a client may be silent before its session expires [default: 10s]
    #[arg(long, value_parser = seconds, value_name = "DURATION")]
    session_timeout: Option<Duration>,
    /// How long a replica may be silent before it is removed [default: never; in memory, 10s]
    ///
    /// An explicit value also applies to replicas with a data folder, even after a normal stop.
    #[arg(long, value_parser = seconds, value_name = "DURATION")]
    dead_timeout: Option<Duration>,
    /// How often the followers compare their Python objects with this replica's, if it leads [default: 50s]
    #[arg(long, value_parser = seconds, value_name = "DURATION")]
    compare_every: Option<Duration>,
    /// Cache no objects, and replace the worker now and then; for `concoord dev` and tests
    #[arg(long, hide = true)]
    forgetful: bool,
    /// End when this parent process does; for `concoord dev` and test clusters
    #[arg(long, hide = true)]
    parent: Option<i32>,
    /// Refuse the folder of a cluster with other members, and use -o only for a new folder; for
    /// `concoord dev` and `concoord.open`
    #[arg(long, hide = true, requires = "data_dir", conflicts_with = "boot")]
    alone: bool,
    /// Let a conversion of the folder use the local files, if the stored ones fail; for `concoord.open`
    #[arg(long, hide = true, requires = "alone")]
    convert_to_files: bool,
    /// Let a conversion repeat the calls after the last checkpoint, and end then; for `concoord upgrade`
    #[arg(long, hide = true, requires = "alone")]
    repeat_calls: bool,
    /// Print the reason for a failure as JSON on standard output; for `concoord.open`
    #[arg(long, hide = true, requires = "alone")]
    json_failure: bool,
    /// Log only warnings; for commands that run the replica of a folder
    #[arg(long, hide = true, requires = "alone")]
    quiet: bool,
    /// Remain a learner, which has no vote, until `concoord members promote`
    #[arg(long, requires = "boot")]
    learner: bool,
    /// Be a witness, which votes and stores the log, but has no object and serves no calls
    #[arg(
        long,
        requires = "boot",
        conflicts_with_all = [
            "learner", "python", "packages", "apply_timeout", "slow_call", "cache", "session_timeout", "dead_timeout",
            "compare_every", "backlog_limit",
            "peer_death", "fence_cmd", "quota", "memory_quota", "history",
            "history_keep"
        ]
    )]
    witness: bool,
    /// What proves, in a cluster of two replicas, that the other one is dead [default: process]
    ///
    /// With a false proof, both replicas can take writes, and the writes of one replica are lost
    /// later. Three replicas, or two and a witness, need no proof.
    #[arg(long, value_enum, value_name = "PROOF")]
    peer_death: Option<PeerDeath>,
    /// Shell command that ends the other one of two replicas for certain, once it is silent
    ///
    /// After exit code 0, this replica continues alone. The command finds its target in
    /// CONCOORD_PEER_ADDRESS, CONCOORD_PEER_IP, CONCOORD_PEER_PORT and CONCOORD_PEER_ID. If the command
    /// exits with 0 while the other replica still runs, writes can be lost. Cutting the network of
    /// that replica is not enough.
    #[arg(long, value_name = "COMMAND", value_parser = fence_command)]
    fence_cmd: Option<OsString>,
    /// How long that command may take [default: 30s]
    #[arg(long, value_parser = seconds, value_name = "DURATION", requires = "fence_cmd")]
    fence_timeout: Option<Duration>,
    #[cfg(feature = "dns")]
    #[command(flatten)]
    dns: DnsOptions,
    #[cfg(feature = "etcd")]
    #[command(flatten)]
    etcd: EtcdOptions,
}

/// An empty command, as from a variable that is not set, would succeed and end nothing.
fn fence_command(text: &str) -> Result<OsString, &'static str> {
    if text.trim().is_empty() { Err("the command is empty") } else { Ok(text.into()) }
}

/// What proves that a peer is dead.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum PeerDeath {
    /// The end of its process, which the kernel reports on the same host
    Process,
    /// Also connections that its host refuses; use this only without a firewall or proxy in between
    Refused,
    /// Nothing: replicas on one host behave as if they had different hosts, for tests
    None,
}

/// Runs a replica. With a backup, it starts a new cluster from there.
pub(crate) fn run(
    options: &Options,
    installed: Option<PathBuf>,
    restore: Option<(Backup, RestoreOptions)>,
) -> Result<(), Failure> {
    let ends_after_restore = restore.as_ref().is_some_and(|(_, restoring)| restoring.no_serve);
    let ended = configure_and_serve(options, installed, restore);
    match &ended {
        Err(failure) if options.json_failure => {
            say(json!({"error": failure.message}).to_string());
        }
        Ok(()) if ends_after_restore => {
            say("The backup is restored. Start `concoord replica` with this data folder.");
        }
        Ok(()) | Err(_) => {}
    }
    ended
}

/// What a command lets the replica of a closed folder do.
pub(crate) enum FolderTask {
    /// `rule` is the rule for packages that the code gets.
    Restore {
        backup: Box<Backup>,
        options: RestoreOptions,
        rule: PackageRule,
    },
    RepeatCalls,
}

/// Runs the replica of a closed folder, until it has done the task.
pub(crate) fn run_for_folder(
    folder: &Path,
    key: &KeyOption,
    installed: Option<PathBuf>,
    task: FolderTask,
) -> Result<(), Failure> {
    #[derive(clap::Parser)]
    struct Arguments {
        #[command(flatten)]
        options: Options,
    }

    // No program connects to this replica, so any address of a folder will do that is not in use.
    let random = RandomState::new().hash_one(folder);
    let address = SocketAddr::from((Ipv6Addr::from(0x100 << 112 | u128::from(random)), 1));
    let mut words = Vec::from(["replica", "--alone", "--quiet"].map(OsString::from));
    words.extend(["--advertise".into(), address.to_string().into()]);
    words.extend(["--data-dir".into(), folder.into()]);
    let mut options = <Arguments as clap::Parser>::parse_from(words).options;
    options.key = key.clone();
    let restore = match task {
        FolderTask::Restore { backup, options: restoring, rule } => {
            options.packages = Some(rule);
            Some((*backup, restoring))
        }
        FolderTask::RepeatCalls => {
            options.convert_to_files = true;
            options.repeat_calls = true;
            None
        }
    };
    let served = configure_and_serve(&options, installed, restore);
    // The command continues, and may delete the folder.
    folder_watch::stop();
    served?;
    exit_at_next_signal().map_err(Failure::failed)
}

fn configure_and_serve(
    options: &Options,
    installed: Option<PathBuf>,
    restore: Option<(Backup, RestoreOptions)>,
) -> Result<(), Failure> {
    prepare_process(options)?;
    let (backup, restoring) = restore.unzip();
    let restoring = restoring.unwrap_or_default();
    options.objectname.iter().try_for_each(|class| check_spelling(class))?;
    let boot_text = options.boot.clone();
    #[cfg(feature = "dns")]
    let boot_text = boot_text
        .or_else(|| options.dns.running_cluster(&options.key).filter(|_| backup.is_none()));
    let boot = boot_text.as_deref().map(str::parse::<Bootstrap>).transpose()?;
    let key_file = key_file(options, boot.as_ref())?;
    let boot_text = boot_text.map(|boot| with_key(&boot, &key_file));
    let python = python::choose(options.python.first().map(PathBuf::as_path), installed.as_deref());
    let named = named_classes(options);
    let classes = class_options::expand(named, &python);
    let given = classes.as_deref().unwrap_or(named).to_vec();
    let to_join = boot.as_ref().zip(boot_text.as_deref()).map(|(replicas, boot)| ClusterToJoin {
        replicas,
        boot,
        key_file: &key_file,
        has_class: !given.is_empty(),
        may_create: may_create(options, None),
    });
    let (endpoint, place) =
        open_place(options, &key_file, to_join.as_ref(), &given, backup.as_ref())?;
    if backup.is_none() {
        refuse_format1(&place, &endpoint.address)?;
    }

    let _logging = start_logging(options, &endpoint.address).map_err(Failure::usage)?;
    let stored = place.folder().and_then(stored_class);
    let has_code = backup.is_none() && (stored.is_some() || to_join.is_some());
    let classes = classes_to_load(classes, has_code)?;
    let class = default_class(&classes, backup.as_ref(), stored, to_join.as_ref(), &endpoint)?;
    let Endpoint { listener, address, listening } = endpoint;
    let mut config = configure(options, address, boot, object(options, class, &classes, python));
    config.archive = options.archive.check(place.folder())?;
    place.configure(&mut config, given);
    config.restore = backup;
    refuse_empty_cluster(&config)?;
    config.metrics = options.metrics.map(listen_for_metrics).transpose()?;
    config.key_file = key_file;
    #[cfg(feature = "dns")]
    options.dns.configure(&mut config, listening)?;
    restoring.check(&config)?;
    let mut last_step = restoring.last_step(&mut config, listening);
    if options.repeat_calls {
        // The replica serves once it has repeated its log, so nothing is left to do then.
        last_step = Some(Box::new(|| Ok(())));
    }
    let no_serve = restoring.no_serve || options.repeat_calls;
    #[cfg(feature = "etcd")]
    let front_end = options.etcd.start(&mut config, listening)?;
    let drain = async {
        folder_watch::end_if_gone();
        #[cfg(feature = "etcd")]
        if let Some(front_end) = front_end {
            front_end.drain().await;
        }
    };
    let may_create = may_create(options, config.data_dir.as_deref());
    // A founder needs no reminders from `report_waiting`: the core logs what it waits for.
    let boot = boot_text.filter(|_| config.founders.is_empty());
    runtime()?.block_on(async {
        let listener = listener.map(tokio::net::TcpListener::from_std).transpose();
        let listener = listener.map_err(Failure::failed)?;
        spawn_local(trim_regularly());
        // Run this as a task of its own. Each wake-up of the future in `block_on` costs a system
        // call.
        let serving = serve(listener, config, boot, may_create, no_serve, last_step, drain);
        let served = spawn_local(serving).await;
        served.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    })
}

fn prepare_process(options: &Options) -> Result<(), Failure> {
    concoord_os::limit_free_memory();
    options.parent.map(end_with_parent).transpose()?;
    // A command that only runs the replica for a moment must still get Ctrl-C.
    if options.alone && !options.quiet {
        // The terminal would stop a worker of its own session that reads from it. This fails if the
        // process leads a group, as it does if it has left the session already.
        rustix::process::setsid().ok();
    }
    Ok(())
}

/// Returns the words of `-o`, unless they are only for a new folder, and the folder is used.
fn named_classes(options: &Options) -> &[String] {
    let is_ignored = options.alone && options.data_dir.as_deref().and_then(stored_class).is_some();
    if is_ignored { &[] } else { &options.objectname }
}

fn raise_file_limit() {
    if let Err(error) = concoord_os::raise_file_limit() {
        tracing::debug!("the limit on open files can't be raised: {error}");
    }
}

/// Returns whether the replica with that data folder would create a cluster without `-b`. One with a used
/// folder may be a member.
fn may_create(options: &Options, folder: Option<&Path>) -> bool {
    if options.alone {
        return folder.and_then(stored_class).is_none();
    }
    let has_files = |folder: &Path| folder.read_dir().is_ok_and(|mut files| files.next().is_some());
    !folder.is_some_and(has_files) && !options.learner && !options.witness
}

fn start_logging(options: &Options, address: &Address) -> io::Result<Option<logging::Guard>> {
    if options.quiet {
        return logging::start_for_warnings().map(|()| None);
    }
    logging::start(options.debug, logger_address(options).as_deref(), &address.to_string())
}

/// Returns the address of `-l`. A replica serves without its logger, so an invalid one is no error.
fn logger_address(options: &Options) -> Option<String> {
    let address = logger::address(options.logger.as_deref()?);
    let address = address.inspect_err(|advice| note(format!("Warning: -l is ignored: {advice}")));
    address.ok().map(|address| address.to_string())
}

fn end_with_parent(parent: i32) -> Result<(), Failure> {
    concoord_os::signal_on_parent_death(Signal::KILL).map_err(Failure::failed)?;
    // The parent may have died before the request above.
    if getppid() != Pid::from_raw(parent) {
        return Err(Failure::failed("the parent process has ended"));
    }
    Ok(())
}

/// Opens the port, and chooses where the data is. `given` are the classes of `-o`.
fn open_place(
    options: &Options,
    key_file: &Path,
    to_join: Option<&ClusterToJoin<'_>>,
    given: &[String],
    backup: Option<&Backup>,
) -> Result<(Endpoint, DataPlace), Failure> {
    let boot = to_join.map(|it| it.replicas);
    if options.in_memory || options.data_dir.is_some() {
        let place = options.data_dir.clone().map_or(DataPlace::Memory, DataPlace::NamedFolder);
        return Ok((options.address.open(boot)?, place));
    }
    // Ask before the port is open. Replicas that start together would wait for each other's answer.
    let cluster = to_join.and_then(|it| RunningCluster::ask(it.boot).ok());
    let mut endpoint = options.address.open(boot)?;
    let mut classes = given.to_vec();
    if let Some(backup) = backup {
        classes.push(backup.metadata.class.clone());
        classes.extend(backup.snapshot.summary().iter().flat_map(|saved| saved.code.classes()));
    }
    // The founders in `-b` need the answers of all listed replicas, so those must not wait for them.
    let is_listed = endpoint.is_in(boot);
    let start = Start {
        classes: &classes,
        key_file,
        needs_disk: options.writetodisk || backup.is_some(),
        restores: backup.is_some(),
        #[cfg(feature = "etcd")]
        serves_etcd: options.etcd.is_served(),
        #[cfg(not(feature = "etcd"))]
        serves_etcd: false,
        may_take_any_port: !options.address.names_port() && !is_listed,
        awaited: to_join.filter(|_| backup.is_none() && (!is_listed || classes.is_empty())),
    };
    let place = start.choose(cluster, &mut endpoint)?;
    Ok((endpoint, place))
}

/// Returns the class of the default object. `stored` is the class in the data folder. If only the
/// cluster knows the class, this waits until a member answers.
fn default_class(
    classes: &[String],
    backup: Option<&Backup>,
    stored: Option<String>,
    to_join: Option<&ClusterToJoin<'_>>,
    endpoint: &Endpoint,
) -> Result<String, Failure> {
    let named = classes.first().or_else(|| backup.map(|it| &it.metadata.class));
    if let Some(class) = named.cloned().or(stored) {
        return Ok(class);
    }
    let to_join = to_join.ok_or_else(|| {
        Failure::usage("name a class with -o to start a cluster, or a replica with -b to join one")
    })?;
    Ok(to_join.wait(endpoint)?.class)
}

/// Returns the path of the key file, and creates the file if necessary. It must exist before
/// clients can connect.
fn key_file(options: &Options, boot: Option<&Bootstrap>) -> Result<PathBuf, Failure> {
    let credentials = match boot {
        Some(boot) if !options.key.is_given() => boot.credentials().clone(),
        _ => options.key.credentials(),
    };
    let path = credentials.path();
    // A new key would not match the key of another host. So create the default file only if `-b`
    // names no other host: the first replica may be about to start here, with the same file.
    match (credentials, boot) {
        (Credentials::Named(_), Some(_)) => KeyStore::load(&path),
        (_, Some(boot)) if !path.exists() && !names_only_this_host(boot) => {
            return Err(Failure::failed(format!(
                "{} does not exist, and all replicas need the same key. Run this on a host that has \
                 the key, or on any host if the cluster is new: `concoord key show | ssh HOST \
                 concoord key add`",
                path.display()
            )));
        }
        _ => KeyStore::load_or_create(&path),
    }?;
    Ok(path)
}

fn listen_for_metrics(address: SocketAddr) -> Result<TcpListener, Failure> {
    let listener = TcpListener::bind(address).map_err(|error| {
        Failure::new(Exit::Bind, format!("Cannot bind to {address}: {error}. Change --metrics"))
    })?;
    listener.set_nonblocking(true).map_err(Failure::failed)?;
    Ok(listener)
}

/// Runs the replica until a signal. `may_create`: without
/// `-b`, this replica would create a cluster. `no_serve`: it ends instead of serving.
/// `drain` runs between the signal and the stop.
async fn serve(
    listener: Option<tokio::net::TcpListener>,
    config: ReplicaConfig,
    boot: Option<String>,
    may_create: bool,
    no_serve: bool,
    last_step: Option<LastStep>,
    drain: impl Future<Output = ()>,
) -> Result<(), Failure> {
    raise_file_limit();
    let (address, is_restoring) = (config.advertise.clone(), last_step.is_some());
    let advice_if_interrupted = advice_if_interrupted(&config);
    let mut signals = StopSignals::listen(config.stays_alone).map_err(Failure::failed)?;
    let (started, is_witness, outcome) = (Notify::new(), config.object.witness, Cell::new(None));
    let finishing = async {
        started.notified().await;
        let step = last_step.expect("only a restore gets here");
        let result = spawn_blocking(step).await.expect("the step does not panic");
        let serves = result.is_ok() && !no_serve;
        outcome.set(Some(result));
        if serves {
            report_serving(&address, is_witness);
            std::future::pending::<()>().await;
        }
    };
    let is_stopping = Rc::new(Cell::new(false));
    let lone_folder = if config.stays_alone { config.data_dir.clone() } else { None };
    let stop = async {
        tokio::select! {
            () = signals.first() => {}
            () = finishing => return,
        }
        is_stopping.set(true);
        spawn_local(signals.exit_at_next());
        drain.await;
    };
    let is_serving = Cell::new(false);
    let is_first_start = may_create && boot.is_none() && config.restore.is_none();
    let worker = is_first_start.then(|| config.object.worker.clone());
    let check = Cell::new(worker.map(|worker| spawn_local(log_findings(worker))));
    let on_serving = || {
        is_serving.set(true);
        lone_folder.inspect(|folder| folder_watch::start(folder, end_without_folder));
        if is_restoring {
            started.notify_one();
        } else if let Some(check) = check.take() {
            spawn_local(report_after_check(check, address.clone(), Rc::clone(&is_stopping)));
        } else {
            report_serving(&address, is_witness);
        }
    };
    let may_await_upgrade = config.awaits_upgrade;
    let running = concoord_server::run(listener, config, on_serving, stop);
    // The address in `-b` may be wrong, so print regularly why the replica still waits.
    let joining =
        report_waiting(boot.as_deref(), &address, may_create, may_await_upgrade, &is_serving);
    let ended = tokio::select! {
        ended = running => ended,
        () = joining => unreachable!("it never returns"),
    };
    let reason = ended.map_err(|error| failure(&error))?;
    tracing::info!("{reason}");
    let is_restored = outcome.take().transpose()?.is_some();
    if is_restoring && !is_restored {
        return Err(Failure::failed(advice_if_interrupted));
    }
    Ok(())
}

fn advice_if_interrupted(config: &ReplicaConfig) -> &'static str {
    if config.conversions.repeats_calls {
        "the command was interrupted: run it again"
    } else {
        "the restore was interrupted: repeat it with --replace"
    }
}

fn end_without_folder(reason: &str) -> ! {
    note(format!("concoord: {reason}"));
    std::process::exit(Exit::Storage as i32)
}

/// Reports that a new cluster serves, after the check has logged its warnings.
async fn report_after_check(check: JoinHandle<()>, address: Address, is_stopping: Rc<Cell<bool>>) {
    drop(check.await);
    if !is_stopping.get() {
        // No witness creates a cluster.
        report_serving(&address, false);
    }
}

/// Logs what `concoord check` finds in the classes of a new cluster.
async fn log_findings(worker: WorkerSpec) {
    let Some(python) = worker.commands.first().and_then(|command| command.first()) else { return };
    for warning in super::check::warnings(python.as_ref(), &worker.classes).await {
        tracing::warn!("{warning}");
    }
}

fn failure(error: &RunError) -> Failure {
    let exit = match error {
        RunError::Config(_) => Exit::Usage,
        RunError::Object(_) => Exit::Object,
        RunError::Storage(_) => Exit::Storage,
        RunError::Keys(_) | RunError::System(_) | RunError::Stopped(_) => Exit::Failed,
    };
    Failure::new(exit, name_options(error.to_string()))
}

/// Replaces the names of configuration fields in an error message by the names of the command-line
/// options, such as `apply_timeout` by `--apply-timeout`.
fn name_options(message: String) -> String {
    ["apply", "session", "dead"].into_iter().fold(message, |message, which| {
        message.replace(&format!("{which}_timeout"), &format!("--{which}-timeout"))
    })
}

fn configure(
    options: &Options,
    address: Address,
    boot: Option<Bootstrap>,
    object: ObjectSpec,
) -> ReplicaConfig {
    let mut config = ReplicaConfig::new(address, object);
    config.removes_durable = options.dead_timeout.is_some();
    config.session_timeout = options.session_timeout.unwrap_or(config.session_timeout);
    config.dead_timeout = options.dead_timeout.unwrap_or(config.dead_timeout);
    config.compare_interval = options.compare_every.unwrap_or(config.compare_interval);
    config.audit_log.clone_from(&options.audit_log);
    config.history_bytes = options.history;
    config.history_keep = options.history_keep;
    config.disk_margin = options.disk_margin;
    warn_if_tiny("--disk-margin", options.disk_margin, "the disk can fill up");
    config.backlog_limit = options.backlog_limit;
    warn_if_tiny("--backlog-limit", options.backlog_limit, "writes wait during each save");
    config.quotas = ChosenQuotas { stored: options.quota, memory: options.memory_quota };
    warn_of_tiny_quotas(config.quotas);
    config.learner = options.learner;
    config.stays_alone = options.alone;
    config.notes_members = !options.alone && options.parent.is_none();
    config.awaits_upgrade = options.await_upgrade;
    config.conversions.may_use_files = options.convert_to_files;
    config.conversions.repeats_calls = options.repeat_calls;
    if let Some(boot) = boot {
        config.join(boot);
    }
    config.refused_is_dead = matches!(options.peer_death, Some(PeerDeath::Refused));
    let timeout = options.fence_timeout.unwrap_or(FENCE_TIMEOUT);
    config.fence = options.fence_cmd.clone().map(|command| FenceSpec { command, timeout });
    config.hides_process = matches!(options.peer_death, Some(PeerDeath::None));
    config
}

fn object(options: &Options, class: String, classes: &[String], python: PathBuf) -> ObjectSpec {
    let default = [python];
    let pythons = if options.python.is_empty() { &default[..] } else { &options.python };
    let hosted = classes.iter().filter(|class| builtin::built_in(class).is_none());
    let mut worker = WorkerSpec::python(pythons, hosted.cloned().collect());
    worker.packages = options.packages;
    worker.slow_call = options.slow_call.unwrap_or(worker.slow_call);
    worker.apply_timeout = options.apply_timeout.unwrap_or(worker.apply_timeout);
    worker.is_forgetful = options.forgetful;
    if options.alone
        && let Some(console) = std::env::var_os(CONSOLE_VARIABLE)
    {
        worker.breakpoint_lock = Some(PathBuf::from(console).with_file_name("breakpoint"));
    }
    let usual_cache = if options.forgetful { CacheLimit::Bytes(0) } else { worker.cache };
    worker.cache = options.cache.unwrap_or(usual_cache);
    if let Some(CacheLimit::Bytes(bytes)) = options.cache {
        warn_if_tiny("--cache", Some(bytes), "each call loads its object");
    }
    ObjectSpec { class, classes: builtin::classes(), worker, witness: options.witness }
}
