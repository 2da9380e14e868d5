//! `concoord dev`: three replicas, a gateway and the console, for trying things out.
//!
//! The replicas are child processes. Their key and their data are in a temporary folder. With
//! `--data-dir`, there is only one replica, so that a breakpoint stops only one worker.

mod dev_cluster;
mod instructions;
mod ports;
mod prints;
mod reload;
mod replica_process;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use concoord::Interface;
use concoord::tokio::status_of;
use concoord_auth::{ClusterNote, Credentials, HeldNote, Identity, KeyStore, Right, Rights, Token};
use concoord_core::builtin::counter;
use concoord_gateway::{AllowedOrigin, FaultInjection, GatewayConfig};
use concoord_protocol::builtin;
use concoord_protocol::classes::{Intent, Interfaces, READY_MADE};
use concoord_protocol::code::Code;
use concoord_server::node::config::WorkerSpec;
use concoord_server::storage::stored_class;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use self::dev_cluster::DevCluster;
use self::instructions::instructions;
use self::ports::Ports;
use self::replica_process::ReplicaProcess;
use crate::class_modules;
use crate::commands::gateway;
use crate::commands::replica;
use crate::commands::upgrade;
use crate::exit::{EXIT_CODES, Failure, unexpected_answer};
use crate::options::cluster::{BOOTSTRAP, with_key};
use crate::options::parse::port_or_any;
use crate::output::{note, say};
use crate::python;
use crate::runtime::runtime;

/// The timeout of calls through the gateway.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The same if a call may wait at a breakpoint.
const BREAKPOINT_TIMEOUT: Duration = Duration::from_hours(24);

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// Classes to host, such as shop.Account or Map, or modules; the cluster switches to each version
    /// that you save
    #[arg(default_value = counter::CLASS, value_name = "CLASS")]
    classes: Vec<String>,
    /// Keep the data in this folder. It gets one replica, in which `breakpoint()` works
    #[arg(long, value_name = "FOLDER")]
    data_dir: Option<PathBuf>,
    /// Loopback port of the gateway and the console [default: 8140 if it is free]
    #[arg(long, value_parser = port_or_any)]
    port: Option<u16>,
    /// Loopback port of the first replica; the others take the next free ones. With 0, all take any
    /// free ports [default: the first free one from 14000 on]
    #[arg(long, value_name = "PORT", value_parser = port_or_any)]
    replica_port: Option<u16>,
    /// Let the pages of this site use the gateway, such as `http://localhost:5173`; may be repeated
    #[arg(long, value_name = "ORIGIN")]
    allow_origin: Vec<AllowedOrigin>,
    /// Also serve etcd's API, to anybody on this host, from this port on [default: 2379]
    #[cfg(feature = "etcd")]
    #[arg(long, value_name = "PORT", num_args = 0..=1, require_equals = true, default_missing_value = "2379")]
    #[arg(value_parser = port_or_any)]
    etcd: Option<u16>,
    /// The Python in which the classes can be imported
    #[arg(long)]
    python: Option<PathBuf>,
}

pub(crate) fn run(
    options: &Options,
    program: Vec<OsString>,
    installed: Option<&Path>,
) -> Result<(), Failure> {
    let python = python::choose(options.python.as_deref(), installed);
    let no_cluster = Interfaces::default();
    let expanded = class_modules::expand(&options.classes, &no_cluster, &python)?;
    let modules =
        Vec::from_iter(options.classes.iter().filter(|it| !expanded.contains(it)).cloned());
    let named = full_names(&expanded)?;
    let replicas = if options.data_dir.is_some() { 1 } else { 3 };
    let interfaces = load_interfaces(&named, &python, options.data_dir.as_deref())?;
    // They need the Python package, which a build with cargo lacks.
    let ready_made = READY_MADE.into_iter().filter(|_| installed.is_some()).map(String::from);
    let mut classes = named.clone();
    classes.extend(ready_made.filter(|class| !named.contains(class)));
    gateway::raise_file_limit();
    runtime()?.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::failed)?;
        let mut terminate = signal(SignalKind::terminate()).map_err(Failure::failed)?;
        let mut hangup = signal(SignalKind::hangup()).map_err(Failure::failed)?;
        let listener = gateway::listen_on_loopback(options.port).await?;
        let ports = match options.replica_port {
            Some(port) => Ports::starting_at(port, replicas, "--replica-port")?,
            None => Ports::usual(replicas, "--replica-port")?,
        };
        #[cfg(feature = "etcd")]
        let etcd_ports =
            options.etcd.map(|it| Ports::starting_at(it, replicas, "--etcd")).transpose()?;
        #[cfg(not(feature = "etcd"))]
        let etcd_ports: Option<Ports> = None;
        let folder = tempfile::TempDir::with_prefix("concoord-dev-").map_err(Failure::failed)?;
        let cluster = Rc::new(DevCluster {
            program,
            first_classes: classes,
            modules,
            data_dir: options.data_dir.clone(),
            terminal: options.data_dir.as_ref().and_then(|_| terminal()),
            python,
            addresses: ports.addresses.clone(),
            etcd_addresses: etcd_ports.as_ref().map(|it| it.addresses.clone()).unwrap_or_default(),
            folder: folder.path().into(),
            prints: RefCell::default(),
        });
        if options.replica_port.is_none() && !cluster.has_default_address() {
            note(format!("{BOOTSTRAP} is in use. Name this cluster with -b in other commands."));
        }
        if let Some(terminal) = &cluster.terminal {
            std::fs::write(cluster.console_file(), terminal).map_err(Failure::failed)?;
        }
        let token = create_key_and_token(&cluster.key_file())?;
        let start = |address: &SocketAddr| ReplicaProcess::start(Rc::clone(&cluster), *address);
        let replicas: Rc<[ReplicaProcess]> = cluster.addresses.iter().map(start).collect();
        let result = tokio::select! {
            failure = serve(&cluster, &replicas, (listener, &options.allow_origin), token, &interfaces) => failure,
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
            _ = hangup.recv() => Ok(()),
        };
        // The folder is deleted after the replicas have ended, so that none writes to it again.
        for replica in &*replicas {
            replica.stop().await;
        }
        result
    })
}

