//! The settings of a node.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use concoord::Bootstrap;
use concoord_auth::{Credentials, KeyStore};
use concoord_core::builtin;
use concoord_core::classes::Classes;
use concoord_core::object::Object;
use concoord_protocol::address::Address;
use concoord_protocol::limits::SESSION_TIMEOUT;
use concoord_protocol::quota::ChosenQuotas;

use crate::net::own_address::names_only_this_host;
use crate::node::config::{Backup, FieldMatching, ObjectSpec, ReplicaConfig, WorkerSpec};
use crate::node::node_error::NodeError;
use crate::storage::{BackupFile, BackupFileError};

/// The settings of a [`Node`](crate::Node). By default, it starts a new cluster. It needs either
/// [`data_dir`](Self::data_dir) or [`in_memory`](Self::in_memory).
#[derive(Clone, Debug)]
#[must_use]
pub struct NodeConfig {
    listen: String,
    advertise: Option<String>,
    join: Option<String>,
    data_dir: Option<PathBuf>,
    may_lose_data: bool,
    key_file: Option<PathBuf>,
    backup: Option<PathBuf>,
    classes: Classes,
    default_class: Option<String>,
    session_timeout: Duration,
    quotas: ChosenQuotas,
    history_bytes: Option<u64>,
    disk_margin: Option<u64>,
    python: PathBuf,
}

impl NodeConfig {
    /// Creates the settings of a node that listens at `"host:port"`. Port 0 selects a free port.
    pub fn new(listen: impl Into<String>) -> Self {
        Self {
            listen: listen.into(),
            advertise: None,
            join: None,
            data_dir: None,
            may_lose_data: false,
            key_file: None,
            backup: None,
            classes: builtin::classes(),
            default_class: None,
            session_timeout: SESSION_TIMEOUT,
            quotas: ChosenQuotas::default(),
            history_bytes: None,
            disk_margin: None,
            python: "python3".into(),
        }
    }

