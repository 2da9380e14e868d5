//! Log records: as text to standard error, and as JSON lines to a `concoord logger`.
//!
//! ```text
//! any thread ─ record ─▶ bounded queue ─▶ thread `logger` ─ TCP ─▶ concoord logger
//! ```
//!
//! A replica never waits for its logger. If the queue is full, records are dropped. The next record
//! that is sent contains the number of dropped ones.

use std::io::{self, IsTerminal, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{DefaultFields, Format, FormatEvent, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt};

use crate::observe::escape;

/// The environment variable that filters records: `debug`, or by target, as in
/// `info,concoord_core=trace`.
pub const FILTER_VARIABLE: &str = "CONCOORD_LOG";

const FILTER_ADVICE: &str =
    "write error, warn, info, debug or trace, or levels by target such as info,worker=debug";

/// How the targets of ConCoord's own records begin.
const TARGETS: [&str; 4] = ["audit", "concoord", "raft", "worker"];

/// Maximum number of queued records: debug records of some seconds, usually a few MiB.
const QUEUE_RECORDS_MAX: usize = 8192;

/// Maximum length of a line that `concoord logger` prints, in bytes.
pub const LINE_BYTES_MAX: usize = 64 << 10;

/// How long connecting to the logger, or writing to it, may take.
const LOGGER_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause before the logger is tried again.
const RETRY: Duration = Duration::from_millis(500);

/// How long the end of the program waits until queued records are sent.
const FLUSH: Duration = Duration::from_millis(200);

/// When dropped, waits a moment until queued records are sent to the logger.
#[must_use]
#[derive(Debug)]
pub struct Guard {
    queue: SyncSender<Vec<u8>>,
    ended: Receiver<()>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        // An empty record ends the thread.
        if self.queue.try_send(Vec::new()).is_ok() {
            self.ended.recv_timeout(FLUSH).unwrap_or_default();
        }
    }
}

/// Starts logging for the whole process, to standard error and to the logger at `host:port`, if
/// there is one. The records for the logger contain the name `replica`.
///
/// # Errors
/// If [`FILTER_VARIABLE`] is invalid, if logging has been started before, or if the thread can't be
/// started.
pub fn start(debug: bool, logger: Option<&str>, replica: &str) -> io::Result<Option<Guard>> {
    let (filter, unknown) =
        filter(debug, &concoord_os::variable(FILTER_VARIABLE).unwrap_or_default())?;
    // Its records may quote an answer of S3, which may contain credentials.
    let filter = filter.with_target("object_store", LevelFilter::OFF);
    let to_terminal = fmt::layer()
        .fmt_fields(EscapedFields)
        .event_format(ShortTargets)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none())
        .with_filter(filter.clone());
    let (to_logger, guard) = match logger {
        Some(address) => {
            let (layer, guard) = to_logger(address.into(), replica.into())?;
            (Some(layer.with_filter(filter)), Some(guard))
        }
        None => (None, None),
    };
    Registry::default().with(to_terminal).with(to_logger).try_init().map_err(io::Error::other)?;
    for word in unknown {
        tracing::warn!("{word:?} in {FILTER_VARIABLE} is no level: {FILTER_ADVICE}");
    }
    Ok(guard)
}

/// Starts logging for a command that runs a replica only for a moment: prints the texts of warnings and
/// errors to standard error.
///
/// # Errors
/// If logging has been started before.
pub fn start_for_warnings() -> io::Result<()> {
    let to_terminal = fmt::layer()
        .fmt_fields(EscapedFields)
        .with_writer(io::stderr)
        .with_ansi(false)
        .without_time()
        .with_level(false)
        .with_target(false)
        .with_filter(LevelFilter::WARN);
    Registry::default().with(to_terminal).try_init().map_err(io::Error::other)
}

/// Formats a line with the target `concoord` in place of the path of a Rust module, which means nothing
/// to an operator. Debug records keep the path.
struct ShortTargets;

impl<S: Subscriber + for<'a> LookupSpan<'a>> FormatEvent<S, EscapedFields> for ShortTargets {
    fn format_event(
        &self,
        context: &FmtContext<'_, S, EscapedFields>,
        mut to: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        let target = event.metadata().target();
        let format = Format::default().with_ansi(to.has_ansi_escapes());
        if *event.metadata().level() > Level::INFO || !target.starts_with("concoord") {
            return format.format_event(context, to, event);
        }
        let mut line = String::new();
        format.format_event(context, Writer::new(&mut line), event)?;
        to.write_str(&line.replacen(target, "concoord", 1))
    }
}

/// Formats a record as text. It may quote clients and methods, so this escapes it, and indents its
/// further lines, which could otherwise pass for records of their own.
struct EscapedFields;

impl FormatFields<'_> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut to: Writer<'_>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        to.write_str(&escape::lines(&text).replace('\n', "\n    "))
    }
}

