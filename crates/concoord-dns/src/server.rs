//! The thread that answers queries, by UDP and TCP.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use concoord_protocol::view::{Member, ReplicaId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::answer::{Transport, respond, truncated};
use super::rate_limit::{Action, RateLimiter, network};
use super::{ClusterState, DATAGRAM_BYTES_MAX, DnsSockets, Zone};

/// Maximum size of a query: it fits into one datagram.
const QUERY_BYTES_MAX: usize = DATAGRAM_BYTES_MAX as usize;

/// Number of datagrams that are answered before other tasks of the thread run again.
const DATAGRAMS_PER_TURN: usize = 64;

/// Maximum number of open TCP connections. Each takes a few KiB.
const CONNECTIONS_MAX: usize = 256;

/// Maximum number of open TCP connections from one network.
const CONNECTIONS_PER_NETWORK_MAX: usize = 16;

/// How long a TCP connection may take to send its next query or to receive an answer.
const TCP_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of queries of one TCP connection.
const QUERIES_PER_CONNECTION_MAX: usize = 1000;

/// The priority of the thread is lower than that of the replica: a flood of queries must not delay
/// calls.
const NICE: i32 = 5;

/// Pause after an error of a socket.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// The current zone; `None` before the first view.
type CurrentZone = watch::Receiver<Option<Arc<Zone>>>;

/// The settings of a name server.
#[derive(Debug)]
pub struct DnsSpec {
    /// The domain: lower-case ASCII, without a dot at its end.
    pub domain: String,
    /// How long resolvers may cache the records, in seconds.
    pub ttl: u32,
    /// Where queries arrive.
    pub sockets: DnsSockets,
}

