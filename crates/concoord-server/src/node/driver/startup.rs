//! Creates one incarnation of the replica, and the components around it.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use concoord_core::format::durable::Recovered;
use concoord_core::replica::{Config, Event, Hosting, QuotaConfig, Rejoin, Replica};
use concoord_protocol::address::Address;
use concoord_protocol::code::Code;
use concoord_protocol::quota::PerQuota;
use concoord_protocol::view::Member;
use concoord_protocol::worker::Salt;

use super::Driver;
use super::durability::{Disk, random};
use super::folder_notes::FolderNotes;
use super::members_file::MembersFile;
use super::name_lookup::look_up;
use super::restoring::{HAS_OTHER_MEMBERS, Restored, Restoring};
use super::stored_code::OpenedFolder;
use super::worker_batch::WorkerBatch;
use crate::archiver::Archiver;
use crate::fail_point::maybe_abort;
use crate::history::{History, HistoryReaders};
use crate::hosting::local_code;
use crate::hosting::monitor::Monitor;
use crate::hosting::worker::Worker;
use crate::hosting::worker_switch::WorkerSwitch;
use crate::net::endpoint::Endpoint;
use crate::node::config::{
    Backup, DISK_TIMEOUT, ELECTION_TIMEOUT, GREETING, HEARTBEAT, ReplicaConfig, TICK,
};
use crate::node::default_quotas::default_quotas;
use crate::node::fence_command::fence_when_needed;
use crate::node::inbox::Inbox;
use crate::node::process_watch::{ProcessWatch, own_process};
use crate::node::replica_handle::ReplicaHandle;
use crate::node::run_error::RunError;
use crate::node::test_clock::TestClock;
use crate::observe::metrics::Metrics;
use crate::storage::{
    BackupEraser, Storage, StoreThread, shell_word, stored_class, was_rebuilt, was_replaced,
};
use crate::task::Task;

impl Driver {
    pub(super) async fn start(
        endpoint: &Endpoint,
        config: &ReplicaConfig,
        disk: &mut Disk,
        members_file: &MembersFile,
        rejoin: Rejoin,
        backup: Option<Backup>,
    ) -> Result<Self, RunError> {
        let process = own_process().filter(|_| !config.hides_process);
        // The tasks that start here post events, which the first turn handles.
        let inbox = Inbox::default();
        let has_cluster = backup.is_none() && knows_cluster(config, &rejoin.addresses);
        let is_first = disk.storage.is_none();
        let loaded = Loaded::open(config, disk, backup, has_cluster, &inbox).await?;
        let member = Member { process: process.clone(), ..own_member(endpoint, config, disk)? };
        let core = loaded.core_config(config, member, (disk, members_file), rejoin)?;
        let Loaded { hosting, worker, local_code, recovered, restored, history, backups, store } =
            loaded;
        let replica = match restored {
            Some(restored) => restored_replica(core, hosting, restored),
            None => create_replica(core, hosting, recovered, config.join_names.is_some())?,
        };
        let replica =
            if config.takes_only_counters { replica.with_only_counters() } else { replica };
        // This comes before the first tick, at which it might continue without the others.
        check_stays_alone(config, disk, &replica)?;
        if is_first {
            disk.describe(&replica, config);
        }

        let monitor = open_monitor(disk, &inbox)?;
        let replica = Rc::new(RefCell::new(replica));
        let handle = ReplicaHandle::new(Rc::clone(&replica), inbox.clone(), backups.clone());
        let archiver = start_archiver(config, endpoint, &store)?;
        let metrics =
            Metrics::new(handle.clone(), history.clone(), archiver.as_ref(), monitor.clone())
                .into();
        let readers =
            HistoryReaders::new(history.clone(), handle.clone(), config.advertise.to_string());
        let (clients, peers, network_tasks) =
            endpoint.attach(&handle, &inbox, &metrics, &store.shared, readers)?;
        let fence = |spec| Task::spawn(fence_when_needed(spec, handle.clone(), inbox.clone()));
        let fencing = config.fence.clone().map(fence);
        let names = config.join_names.clone();
        let lookup = names.map(|names| Task::spawn(look_up(names, handle, inbox.clone())));
        let workers = worker_switch(config, &store, &inbox, worker, &monitor);
        Ok(Self {
            replica,
            clients,
            peers,
            processes: ProcessWatch::new(process, inbox.clone()),
            workers,
            worker_batch: WorkerBatch::default(),
            store,
            archiver,
            history,
            monitor,
            members_file: config.notes_members.then(|| members_file.clone()),
            local_code,
            inbox,
            dns: Rc::clone(&endpoint.dns),
            audit: Rc::clone(&endpoint.audit),
            folder_notes: FolderNotes::new(config),
            metrics,
            started: Instant::now(),
            has_erased: false,
            _erasing: backups.clone().map(|it| Task::spawn(it.run())),
            backups,
            test_clock: TestClock::from_environment(),
            front_end: endpoint.front_end.clone(),
            _network_tasks: network_tasks,
            _name_lookup: lookup,
            _fencing: fencing,
        })
    }
}

