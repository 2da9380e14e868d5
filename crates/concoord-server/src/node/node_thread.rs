//! A replica on a thread of the program that embeds it.

use std::any::Any;
use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use concoord::transport::block_on;
use concoord::{Bootstrap, Client, Error, Options};
use tokio::sync::{Notify, watch};
use tokio::task::coop::unconstrained;

use crate::node::config::ReplicaConfig;
use crate::node::driver::{Disk, STILL_LOCKED, run_boxed, runtime};
use crate::node::node_config::NodeConfig;
use crate::node::node_error::NodeError;
use crate::node::restored_jobs::{HeldJobs, Pausing};
use crate::node::run_error::RunError;

/// How long a replica that does not serve may take to say why.
const REASON_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a node waits for its files to close. Long, because the program may reopen them next.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A replica inside this program.
///
/// It runs on a thread of its own, so the program needs no runtime. It installs no signal handler
/// and no logger, and leaves the limits of the process as they are. It logs through `tracing`.
///
/// Dropping it does the same as [`Node::stop`].
#[derive(Debug)]
pub struct Node {
    address: String,
    /// For local clients.
    bootstrap: Bootstrap,
    phase: watch::Receiver<Phase>,
    stop: Arc<Notify>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Clone, Debug)]
enum Phase {
    Starting,
    Serving,
    /// The replica has closed its sockets and, unless the disk hangs, its data folder.
    Ended(Result<(), NodeError>),
}

impl Node {
    /// Starts a replica. It reads its data folder and joins its cluster in the background; calls
    /// wait until it has.
    ///
    /// # Errors
    /// If the settings are invalid, or the address or the key file can't be used.
    pub fn start(config: NodeConfig) -> Result<Self, NodeError> {
        let failed = |error: std::io::Error| NodeError::of(&error.into());
        let (listener, mut config) = config.open()?;
        let held_jobs = HeldJobs::hold(&mut config, Pausing::IfNeeded);
        let address = config.advertise.to_string();
        let listening = listener.local_addr().map_err(failed)?;
        let bootstrap = Bootstrap::local(listening, config.local_clients.connector());
        let (phase_tx, phase) = watch::channel(Phase::Starting);
        let stop = Arc::new(Notify::new());
        let stop_request = Arc::clone(&stop);
        let thread = thread::Builder::new().name("concoord-node".into()).spawn(move || {
            let (disk, unlocked) = Disk::new();
            let serving = || serve(listener, config, disk, phase_tx.clone(), stop_request);
            let result = match catch_unwind(AssertUnwindSafe(serving)) {
                Ok(result) => result.map_err(|error| NodeError::of(&error)),
                Err(panic) => Err(NodeError::Panicked(message_of(&*panic))),
            };
            if let Err(error) = &result {
                tracing::error!("{error}");
            }
            if block_on(CLOSE_TIMEOUT, unlocked).is_none() {
                tracing::error!("{STILL_LOCKED}");
            }
            phase_tx.send_replace(Phase::Ended(result));
        });
        let node = Self { address, bootstrap, phase, stop, thread: Some(thread.map_err(failed)?) };
        if let Some(jobs) = held_jobs {
            node.pause_when_serving(jobs).map_err(failed)?;
        }
        Ok(node)
    }

    /// Starts a thread that pauses the queues of a restored backup. It stops the node if that fails.
    fn pause_when_serving(&self, jobs: HeldJobs) -> std::io::Result<()> {
        let (own, stop) = (self.bootstrap.clone(), Arc::clone(&self.stop));
        let mut phase = self.phase.clone();
        let pause = move || {
            while matches!(*phase.borrow_and_update(), Phase::Starting) {
                block_on(CLOSE_TIMEOUT, phase.changed());
            }
            if !matches!(*phase.borrow(), Phase::Serving) {
                return;
            }
            match jobs.pause(own) {
                Ok(paused) if paused.is_empty() => {}
                Ok(paused) => tracing::warn!(
                    "these queues of jobs are paused until `concoord jobs resume QUEUE`: {paused:?}"
                ),
                Err(error) => {
                    tracing::error!(
                        "the queues of jobs can't be paused, so the node stops: {error}"
                    );
                    stop.notify_one();
                }
            }
        };
        thread::Builder::new().name("concoord-jobs".into()).spawn(pause).map(drop)
    }