    /// Registers a class. `constructor` creates an object in its initial state, and must return the
    /// same on all replicas. Calls that name no class go to the first registered class.
    ///
    /// # Panics
    /// If a class of that name is registered already.
    pub fn class<T: Object + 'static>(
        mut self,
        constructor: impl Fn() -> T + Send + Sync + 'static,
    ) -> Self {
        self.default_class.get_or_insert_with(|| constructor().interface().class.clone());
        self.classes = self.classes.with(constructor);
        self
    }

    /// Joins the cluster of these replicas: addresses or domain names, separated by commas. Nodes
    /// that all find their own address in the same list found a cluster together if there is none.
    pub fn join(mut self, replicas: impl Into<String>) -> Self {
        self.join = Some(replicas.into());
        self
    }

    /// Writes all changes to this folder, so that acknowledged calls survive any crash.
    pub fn data_dir(mut self, folder: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(folder.into());
        self
    }

    /// Lets the node start without a data folder. The data is then lost when all nodes stop.
    pub const fn in_memory(mut self) -> Self {
        self.may_lose_data = true;
        self
    }

    /// Reads the keys of the cluster from this file. The default is that of the command `concoord`:
    /// `CONCOORD_KEY_FILE`, or `~/.config/concoord/keys`. The node creates a missing file, unless it
    /// joins replicas of other hosts.
    pub fn key_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.key_file = Some(path.into());
        self
    }

    /// Starts a new cluster from a file of `concoord snapshot save`. A key of the key file must have
    /// signed it. The node must join no other, and its data folder must be empty. If the backup has
    /// unfinished jobs, the node pauses all queues, and logs their names.
    pub fn restore(mut self, backup: impl Into<PathBuf>) -> Self {
        self.backup = Some(backup.into());
        self
    }

    /// Sets the `"host:port"` at which others reach the node. It is required if the node listens on
    /// all addresses of its host, or is behind an address translation.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.advertise = Some(address.into());
        self
    }

    /// Sets how long a client may be silent before its session expires. The default is 10 seconds.
    pub const fn session_timeout(mut self, timeout: Duration) -> Self {
        self.session_timeout = timeout;
        self
    }

    /// Sets how many bytes a new cluster may store. The default is half of the free disk, or half of
    /// the memory without a data folder. `concoord quota` changes it for an existing cluster.
    pub const fn quota(mut self, bytes: u64) -> Self {
        self.quotas.stored = Some(bytes);
        self
    }

    /// Sets how many bytes of memory the data of a new cluster may take on each replica. The default
    /// is a third of the memory of the host or the container.
    pub const fn memory_quota(mut self, bytes: u64) -> Self {
        self.quotas.memory = Some(bytes);
        self
    }

    /// Sets how many bytes the [history](concoord::history) of this node may take, at least 256 KiB.
    /// 0 turns it off. The default is 256 MiB in a data folder, and otherwise 16 MiB of memory.
    pub const fn history(mut self, bytes: u64) -> Self {
        self.history_bytes = Some(bytes);
        self
    }

    /// Sets the space on the disk that new data may not take. The default is 256 MiB, or less on a small disk.
    pub const fn disk_margin(mut self, bytes: u64) -> Self {
        self.disk_margin = Some(bytes);
        self
    }

    /// Sets the interpreter that runs the Python classes of the cluster, if it has any. The default
    /// is `python3`.
    pub fn python(mut self, program: impl Into<PathBuf>) -> Self {
        self.python = program.into();
        self
    }

    /// Opens the socket and the key file, and returns the configuration of the replica.
    pub(super) fn open(self) -> Result<(TcpListener, ReplicaConfig), NodeError> {
        if self.data_dir.is_none() && !self.may_lose_data {
            return Err(invalid(
                "the node has no data folder: name one with `data_dir`, or call `in_memory` if the \
                 data may be lost",
            ));
        }
        let join =
            self.join.as_deref().map(str::parse::<Bootstrap>).transpose().map_err(invalid)?;
        let listen = |address| {
            let listener = TcpListener::bind(address)?;
            listener.set_nonblocking(true)?;
            Ok((listener.local_addr()?, listener))
        };
        let (listening, listener) = listen(&self.listen).map_err(|error: std::io::Error| {
            NodeError::Listen(format!("the node can't listen at {}: {error}", self.listen))
        })?;
        let advertise = match &self.advertise {
            Some(text) => text.parse().map_err(invalid)?,
            None => Address::Ip(listening),
        };
        let object = ObjectSpec {
            class: self.default_class.unwrap_or_else(|| builtin::counter::CLASS.into()),
            classes: self.classes,
            worker: WorkerSpec::python(&[self.python], Vec::new()),
            witness: false,
        };
        let mut config = ReplicaConfig::new(advertise, object);
        config.data_dir = self.data_dir;
        config.session_timeout = self.session_timeout;
        config.quotas = self.quotas;
        config.history_bytes = self.history_bytes;
        config.disk_margin = self.disk_margin;
        config.key_file = match (&self.key_file, &join) {
            (None, Some(join)) => join.credentials().path(),
            (given, _) => Credentials::find(given.as_deref()).path(),
        };
        // A new key would not match that of another host.
        let may_create_key =
            config.key_file.exists() || join.as_ref().is_none_or(names_only_this_host);
        if let Some(join) = join {
            config.join(join);
        }
        config.restore =
            self.backup.map(|file| read_backup(&file, &config.key_file)).transpose()?;
        config.check().map_err(invalid)?;
        if !may_create_key {
            return Err(NodeError::Keys(format!(
                "{} does not exist, and all replicas need the same key: copy it with `concoord key \
                 show | ssh HOST concoord key add`",
                config.key_file.display()
            )));
        }
        KeyStore::load_or_create(&config.key_file)
            .map_err(|error| NodeError::Keys(error.to_string()))?;
        Ok((listener, config))
    }
}

fn read_backup(file: &Path, key_file: &Path) -> Result<Backup, NodeError> {
    let opened = File::open(file).map_err(BackupFileError::Unreadable);
    let BackupFile { metadata, snapshot, tables, signer, classes_without_code, .. } = opened
        .and_then(|opened| BackupFile::read(opened, key_file))
        .map_err(|error| NodeError::Backup(format!("{} {error}", file.display())))?;
    if signer.is_none() {
        return Err(NodeError::Backup(format!(
            "no key in {} has signed {}: name the key file of its cluster",
            key_file.display(),
            file.display()
        )));
    }
    let fields = FieldMatching::ByName;
    Ok(Backup { metadata, snapshot, tables, fields, classes_without_code, replace: false })
}

fn invalid(error: impl ToString) -> NodeError {
    NodeError::Config(error.to_string())
}