/// Starts a name server in a thread of its own. The thread ends when the sender of `cluster` is
/// dropped. Returns the state of the name server, as a sentence for operators.
///
/// # Errors
/// If the thread can't be started or the sockets can't be used.
pub fn start(
    spec: DnsSpec,
    mut cluster: watch::Receiver<ClusterState>,
) -> io::Result<watch::Receiver<String>> {
    let DnsSpec { domain, ttl, sockets } = spec;
    let title = format!("name server of {domain} at {sockets}");
    tracing::info!("{title}");
    let (report, reports) = watch::channel(format!("{title}, without a view to answer from yet"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let zone = watch::Sender::new(None);
    {
        // Register the sockets and tasks with the runtime. They run once its thread does.
        let _entered = runtime.enter();
        for socket in sockets.udp {
            tokio::spawn(datagrams(UdpSocket::from_std(socket)?, zone.subscribe()));
        }
        // All listeners share one limit.
        let open = Arc::new(Mutex::new(Connections::default()));
        for listener in sockets.tcp {
            let listener = TcpListener::from_std(listener)?;
            tokio::spawn(connections(listener, zone.subscribe(), Arc::clone(&open)));
        }
    }
    let update_zone = async move {
        let mut leader = None;
        while cluster.changed().await.is_ok() {
            let state = cluster.borrow_and_update().clone();
            if let Some(new) = new_zone(&state, &mut leader, &domain, ttl) {
                zone.send_replace(Some(Arc::new(new)));
            }
            let serial = zone.borrow().as_ref().map(|zone: &Arc<Zone>| zone.serial);
            report.send_replace(title.clone() + &details(&state, serial, &domain));
        }
    };
    thread::Builder::new().name("dns".into()).spawn(move || {
        if let Err(error) = concoord_os::set_thread_priority(NICE) {
            tracing::debug!("the name server's thread has the priority of others: {error}");
        }
        runtime.block_on(update_zone);
    })?;
    Ok(reports)
}

/// Returns the zone for that state, or `None` if there is no view or no member serves calls. Then
/// the previous zone stays. Without a leader, the previous leader stays first.
fn new_zone(
    state: &ClusterState,
    last_leader: &mut Option<ReplicaId>,
    domain: &str,
    ttl: u32,
) -> Option<Zone> {
    let view = state.view.as_ref()?;
    // A witness may lead, but serves no calls.
    let serves = |id: &ReplicaId| view.member(*id).is_some_and(|member| !member.witness);
    let leader = state.leader.filter(serves).or_else(|| last_leader.filter(serves));
    *last_leader = leader;
    Zone::new(view, leader, Some(&state.class), domain, ttl)
}

/// Describes the view that is served, and problems.
fn details(state: &ClusterState, serial: Option<u32>, domain: &str) -> String {
    let Some(serial) = serial else { return ", without a view to answer from yet".into() };
    let mut text = format!(", view {serial}");
    let answers = |member: &Member| member.domain.as_deref() == Some(domain);
    if let (Some(view), Some(replica)) = (&state.view, state.replica)
        && view.member(replica).is_some_and(|member| !answers(member))
    {
        text += if view.members.iter().any(|(member, _)| answers(member)) {
            ", not among the NS records, since it joined the cluster without this domain"
        } else {
            ", with NS records of all replicas, since none joined the cluster with this domain"
        };
    }
    if !state.reason.is_empty() {
        text = format!("{text}, which may be out of date: {}", state.reason);
    }
    text
}

/// Answers the datagrams of one socket.
async fn datagrams(socket: UdpSocket, current_zone: CurrentZone) {
    let mut limiter = RateLimiter::new();
    let started = Instant::now();
    // With one byte more, a query that is too long can be told from one of the maximum size.
    let mut packet = [0; QUERY_BYTES_MAX + 1];
    loop {
        if socket.readable().await.is_err() {
            sleep(ERROR_PAUSE).await;
        }
        let zone = current_zone.borrow().clone();
        let now_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or_default();
        for _ in 0..DATAGRAMS_PER_TURN {
            let (length, from) = match socket.try_recv_from(&mut packet) {
                Ok(received) => received,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                // An earlier answer could not be delivered, or memory has run out.
                Err(error) => {
                    tracing::debug!("no query was read: {error}");
                    sleep(ERROR_PAUSE).await;
                    break;
                }
            };
            let Some(query) = packet.get(..length).filter(|query| query.len() <= QUERY_BYTES_MAX)
            else {
                continue;
            };
            let answer = match limiter.check(from.ip(), now_ms) {
                Action::Answer => respond(zone.as_deref(), query, Transport::Udp),
                Action::Truncate => truncated(query),
                Action::Drop => None,
            };
            // Resolvers repeat a query if its answer is lost.
            if let Some(answer) = answer
                && let Err(error) = socket.try_send_to(&answer, from)
            {
                tracing::debug!("no answer to {from}: {error}");
            }
        }
        tokio::task::yield_now().await;
    }
}

/// The open TCP connections. If a limit is reached, a new connection replaces the connection that
/// has been idle longest (RFC 7766, 6.2.3). That connection is chosen from the client's own network
/// if the network has [`CONNECTIONS_PER_NETWORK_MAX`] connections, and otherwise from all networks.
#[derive(Default)]
struct Connections(Vec<OpenConnection>);

struct OpenConnection {
    network: u64,
    /// When it was opened or last got an answer.
    last_used: watch::Receiver<Instant>,
    task: AbortHandle,
}

impl Connections {
    /// Closes the connection that has been idle longest if a new one of that network exceeds a
    /// limit.
    fn make_room(&mut self, network: u64) {
        self.0.retain(|it| !it.task.is_finished());
        let same_network = self.0.iter().filter(|it| it.network == network).count();
        let is_crowded = same_network >= CONNECTIONS_PER_NETWORK_MAX;
        if !is_crowded && self.0.len() < CONNECTIONS_MAX {
            return;
        }
        let candidates =
            self.0.iter().enumerate().filter(|(_, it)| !is_crowded || it.network == network);
        if let Some((at, _)) = candidates.min_by_key(|(_, it)| *it.last_used.borrow()) {
            self.0.swap_remove(at).task.abort();
        }
    }
}

/// Accepts the connections of one listener.
async fn connections(
    listener: TcpListener,
    current_zone: CurrentZone,
    all: Arc<Mutex<Connections>>,
) {
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                let current_zone = current_zone.clone();
                let network = network(from.ip());
                let (used, last_used) = watch::channel(Instant::now());
                let mut open = all.lock().unwrap_or_else(PoisonError::into_inner);
                open.make_room(network);
                let task = tokio::spawn(async move {
                    if let Err(error) = connection(stream, &current_zone, &used).await {
                        tracing::debug!("a connection of {from} ended: {error}");
                    }
                });
                open.0.push(OpenConnection { network, last_used, task: task.abort_handle() });
            }
            Err(error) => {
                tracing::debug!("no connection was accepted: {error}");
                sleep(ERROR_PAUSE).await;
            }
        }
    }
}

/// Answers the queries of one connection, one after the other.
async fn connection(
    mut stream: TcpStream,
    current_zone: &CurrentZone,
    used: &watch::Sender<Instant>,
) -> io::Result<()> {
    let mut query = [0; QUERY_BYTES_MAX];
    for _ in 0..QUERIES_PER_CONNECTION_MAX {
        let length = timeout(TCP_TIMEOUT, async {
            // By TCP, each message follows its length (RFC 1035, 4.2.2).
            let length = usize::from(stream.read_u16().await?);
            let place = query.get_mut(..length).ok_or(io::ErrorKind::InvalidData)?;
            stream.read_exact(place).await
        })
        .await??;
        let zone = current_zone.borrow().clone();
        let query = query.get(..length).unwrap_or_default();
        let Some(answer) = respond(zone.as_deref(), query, Transport::Tcp) else { break };
        let mut bytes = u16::try_from(answer.len()).unwrap_or_default().to_be_bytes().to_vec();
        bytes.extend(answer);
        timeout(TCP_TIMEOUT, stream.write_all(&bytes)).await??;
        used.send_replace(Instant::now());
    }
    Ok(())
}