    /// Returns the `"host:port"` at which other replicas and clients reach this one.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns a client that reaches this replica through memory, and has the rights of an operator.
    ///
    /// It has its own session, and gives the guarantees of any other client. It never moves to
    /// another replica: this one passes its calls to the leader. Once the node has ended, open calls
    /// fail with [`Error::SessionExpired`], and later ones with [`Error::Closed`].
    #[must_use]
    pub fn client(&self, options: Options) -> Client {
        Client::of(self.bootstrap.clone(), options)
    }

    /// Like [`Node::client`], for tokio. The client runs on the caller's runtime.
    ///
    /// # Errors
    /// If the node does not serve within the timeout of `options`, or refuses their class.
    pub async fn async_client(&self, options: Options) -> Result<concoord::tokio::Client, Error> {
        concoord::tokio::Client::connect_to(self.bootstrap.clone(), options).await
    }

    /// Waits until the node has joined its cluster and has begun to serve calls.
    ///
    /// # Errors
    /// Why the node has ended, if it has.
    pub async fn serving(&self) -> Result<(), NodeError> {
        match self.reached(|phase| !matches!(phase, Phase::Starting)).await {
            Phase::Starting | Phase::Serving => Ok(()),
            Phase::Ended(result) => result.and(Err(NodeError::Stopped)),
        }
    }

    /// Like [`Node::serving`], but blocks this thread.
    ///
    /// # Errors
    /// Also [`NodeError::NotServing`], after `timeout`.
    pub fn wait_until_serving(&self, timeout: Duration) -> Result<(), NodeError> {
        block_on(timeout, self.serving()).unwrap_or_else(|| {
            // The replica tells each client that it refuses what it waits for.
            let asked =
                self.client(Options { timeout: REASON_TIMEOUT, ..Options::default() }).status();
            let reason = match asked {
                Ok(status) => status.reason,
                Err(Error::Unreachable { attempts, .. }) => attempts.to_string(),
                Err(error) => error.to_string(),
            };
            block_on(Duration::ZERO, self.serving()).unwrap_or(Err(NodeError::NotServing(reason)))
        })
    }

    /// Waits until the node has ended.
    ///
    /// # Errors
    /// Why it has ended, unless it was stopped, or an operator has removed it from its cluster.
    pub async fn ended(&self) -> Result<(), NodeError> {
        match self.reached(|phase| matches!(phase, Phase::Ended(_))).await {
            Phase::Ended(result) => result,
            Phase::Starting | Phase::Serving => unreachable!("the wait ends in no other phase"),
        }
    }

    /// Like [`Node::ended`], but blocks this thread.
    ///
    /// # Errors
    /// As for [`Node::ended`].
    pub fn wait(&self) -> Result<(), NodeError> {
        block_on(Duration::MAX, self.ended()).expect("the wait has no timeout")
    }

    /// Stops the node, and blocks until its address and its data folder are free.
    ///
    /// A leader first hands over to another replica. A node in memory leaves its cluster; one with a
    /// data folder remains a member. The node waits one second at most for the other replicas.
    ///
    /// If the disk hangs, this may never return. If it hangs while the files are being closed, this
    /// logs an error after 30 seconds, and returns with the folder still locked.
    ///
    /// # Errors
    /// Why the node has ended, if it had failed before.
    pub fn stop(&self) -> Result<(), NodeError> {
        self.stop.notify_one();
        self.wait()
    }

    async fn reached(&self, is_reached: impl FnMut(&Phase) -> bool) -> Phase {
        let mut phases = self.phase.clone();
        // A task that blocks in this wait must not be made to yield to its runtime.
        let phase = unconstrained(phases.wait_for(is_reached)).await;
        phase.expect("the thread reports its end").clone()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop.notify_one();
        // The thread has logged its error, and catches its panics.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// Runs the replica on this thread. When this returns, all its tasks have ended.
fn serve(
    listener: TcpListener,
    config: ReplicaConfig,
    disk: Disk,
    phase: watch::Sender<Phase>,
    stop: Arc<Notify>,
) -> Result<(), RunError> {
    let runtime = runtime()?;
    // Run it as a task. Each wake-up of the future in `block_on` costs a system call.
    let task = runtime.spawn_local(async move {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let serving = Box::new(|| drop(phase.send_replace(Phase::Serving)));
        let shutdown = Box::pin(stop.notified());
        let reason = run_boxed(Some(listener), config, serving, shutdown, disk).await?;
        tracing::info!("{reason}");
        Ok(())
    });
    runtime.block_on(task).unwrap_or_else(|error| resume_unwind(error.into_panic()))
}

fn message_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message").into()
}
