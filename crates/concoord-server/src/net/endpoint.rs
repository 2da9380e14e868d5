//! The network endpoint of a replica.

use std::io;
use std::rc::Rc;

use tokio::net::TcpListener;

use crate::access::{AuditLog, Authenticator, ReplicaKeys};
use crate::history::HistoryReaders;
use crate::net::clients::Clients;
use crate::net::dialer::Dialer;
use crate::net::listener::{Acceptor, Listener};
use crate::net::peers::Peers;
use crate::node::config::{ReplicaConfig, WorkerSpec};
use crate::node::dns_publishers::DnsPublishers;
use crate::node::inbox::Inbox;
use crate::node::local_replica::FrontEnd;
use crate::node::replica_handle::ReplicaHandle;
use crate::node::run_error::RunError;
use crate::observe::metrics::Metrics;
use crate::storage::SharedStore;
use crate::task::Task;

/// The sockets, keys and DNS records of a replica. They outlive its incarnations.
pub(crate) struct Endpoint {
    listener: Rc<Listener>,
    pub(crate) keys: Rc<ReplicaKeys>,
    pub(crate) audit: Rc<AuditLog>,
    pub(crate) dns: Rc<DnsPublishers>,
    pub(crate) front_end: Option<Rc<FrontEnd>>,
    worker: WorkerSpec,
}

impl Endpoint {
    pub(crate) fn open(
        tcp: Option<TcpListener>,
        config: &mut ReplicaConfig,
    ) -> Result<Self, RunError> {
        let metrics = config.metrics.take().map(TcpListener::from_std).transpose()?;
        let local = std::mem::take(&mut config.local_clients);
        let mut listener = match tcp {
            Some(tcp) => Listener::new(tcp, local, metrics, &config.advertise)?,
            None => Listener::without_port(local, &config.advertise, config.data_dir.as_deref())?,
        };
        listener.is_public = config.is_public.take();
        let audit = Rc::new(AuditLog::open(config.audit_log.clone(), config.advertise.clone())?);
        let keys = Rc::new(ReplicaKeys::open(&config.key_file, Rc::clone(&audit))?);
        let front_end = config.front_end.take().map(FrontEnd::new);
        Ok(Self {
            listener: listener.into(),
            worker: config.object.worker.clone(),
            keys,
            audit,
            dns: Rc::new(DnsPublishers::start(config)?),
            front_end,
        })
    }

    /// Connects an incarnation to the network. The tasks accept connections, and answer a front end.
    pub(crate) fn attach(
        &self,
        replica: &ReplicaHandle,
        inbox: &Inbox,
        metrics: &Rc<Metrics>,
        store: &SharedStore,
        history: HistoryReaders,
    ) -> io::Result<(Rc<Clients>, Peers, Vec<Task>)> {
        let Self { listener, keys, audit, dns, front_end, worker } = self;
        let authenticator =
            Rc::new(Authenticator::new(keys.clone(), audit.clone(), replica.clone()));
        let first_id = getrandom::u64().map_err(io::Error::other)? >> 1;
        let clients = Rc::new(Clients::new(
            first_id,
            (replica.clone(), inbox.clone()),
            (history, worker.clone()),
            dns.clone(),
            authenticator.clone(),
            audit.clone(),
            metrics.clone(),
        ));
        let source = listener.local_addr()?.ip();
        let dialer = Dialer::new(source, replica.clone(), keys.clone(), authenticator.clone());
        let peers = Peers::new(dialer, replica.clone(), inbox.clone(), store.clone());
        let answering =
            front_end.clone().map(|it| it.answer(replica.clone(), authenticator.clone()));
        let acceptor = Rc::new(Acceptor {
            listener: listener.clone(),
            keys: keys.clone(),
            authenticator,
            audit: audit.clone(),
            clients: clients.clone(),
            metrics: metrics.clone(),
            peers: peers.incoming(),
        });
        Ok((clients, peers, answering.into_iter().chain([Task::spawn(acceptor.run())]).collect()))
    }
}