/// The code and the data with which a replica starts.
struct Loaded {
    hosting: Hosting,
    worker: Option<Worker>,
    /// The code in the files of this host, if `-o` names any.
    local_code: Arc<Code>,
    recovered: Option<Recovered>,
    restored: Option<Restored>,
    history: Option<Rc<History>>,
    backups: Option<Arc<BackupEraser>>,
    store: StoreThread,
}

impl Loaded {
    /// Returns the configuration of the core, which says whom a replica without data must ask.
    fn core_config(
        &self,
        config: &ReplicaConfig,
        member: Member,
        (disk, members_file): (&Disk, &MembersFile),
        Rejoin { addresses: mut bootstrap, cluster: rejoins }: Rejoin,
    ) -> Result<Config, RunError> {
        if let (Some(storage), None) = (&disk.storage, &self.recovered) {
            // If this replica has discarded its state, it must join its cluster again, not create another.
            bootstrap.extend_from_slice(storage.rejoin());
        }
        if must_join_founders(config, &self.hosting) {
            bootstrap.extend_from_slice(&config.founders);
        }
        let is_empty = self.recovered.is_none() && self.restored.is_none();
        let only_joins = !bootstrap.is_empty() || config.join_names.is_some();
        let asks_members = is_empty && !only_joins && config.notes_members;
        Ok(Config {
            keeps_history: self.history.is_some(),
            bootstrap,
            rejoins,
            former_members: if asks_members { members_file.read()? } else { None },
            fresh_start: members_file.fresh_start(),
            ..core_config(config, member)?
        })
    }

    /// Loads the classes, opens the data folder, and imports the backup if there is one.
    async fn open(
        config: &ReplicaConfig,
        disk: &mut Disk,
        backup: Option<Backup>,
        has_cluster: bool,
        inbox: &Inbox,
    ) -> Result<Self, RunError> {
        let (mut hosting, mut worker) =
            local_code::load(&config.object, has_cluster, inbox).await?;
        let local_code = Arc::clone(&hosting.code);
        let restoring = match backup {
            Some(backup) => Some(Restoring::begin(backup, &local_code, config).await?),
            None => None,
        };
        let mut recovered = disk.open(config)?;
        if recovered.is_none() && restoring.is_none() {
            refuse_emptied_folder(config)?;
        }
        let history = disk.start_history(config)?;
        let folder = disk.storage.as_ref().map(Storage::path);
        let backups = folder.map(|it| BackupEraser::new(it, &config.key_file));
        let store =
            disk.start_store(history.as_deref(), backups.clone(), config.disk_margin, inbox)?;
        let restored = match restoring {
            Some(it) => Some(it.finish(recovered.take(), config, &store.shared).await?),
            None => None,
        };
        if config.stays_alone
            && let Some(recovered) = &mut recovered
        {
            let folder =
                OpenedFolder { config, storage: disk.storage(), store: &store.shared, inbox };
            if let Some(started) = folder.start_worker(recovered).await? {
                hosting.code = Arc::clone(started.code());
                worker = Some(started);
            }
        }
        Ok(Self { hosting, worker, local_code, recovered, restored, history, backups, store })
    }
}

/// Keeps `concoord.open` from starting empty in a folder whose files an interrupted restore has moved
/// aside.
fn refuse_emptied_folder(config: &ReplicaConfig) -> Result<(), RunError> {
    let Some(folder) = &config.data_dir else { return Ok(()) };
    if !config.stays_alone || !was_replaced(folder) {
        return Ok(());
    }
    Err(RunError::Stopped(format!(
        "its data was moved to a subfolder, probably by a restore that has not ended. Repeat `concoord \
         restore BACKUP -b {}`",
        shell_word(folder)
    )))
}

fn worker_switch(
    config: &ReplicaConfig,
    store: &StoreThread,
    inbox: &Inbox,
    worker: Option<Worker>,
    monitor: &Rc<Monitor>,
) -> WorkerSwitch {
    let (spec, shared) = (config.object.worker.clone(), store.shared.clone());
    let mut workers = WorkerSwitch::new(spec, shared, inbox.clone(), worker, Rc::clone(monitor));
    if config.stays_alone {
        workers.keep_rehearsed_processes();
    }
    workers
}

fn open_monitor(disk: &Disk, inbox: &Inbox) -> io::Result<Rc<Monitor>> {
    let monitor = disk.monitor()?;
    if !monitor.last_partial.borrow().is_empty() {
        // A crash may have left the file, with erased data. A complete checkpoint deletes it.
        inbox.post(Event::CheckpointWanted(u64::MAX));
    }
    Ok(Rc::new(monitor))
}

