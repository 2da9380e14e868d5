//! The signals that stop a replica: the first one lets it stop in order, and a second one ends it at once.

use std::sync::mpsc;
use std::{io, thread};

use tokio::signal::unix::{Signal, SignalKind, signal};

pub(super) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// The replica of a folder ignores a second SIGTERM. When systemd stops a service, that replica gets
    /// one SIGTERM from systemd, and another one when its last program has ended.
    serves_folder: bool,
}

impl StopSignals {
    pub(super) fn listen(serves_folder: bool) -> io::Result<Self> {
        let interrupt = signal(SignalKind::interrupt())?;
        let terminate = signal(SignalKind::terminate())?;
        Ok(Self { interrupt, terminate, serves_folder })
    }

    pub(super) async fn first(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    pub(super) async fn exit_at_next(mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv(), if !self.serves_folder => {}
        }
        // 128 plus SIGINT, as shells return it.
        std::process::exit(130);
    }
}

/// Lets the next signal end the process. Call this after a replica has ended, if the command continues:
/// the handlers of that replica can't be removed, so the process would ignore Ctrl-C.
pub(super) fn exit_at_next_signal() -> io::Result<()> {
    let (listening_tx, listening_rx) = mpsc::channel();
    let wait = move || {
        concoord_server::runtime()?.block_on(async {
            let signals = StopSignals::listen(false)?;
            listening_tx.send(()).map_err(io::Error::other)?;
            signals.exit_at_next().await;
            io::Result::Ok(())
        })
    };
    thread::Builder::new().name("signals".into()).spawn(wait)?;
    listening_rx.recv().map_err(|_| io::Error::other("the command can't wait for signals"))
}