/// Returns the path of the terminal that is standard input.
fn terminal() -> Option<String> {
    let output = Command::new("tty").stdin(Stdio::inherit()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the dotted name of each class, once.
fn full_names(names: &[String]) -> Result<Vec<String>, Failure> {
    let mut classes = Vec::new();
    for name in names {
        if name.parse::<u16>().is_ok() {
            return Err(Failure::usage(format!(
                "for a port, write --port {name} or --etcd={name}"
            )));
        }
        let class = Interfaces::default().resolve(name, Intent::Use)?.to_owned();
        replica::check_spelling(&class)?;
        if !classes.contains(&class) {
            classes.push(class);
        }
    }
    Ok(classes)
}

/// Loads the classes before the replicas do, so that a mistake in them is reported only once.
fn load_interfaces(
    classes: &[String],
    python: &Path,
    data_dir: Option<&Path>,
) -> Result<Vec<Interface>, Failure> {
    let mut hosted = classes.to_vec();
    hosted.retain(|class| builtin::interface(class).is_none());
    let code = if hosted.is_empty() {
        Code::default()
    } else {
        let mut spec = WorkerSpec::python(&[python.into()], hosted);
        if data_dir.and_then(stored_class).is_some() {
            // The first upgrade checks the files that have changed.
            spec.accept_stored_code();
        }
        // The check repeats the warnings.
        upgrade::new_code::local_code(&spec)?.0
    };
    let mut loaded = code.interfaces.iter();
    let interfaces =
        classes.iter().filter_map(|it| builtin::interface(it).or_else(|| loaded.next()));
    Ok(interfaces.cloned().collect())
}

/// Waits for the replicas, and then runs the gateway and the upgrades. Returns only after an error.
async fn serve(
    cluster: &DevCluster,
    replicas: &Rc<[ReplicaProcess]>,
    (listener, origins): (TcpListener, &[AllowedOrigin]),
    token: Token,
    interfaces: &[Interface],
) -> Result<(), Failure> {
    let files = reload::scan().await;
    // The replicas start meanwhile.
    let findings = cluster.findings(&cluster.first_classes).await;
    for replica in &**replicas {
        replica.wait_until_serving().await?;
    }
    if cluster.data_dir.is_some() {
        reload::install_first_classes(cluster).await?;
    }
    let _note = note_cluster(cluster).await?;
    let gateway = listener.local_addr().map_err(Failure::failed)?;
    say(instructions(cluster, interfaces, gateway, &token));
    findings.inspect(|text| note(text));
    let replicas = Rc::clone(replicas);
    let inject = Box::new(move |address: &_, fault| {
        replicas.iter().any(|replica| replica.inject(address, fault))
    });
    let config = GatewayConfig {
        bootstrap: cluster.bootstrap().parse()?,
        certificate: None,
        hosts: Vec::new(),
        origins: origins.into(),
        timeout: if cluster.terminal.is_some() { BREAKPOINT_TIMEOUT } else { CALL_TIMEOUT },
        idle_timeout: gateway::IDLE_TIMEOUT,
        faults: Some(FaultInjection { token, inject }),
    };
    match tokio::join!(
        concoord_gateway::serve(listener, config),
        reload::upgrade_on_change(cluster, files)
    )
    .0 {}
}

/// Notes the cluster beside the user's default key file, so that `concoord key client` finds the cluster
/// and its key. If the note can't be written, the command needs `--key`.
async fn note_cluster(cluster: &DevCluster) -> Result<Option<HeldNote>, Failure> {
    let bootstrap = with_key(&cluster.bootstrap(), &cluster.key_file());
    let status = status_of(bootstrap.parse()?, CALL_TIMEOUT).await?;
    let note = ClusterNote {
        cluster: status.view.ok_or_else(unexpected_answer)?.cluster.0,
        address: status.replica.address.to_string(),
        folder: None,
        signer: Some(cluster.key_file()),
        classes: BTreeSet::new(),
    };
    Ok(note.add_to(&Credentials::Default.path()).ok())
}

/// Creates a key for this cluster alone, so that the printed token is invalid in other clusters.
fn create_key_and_token(path: &Path) -> Result<Token, Failure> {
    let keys = KeyStore::load_or_create(path)?;
    let all = || "*".parse().expect("a valid pattern");
    let rights = Rights::default()
        .with(Right::Admin, all())
        .with(Right::Attributes, all())
        .with(Right::Edit, all());
    let identity =
        Identity::Client { name: "dev".into(), rights, cluster: None, issued: None, until: None };
    Token::sign(keys.ring().primary(), &identity).map_err(Failure::failed)
}