fn check_stays_alone(
    config: &ReplicaConfig,
    disk: &Disk,
    replica: &Replica,
) -> Result<(), RunError> {
    if !config.stays_alone {
        return Ok(());
    }
    let status = replica.status_without_digest();
    let has_other_members = match &status.view {
        Some(view) => view.members.iter().any(|(member, _)| member.id != status.replica.id),
        None => disk.storage.as_ref().is_some_and(|storage| !storage.rejoin().is_empty()),
    };
    if has_other_members { Err(RunError::Stopped(HAS_OTHER_MEMBERS.into())) } else { Ok(()) }
}

fn start_archiver(
    config: &ReplicaConfig,
    endpoint: &Endpoint,
    store: &StoreThread,
) -> io::Result<Option<Rc<RefCell<Archiver>>>> {
    let Some(spec) = config.archive.clone() else { return Ok(None) };
    Ok(Some(Rc::new(
        Archiver::start(spec, store.shared.clone(), Rc::clone(&endpoint.keys))?.into(),
    )))
}

/// Returns this replica as a member, without its process.
fn own_member(endpoint: &Endpoint, config: &ReplicaConfig, disk: &Disk) -> io::Result<Member> {
    Ok(Member {
        durable: disk.storage.is_some(),
        learner: config.learner,
        witness: config.object.witness,
        domain: endpoint.dns.domain.clone(),
        ..Member::new(disk.replica_id()?, config.advertise.clone())
    })
}

/// Returns whether the replica gets its code from other members or from its data folder.
fn knows_cluster(config: &ReplicaConfig, bootstrap: &[Address]) -> bool {
    !bootstrap.is_empty()
        || config.join_names.is_some()
        || config.data_dir.as_deref().and_then(stored_class).is_some()
}

/// A founder can only join if it has no class, or if its folder or its archive has had a cluster.
fn must_join_founders(config: &ReplicaConfig, hosting: &Hosting) -> bool {
    let has_class =
        hosting.classes.get(&hosting.default_class).is_some() || !hosting.code.is_empty();
    !has_class
        || config.data_dir.as_deref().is_some_and(was_rebuilt)
        || config.archive.as_ref().is_some_and(|it| it.has_cluster)
}

/// Creates the replica from its persisted state, or a new one if there is none. If it is `joining`,
/// a new replica waits for the addresses of members, and never starts a cluster.
fn create_replica(
    config: Config,
    hosting: Hosting,
    recovered: Option<Recovered>,
    joining: bool,
) -> Result<Replica, RunError> {
    if let Some(recovered) = recovered {
        maybe_abort("driver::recover");
        return Replica::recover(config, hosting, recovered)
            .map_err(|error| RunError::Stopped(error.to_string()));
    }
    let replica = Replica::new(config, hosting);
    Ok(if joining { replica.joining() } else { replica })
}

/// Creates the replica that starts a cluster from a backup.
fn restored_replica(mut config: Config, hosting: Hosting, restored: Restored) -> Replica {
    config.restore = Some(restored.snapshot);
    let Some(kept) = restored.kept else { return Replica::new(config, hosting) };
    if let Some(quotas) = kept.quotas {
        config.quotas.chosen =
            PerQuota { stored: Some(quotas.stored), memory: Some(quotas.memory) };
    }
    Replica::new(config, hosting).with_cluster_id(kept.cluster)
}

/// Returns the configuration of the core, without replicas to join and without a state to restore.
fn core_config(config: &ReplicaConfig, member: Member) -> io::Result<Config> {
    let mut session_secret = [0; 32];
    getrandom::fill(&mut session_secret).map_err(io::Error::other)?;
    let mut salt = Salt([0; 16]);
    getrandom::fill(&mut salt.0).map_err(io::Error::other)?;
    Ok(Config {
        session_secret,
        salt,
        stays_alone: config.stays_alone,
        awaits_upgrade: config.awaits_upgrade,
        member,
        bootstrap: Vec::new(),
        founders: config.founders.clone(),
        rejoins: None,
        former_members: None,
        fresh_start: String::new(),
        restore: None,
        seed: random()?,
        tick: TICK,
        election_timeout: ELECTION_TIMEOUT,
        heartbeat: HEARTBEAT,
        session_timeout: config.session_timeout,
        dead_timeout: config.dead_timeout,
        removes_durable: config.removes_durable,
        snapshot_bytes: config.snapshot_bytes,
        backlog_limit: config.backlog_limit,
        disk_timeout: DISK_TIMEOUT,
        worker_timeout: config.object.worker.diagnosis_timeout(),
        compare_interval: config.compare_interval,
        refused_is_dead: config.refused_is_dead,
        greeting: GREETING,
        keeps_history: false,
        quotas: QuotaConfig {
            chosen: config.quotas,
            defaults: default_quotas(config.data_dir.as_deref())?,
        },
    })
}
