//! Replicas as threads, and a relay that can interrupt their connections.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use concoord_core::builtin::counter;
use concoord_server::node::config::{ObjectSpec, ReplicaConfig, WorkerSpec};
use concoord_server::{RunError, run, runtime};
use concoord_test::SOON;
use tokio::sync::oneshot;

use crate::processes::SESSION_TIMEOUT;

pub(crate) struct Running {
    pub(crate) address: SocketAddr,
    serving: Receiver<()>,
    end: Option<oneshot::Sender<End>>,
    thread: Option<JoinHandle<Option<Result<String, RunError>>>>,
}

enum End {
    /// As after SIGTERM.
    Stop,
    /// As after SIGKILL: all sockets close without notice.
    Kill,
}

impl Running {
    pub(crate) fn start(bootstrap: &[SocketAddr]) -> Self {
        Self::hosting(counter, bootstrap)
    }

    pub(crate) fn hosting(
        object: impl FnOnce() -> ObjectSpec + Send + 'static,
        bootstrap: &[SocketAddr],
    ) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        Self::start_at(listener, address, object, bootstrap)
    }

    /// Starts a replica on that listener, which others reach at that address.
    pub(crate) fn start_at(
        listener: TcpListener,
        address: SocketAddr,
        object: impl FnOnce() -> ObjectSpec + Send + 'static,
        bootstrap: &[SocketAddr],
    ) -> Self {
        let bootstrap = bootstrap.to_vec();
        Self::with(listener, move || ReplicaConfig {
            bootstrap: bootstrap.into_iter().map(Into::into).collect(),
            notes_members: false,
            ..ReplicaConfig::new(address.into(), object())
        })
    }

    /// Starts a replica on that listener with its own configuration.
    pub(crate) fn with(
        listener: TcpListener,
        configure: impl FnOnce() -> ReplicaConfig + Send + 'static,
    ) -> Self {
        let address = listener.local_addr().unwrap();
        let (serving_tx, serving) = channel();
        let (end, ended) = oneshot::channel();
        let thread = thread::spawn(move || {
            runtime().unwrap().block_on(async {
                listener.set_nonblocking(true).unwrap();
                let listener = tokio::net::TcpListener::from_std(listener).unwrap();
                let config = ReplicaConfig { session_timeout: SESSION_TIMEOUT, ..configure() };
                let (kill_tx, kill) = oneshot::channel();
                let stop = async {
                    match ended.await {
                        Ok(End::Stop) => {}
                        Ok(End::Kill) | Err(_) => {
                            kill_tx.send(()).unwrap();
                            std::future::pending::<()>().await;
                        }
                    }
                };
                let serving = move || serving_tx.send(()).unwrap_or(());
                tokio::select! {
                    ended = run(listener, config, serving, stop) => Some(ended),
                    Ok(()) = kill => None,
                }
            })
        });
        Self { address, serving, end: Some(end), thread: Some(thread) }
    }

    /// Waits until the replica serves.
    pub(crate) fn wait_until_serving(self) -> Self {
        self.serving.recv_timeout(SOON).expect("it serves in time");
        self
    }

    /// Stops the replica. Returns its reason and how long that took.
    pub(crate) fn stop(mut self) -> (String, Duration) {
        let before = Instant::now();
        let ended = self.end(End::Stop).expect("it was not killed");
        (ended.expect("it stops on request"), before.elapsed())
    }

    pub(crate) fn kill(mut self) {
        self.end(End::Kill);
    }

    fn end(&mut self, end: End) -> Option<Result<String, RunError>> {
        // If the thread has ended already, its result says why.
        self.end.take()?.send(end).unwrap_or(());
        self.thread.take()?.join().unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if !thread::panicking() {
            self.end(End::Kill);
        }
    }
}

pub(crate) fn counter() -> ObjectSpec {
    ObjectSpec::of(&[counter::CLASS.into()], |classes| {
        WorkerSpec::python(&["python3".into()], classes)
    })
}

/// Starts three replicas. The other two join the first.
pub(crate) fn three() -> [Running; 3] {
    let first = Running::start(&[]).wait_until_serving();
    let second = Running::start(&[first.address]).wait_until_serving();
    let third = Running::start(&[first.address]).wait_until_serving();
    [first, second, third]
}

/// Forwards connections to a replica.
pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    open: Arc<Mutex<Vec<TcpStream>>>,
    swallowed: Arc<Mutex<Swallowed>>,
}

/// Source addresses that the relay blocks, and their blocked connections.
#[derive(Default)]
struct Swallowed {
    from: BTreeSet<IpAddr>,
    streams: Vec<TcpStream>,
}

impl Relay {
    pub(crate) fn to(target: SocketAddr) -> Self {
        let listener = TcpListener::bind((target.ip(), 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let open = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&open);
        let swallowed = Arc::new(Mutex::new(Swallowed::default()));
        let swallows = Arc::clone(&swallowed);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let near = stream.unwrap();
                let from = near.peer_addr().unwrap().ip();
                let mut swallowed = swallows.lock().unwrap();
                if swallowed.from.contains(&from) {
                    swallowed.streams.push(near);
                    continue;
                }
                drop(swallowed);
                let Ok(far) = TcpStream::connect(target) else { continue };
                let mut kept = kept.lock().unwrap();
                for (from, to) in [(&near, &far), (&far, &near)] {
                    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    kept.push(from.try_clone().unwrap());
                    thread::spawn(move || {
                        // If one direction ends, the other side must see it.
                        io::copy(&mut from, &mut to).unwrap_or(0);
                        to.shutdown(Shutdown::Both).unwrap_or(());
                    });
                }
            }
        });
        Self { address, open, swallowed }
    }

    /// Accepts connections from these addresses but forwards nothing, as if packets were lost.
    /// Closes existing connections.
    pub(crate) fn swallow(&self, from: &[IpAddr]) {
        self.swallowed.lock().unwrap().from = from.iter().copied().collect();
        self.cut();
    }

    /// Forwards all connections again.
    pub(crate) fn heal(&self) {
        *self.swallowed.lock().unwrap() = Swallowed::default();
    }

    /// Closes all open connections. Returns how many there were.
    pub(crate) fn cut(&self) -> usize {
        let open = std::mem::take(&mut *self.open.lock().unwrap());
        for stream in &open {
            stream.shutdown(Shutdown::Both).unwrap_or(());
        }
        open.len() / 2
    }
}