/// Parses the value of [`FILTER_VARIABLE`]. Also returns its words that are probably wrong levels.
fn filter(debug: bool, text: &str) -> io::Result<(Targets, Vec<String>)> {
    let (mut filter, mut unknown) = (Targets::new(), Vec::new());
    // `docker --env-file` keeps a comment in the value.
    let entries = text.split('#').next().unwrap_or_default().replace(' ', "");
    for entry in entries.split(',').filter(|entry| !entry.is_empty()) {
        filter = match (entry.split_once('='), level(entry)) {
            (Some((target, name)), _) => {
                let flaw =
                    format!("{FILTER_VARIABLE}={text:?} is not a valid filter: {FILTER_ADVICE}");
                filter.with_target(target, level(name).ok_or_else(|| io::Error::other(flaw))?)
            }
            (None, Some(level)) => filter.with_default(level),
            (None, None) => {
                if !TARGETS.iter().any(|target| entry.starts_with(target)) {
                    unknown.push(entry.to_owned());
                }
                filter.with_target(entry, LevelFilter::TRACE)
            }
        };
    }
    if filter.default_level().is_none() && (!unknown.is_empty() || filter.iter().next().is_none()) {
        filter = filter.with_default(if debug { LevelFilter::DEBUG } else { LevelFilter::INFO });
    }
    Ok((filter, unknown))
}

/// Parses a level in any case, also one of Python's `logging`.
fn level(name: &str) -> Option<LevelFilter> {
    match name.to_ascii_lowercase().as_str() {
        "critical" | "fatal" => Some(LevelFilter::ERROR),
        "warning" => Some(LevelFilter::WARN),
        "notset" => Some(LevelFilter::TRACE),
        name => name.parse().ok(),
    }
}

fn to_logger<S>(address: String, replica: String) -> io::Result<(impl Layer<S> + use<S>, Guard)>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    let (queue, records) = sync_channel::<Vec<u8>>(QUEUE_RECORDS_MAX);
    // Nothing is sent over this channel. It disconnects when the thread ends.
    let (end, ended) = sync_channel(1);
    let dropped = Arc::new(AtomicU64::new(0));
    let mut link = Link { address, replica, stream: None, dropped: Arc::clone(&dropped) };
    thread::Builder::new().name("logger".into()).spawn(move || {
        for record in records.into_iter().take_while(|record| !record.is_empty()) {
            // Try again until the logger has the record. Meanwhile the queue fills.
            while link.send(&record).is_err() {
                thread::sleep(RETRY);
            }
        }
        drop(end);
    })?;
    let guard = Guard { queue: queue.clone(), ended };
    let layer = fmt::layer()
        .json()
        .flatten_event(true)
        .with_writer(move || Queue { records: queue.clone(), dropped: Arc::clone(&dropped) });
    Ok((layer, guard))
}

/// The writer of the log layer. Each `write` takes one record and never blocks.
struct Queue {
    records: SyncSender<Vec<u8>>,
    dropped: Arc<AtomicU64>,
}

impl Write for Queue {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        if self.records.try_send(record.to_vec()).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        Ok(record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The connection to the logger. It must not log anything: the records would come back to it.
struct Link {
    address: String,
    replica: String,
    stream: Option<TcpStream>,
    dropped: Arc<AtomicU64>,
}

impl Link {
    fn send(&mut self, record: &[u8]) -> io::Result<()> {
        // Keep the stream only if this record is sent.
        let mut stream = match self.stream.take().filter(is_open) {
            Some(stream) => stream,
            None => connect(&self.address)?,
        };
        // The record is a JSON object. Insert two keys before its own.
        let dropped = self.dropped.swap(0, Ordering::Relaxed);
        let mut line = format!("{{\"replica\":\"{}\",", self.replica);
        if dropped > 0 {
            line += &format!("\"dropped\":{dropped},");
        }
        let rest = record.strip_prefix(b"{").unwrap_or(record);
        line += &escape::json(&String::from_utf8_lossy(rest));
        let sent = stream.write_all(line.as_bytes());
        if sent.is_ok() {
            self.stream = Some(stream);
        } else {
            // The next attempt reports them.
            self.dropped.fetch_add(dropped, Ordering::Relaxed);
        }
        sent
    }
}

fn connect(address: &str) -> io::Result<TcpStream> {
    let mut addresses = address.to_socket_addrs()?;
    let stream = addresses
        .find_map(|address| TcpStream::connect_timeout(&address, LOGGER_TIMEOUT).ok())
        .ok_or(io::ErrorKind::ConnectionRefused)?;
    stream.set_write_timeout(Some(LOGGER_TIMEOUT))?;
    Ok(stream)
}

/// Returns whether the logger still listens. Without this check, the next record could get lost.
fn is_open(stream: &TcpStream) -> bool {
    match recv(stream, &mut [0_u8], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
        Ok((_, bytes)) => bytes > 0,
        Err(error) => error == Errno::AGAIN,
    }
}

#[cfg(test)]
mod tests;
