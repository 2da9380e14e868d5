//! Uploads a source to a running cluster, and finds out whether the cluster has switched to it.
//! `machine::restores` in the core describes the protocol.

use std::thread::sleep;
use std::time::{Duration, Instant};

use concoord::{Client, Error, Options as ClientOptions, Value};
use concoord_core::format::upload::{Part, RestoreStatus};
use concoord_protocol::operation::Operation;
use concoord_protocol::quota::Size;
use concoord_server::observe::escape;
use concoord_store::StoreError;
use indicatif::ProgressBar;

use super::prepared_source::PreparedSource;
use crate::backup::scratch_store::no_room;
use crate::backup::transfer::progress;
use crate::exit::{Exit, Failure, unexpected_answer};
use crate::output::note;

/// How long the cluster may take for one call, and to end the session of an interrupted restore.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The pause between two requests for the status of a pending restore.
const POLL_PAUSE: Duration = Duration::from_millis(500);

/// How often the cluster hears of the progress of the backup. Without a terminal, the progress of the upload is
/// also one line in each such interval.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A session with the cluster whose data is replaced. Dropping it ends its restore, and opens the cluster.
pub(super) struct Uploader<'a> {
    boot: &'a str,
    pub(super) client: Client,
}

/// Why an upload has stopped before its last piece.
enum Interruption {
    Source(StoreError),
    Cluster(Error),
}

impl From<StoreError> for Interruption {
    fn from(error: StoreError) -> Self {
        Self::Source(error)
    }
}

impl<'a> Uploader<'a> {
    pub(super) fn connect(boot: &'a str) -> Result<Self, Failure> {
        let options = ClientOptions { timeout: TIMEOUT, ..ClientOptions::default() };
        Ok(Self { boot, client: Client::lazy(boot, options)? })
    }

    pub(super) fn status(&self) -> Result<RestoreStatus, Failure> {
        RestoreStatus::from_value(&self.send(&Part::Status)?).ok_or_else(unexpected_answer)
    }

    /// Returns once no restore is pending, or after [`TIMEOUT`]. The restore of a command that was
    /// interrupted is pending until its session expires.
    pub(super) fn wait_for_other_restore(&self) -> Result<(), Failure> {
        if self.status()?.pending.is_some() {
            note("Waiting for another restore, which is running or was just interrupted.");
            self.wait_while(|status| status.pending.is_some())?;
        }
        Ok(())
    }

    /// Begins a restore, which closes the cluster for writes. Returns the id of the restore.
    pub(super) fn begin(&self, may_replace: bool) -> Result<u64, Failure> {
        let id = getrandom::u64().map_err(Failure::failed)?;
        self.send(&Part::Begin { id, may_replace }).map_err(unchanged)?;
        Ok(id)
    }

    /// Returns a function to call whenever the work before the upload makes progress. The cluster gives up a
    /// restore that stands still.
    pub(super) fn progress_reporter(&self) -> impl FnMut() {
        let mut reported_at = Instant::now();
        move || {
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                // If the restore has ended, the first piece fails.
                drop(self.send(&Part::Status));
                reported_at = Instant::now();
            }
        }
    }

    /// Completes the restore with that id. Returns a session with the new state.
    pub(super) fn replace(self, id: u64, source: &PreparedSource) -> Result<Self, Failure> {
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).map_err(Failure::failed)?;

        let mut progress = Progress::start(source.bytes());
        let uploaded = source.upload(secret).send_all_but_last(|part| {
            self.send(&part).map_err(Interruption::Cluster)?;
            progress.add(&part);
            Ok(())
        });
        progress.bar.finish_and_clear();
        let last = uploaded.map_err(|interruption| match interruption {
            Interruption::Source(error) => no_room(error),
            Interruption::Cluster(error) => unchanged(error),
        })?;

        // The switch ends this session, so the last piece gets a reply only if the switch is refused.
        if let Err(error @ Error::Raised(_)) = self.send(&last) {
            return Err(unchanged(error));
        }
        // Closing the session also drops the restore, if the last piece has not arrived.
        self.client.close();
        let next = Self::connect(self.boot)?;
        match next.wait_while(|status| status.pending == Some(id)) {
            Ok(status) if status.last == Some(id) => Ok(next),
            Ok(status) if status.pending != Some(id) => Err(unchanged(Error::SessionExpired)),
            Ok(_) | Err(_) => Err(Failure::new(
                Exit::Unknown,
                "the cluster has stopped answering, so it is unknown whether it has the old data or the \
                 data of the source. Repeat the command when `concoord status` shows that it serves",
            )),
        }
    }

    /// Returns the first status that does not meet the condition, or the status after [`TIMEOUT`].
    fn wait_while(
        &self,
        condition: impl Fn(&RestoreStatus) -> bool,
    ) -> Result<RestoreStatus, Failure> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let status = self.status()?;
            if !condition(&status) || Instant::now() >= deadline {
                return Ok(status);
            }
            sleep(POLL_PAUSE);
        }
    }

    fn send(&self, part: &Part) -> Result<Value, Error> {
        self.client.call(Operation::RestoreAll.method(), &part.to_arguments())
    }
}

/// Describes an error after which the cluster certainly has its old data.
fn unchanged(error: Error) -> Failure {
    const UNCHANGED: &str = "The data of the cluster is unchanged";
    if let Error::Raised(exception) = &error
        && let [Value::Str(reason)] = exception.args.as_slice()
    {
        let reason = escape::line(reason);
        return Failure::new(Exit::Refused, format!("{reason}. {UNCHANGED}"));
    }
    let reason = Failure::from(error).message;
    let text = format!("the upload was interrupted ({reason}). {UNCHANGED}: repeat the command");
    Failure::new(Exit::NotReady, text)
}

/// Shows a bar on a terminal, and lines elsewhere.
struct Progress {
    bar: ProgressBar,
    total_bytes: u64,
    shown_at: Instant,
}

impl Progress {
    fn start(total_bytes: u64) -> Self {
        note(format!(
            "Uploading {}. Until that is complete, the cluster answers only reads, from its old data.",
            Size(total_bytes)
        ));
        Self { bar: progress(total_bytes), total_bytes, shown_at: Instant::now() }
    }

    fn add(&mut self, part: &Part) {
        let Part::Piece { bytes, .. } = part else { return };
        // The pieces also contain the lengths and versions of the records.
        let sent_bytes = self.total_bytes.min(self.bar.position() + bytes.len() as u64);
        self.bar.set_position(sent_bytes);
        if self.bar.is_hidden() && self.shown_at.elapsed() >= PROGRESS_INTERVAL {
            self.shown_at = Instant::now();
            note(format!("Uploaded {} of {}.", Size(sent_bytes), Size(self.total_bytes)));
        }
    }
}
