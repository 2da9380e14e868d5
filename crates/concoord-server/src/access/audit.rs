//! The audit log: one line of JSON for each refusal, operator's request, and change of members or
//! keys. The help of `concoord replica --audit-log` lists the events.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use concoord_auth::Identity;
use concoord_protocol::address::Address;
use jiff::Timestamp;
use serde_json::{Value as Json, json};

use crate::observe::escape;

/// Equal refusals are recorded once in this time, so that an attacker can't fill the disk.
const WINDOW: Duration = Duration::from_secs(10);

/// Maximum different refusals that are recorded in a window, for each client name and for all
/// connections without a client name together. Further ones are only counted.
const REFUSALS_MAX: usize = 100;

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// From this address, by TCP.
    Host(IpAddr),
    /// From the user with this id, by the Unix socket.
    User(u32),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(ip) => ip.fmt(f),
            Self::User(uid) => write!(f, "local uid {uid}"),
        }
    }
}

pub(crate) struct AuditLog {
    /// Without a file, the records go to the ordinary log.
    file: Option<PathBuf>,
    replica: Address,
    window: RefCell<Option<Window>>,
}

/// The refusals since `start`.
struct Window {
    start: Instant,
    /// Sources and reasons, by client name.
    recorded: BTreeMap<Option<String>, BTreeSet<(Source, String)>>,
    omitted: u64,
}

impl AuditLog {
    /// Fails if the file can't be written.
    pub(crate) fn open(file: Option<PathBuf>, replica: Address) -> io::Result<Self> {
        if let Some(path) = &file {
            append(path, "")?;
        }
        Ok(Self { file, replica, window: RefCell::default() })
    }

    /// Records a request that is passed on. It may still fail.
    pub(crate) fn request(&self, event: &str, identity: &Identity, source: Source, detail: &str) {
        self.write(event, Some(identity), Some(source), &detail.into());
    }

    /// Records the new members or keys of this replica, if there is a file. The ordinary log has its
    /// own lines for these changes.
    pub(crate) fn change(&self, event: &str, detail: &Json) {
        if self.file.is_some() {
            self.write(event, None, None, detail);
        }
    }

    /// Records a refusal, or only counts it.
    pub(crate) fn refusal(
        &self,
        event: &str,
        identity: Option<&Identity>,
        source: Source,
        reason: &str,
    ) {
        let mut window = self.window.borrow_mut();
        let window = window.get_or_insert_with(|| Window {
            start: Instant::now(),
            recorded: BTreeMap::new(),
            omitted: 0,
        });
        let name = identity.and_then(Identity::client_name).map(str::to_owned);
        let recorded = window.recorded.entry(name).or_default();
        if recorded.len() < REFUSALS_MAX && recorded.insert((source, reason.into())) {
            self.write(event, identity, Some(source), &reason.into());
        } else {
            window.omitted += 1;
        }
    }

    /// Ends the window when its time is over, and records how many refusals were omitted.
    pub(crate) fn tick(&self) {
        let ended = self.window.borrow_mut().take_if(|window| window.start.elapsed() >= WINDOW);
        if let Some(Window { omitted: omitted @ 1.., .. }) = ended {
            let mut record = self.record("refusals_omitted", None, None, &omitted.into());
            let seconds = WINDOW.as_secs();
            let meaning =
                format!("{omitted} further refusals in {seconds} s have no line of their own");
            if let Json::Object(fields) = &mut record {
                fields.insert("meaning".into(), meaning.into());
            }
            self.emit(&record);
        }
    }

    fn write(
        &self,
        event: &str,
        identity: Option<&Identity>,
        source: Option<Source>,
        detail: &Json,
    ) {
        self.emit(&self.record(event, identity, source, detail));
    }

    fn record(
        &self,
        event: &str,
        identity: Option<&Identity>,
        source: Option<Source>,
        detail: &Json,
    ) -> Json {
        json!({
            "time": format!("{:.3}", Timestamp::now()),
            "replica": self.replica,
            "event": event,
            "identity": identity.map(Identity::to_string),
            "address": source.as_ref().map(Source::to_string),
            "detail": detail,
        })
    }

    fn emit(&self, record: &Json) {
        let record = escape::json(&record.to_string());
        match self.file.as_ref().map(|path| append(path, &format!("{record}\n"))) {
            None => tracing::info!(target: "audit", "{record}"),
            Some(Err(error)) => tracing::error!(target: "audit", "{error}: {record}"),
            Some(Ok(())) => {}
        }
    }
}

/// Opens the file each time, so that logrotate can rename it without a signal.
fn append(path: &Path, text: &str) -> io::Result<()> {
    let file = File::options().append(true).create(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(|error| {
        io::Error::other(format!("the audit log {} can't be written: {error}", path.display()))
    })
}
