//! Passes signals on from `concoord lock` to its command, and lets servers stop at a signal.
//!
//! A terminal sends its signals (Ctrl-C, Ctrl-\, Ctrl-Z) to all processes in its foreground, so
//! the command has them already. A second Ctrl-C means something else to many programs. So only
//! signals that another process sent are passed on.

use std::thread;

use concoord_os::is_from_terminal;
use rustix::process::{Pid, Signal, getpid, kill_process};
use signal_hook::consts::signal;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::low_level::siginfo::Cause;
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::mpsc;

use crate::exit::Failure;

/// The signals that are passed on. All except the last two end a process that does not handle them.
const PASSED_ON: [i32; 9] = [
    signal::SIGINT,
    signal::SIGTERM,
    signal::SIGHUP,
    signal::SIGQUIT,
    signal::SIGUSR1,
    signal::SIGUSR2,
    signal::SIGALRM,
    signal::SIGTSTP,
    signal::SIGCONT,
];

/// A signal that this process has received.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    pub(crate) signal: Signal,
    /// Whether the terminal has sent it, so that the command has received it, too.
    is_of_terminal: bool,
}

impl Received {
    /// Passes it on, and stops this process if it is SIGTSTP.
    pub(crate) fn pass_on(self, to: impl IntoIterator<Item = Pid>) {
        if !self.is_of_terminal {
            to.into_iter().for_each(|pid| send(pid, self.signal));
        }
        self.stop();
    }

    /// Returns whether it stops or continues a process.
    pub(crate) fn is_job_control(self) -> bool {
        [Signal::TSTP, Signal::CONT].contains(&self.signal)
    }

    fn stop(self) {
        if self.signal == Signal::TSTP {
            send(getpid(), Signal::STOP);
        }
    }
}

/// The signals that this process receives. They no longer have their default effect.
pub(crate) struct Signals(mpsc::UnboundedReceiver<Received>);

impl Signals {
    pub(crate) fn new() -> Result<Self, Failure> {
        let mut signals = SignalsInfo::<WithOrigin>::new(PASSED_ON).map_err(Failure::failed)?;
        let (received_tx, received_rx) = mpsc::unbounded_channel();
        thread::Builder::new()
            .name("signals".into())
            .spawn(move || {
                for origin in signals.forever() {
                    let Some(signal) = Signal::from_named_raw(origin.signal) else { continue };
                    let is_from_kernel = matches!(origin.cause, Cause::Kernel);
                    let sender = origin.process.and_then(|sender| Pid::from_raw(sender.pid));
                    let is_of_terminal = is_from_terminal(signal, is_from_kernel, sender);
                    if received_tx.send(Received { signal, is_of_terminal }).is_err() {
                        return;
                    }
                }
            })
            .map_err(Failure::failed)?;
        Ok(Self(received_rx))
    }

    pub(crate) async fn next(&mut self) -> Received {
        match self.0.recv().await {
            Some(received) => received,
            // The thread ends with the process.
            None => std::future::pending().await,
        }
    }

    /// Waits for a signal that ends a process. SIGTSTP still stops this process meanwhile.
    pub(crate) async fn ending(&mut self) -> Signal {
        loop {
            let received = self.next().await;
            received.stop();
            if !received.is_job_control() {
                return received.signal;
            }
        }
    }
}

/// Returns a future that is ready after Ctrl-C or SIGTERM. A server must handle them itself: the
/// first process of a container ignores signals without a handler.
pub(crate) fn stop_request() -> Result<impl Future<Output = ()>, Failure> {
    let mut interrupt = unix::signal(SignalKind::interrupt()).map_err(Failure::failed)?;
    let mut terminate = unix::signal(SignalKind::terminate()).map_err(Failure::failed)?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

pub(crate) fn send(to: Pid, signal: Signal) {
    if let Err(error) = kill_process(to, signal) {
        tracing::debug!("process {to} can't be signalled: {error}");
    }
}
