//! `concoord lock`, `semaphore` and `elect`: run a command while holding a lock, a permit or the
//! leadership.
//!
//! If the lock is lost, or may be lost, the command is ended, because its writes could conflict
//! with the writes of the next holder. Writes to replicated objects are safe in any case if the
//! command guards them by the fencing token. `supervise.rs` starts and ends the command, and passes
//! signals on.

use std::ffi::{OsStr, OsString};
use std::pin::pin;
use std::time::{Duration, Instant};

use concoord::tokio::{Client, ResourceGuard};
use concoord::{
    AcquireOptions, Arguments, Bootstrap, CallOptions, Error, ObjectName, Options as ClientOptions,
    REFUSED, ResourceKind, Value,
};
use rustix::process::Signal;
use tokio::time::timeout;

use crate::commands::supervise::Supervised;
use crate::exit::{Exit, Failure};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::{seconds, wait};
use crate::output::{note, text};
use crate::runtime::runtime;
use crate::signals::Signals;
use crate::text::holders::held_by;

/// Timeout for all calls except waiting for the lock.
const ANSWER: Duration = Duration::from_secs(60);

/// What to do with the command if the lock is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum IfLost {
    /// End it, together with all processes that it has started
    End,
    /// Let it continue, and print a warning
    Warn,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Common {
    /// Its name; created if it does not exist. If it begins with a dash: `-- NAME -- COMMAND`
    pub(crate) name: String,
    /// The command, after two dashes
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// How long to wait; 0 tries once [default: for ever]
    #[arg(long, value_parser = wait, value_name = "DURATION")]
    timeout: Option<Duration>,
    /// The time between SIGTERM and SIGKILL when the command is ended
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "5s")]
    grace: Duration,
    /// What to do with the command if the lock, permit or leadership is lost while it runs
    #[arg(long, value_enum, default_value = "end")]
    if_lost: IfLost,
}

/// Run a command while holding a lock
///
/// The command finds the fencing token in CONCOORD_TOKEN, the name of the lock in CONCOORD_NAME and
/// the replicas in CONCOORD_BOOT. If the lock is lost, the command and all processes that it has
/// started receive SIGTERM, and SIGKILL after the grace.
///
/// The lock counts as lost once the cluster has not answered for the session timeout. Waiting
/// commands get it in the order in which they asked.
///
/// These signals are passed on to the command: SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2,
/// SIGALRM, SIGTSTP and SIGCONT. If this process is killed, its helper `concoord supervise` ends the
/// command, and the cluster releases the lock after the session timeout. The command survives only if
/// both processes are killed together.
///
/// The exit code is normally the command's own, even if ConCoord uses the same number for an error. If
/// a signal has ended the command, the code is 128 plus the number of the signal.
#[derive(Debug, clap::Args)]
#[command(after_long_help = CODES)]
pub(crate) struct Lock {
    #[command(flatten)]
    pub(crate) common: Common,
}

/// Run a command while holding a permit of a semaphore
///
/// This is like `concoord lock`, but several commands can run at the same time.
#[derive(Debug, clap::Args)]
#[command(after_long_help = CODES)]
pub(crate) struct Semaphore {
    #[command(flatten)]
    common: Common,
    /// Number of permits; refused if the semaphore was created with another number [default: that
    /// of the existing semaphore, or 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    count: Option<u32>,
}

/// Run a command while being the leader of an election
///
/// This is like `concoord lock`, but others can see the value of the leader.
#[derive(Debug, clap::Args)]
#[command(after_long_help = CODES)]
pub(crate) struct Elect {
    #[command(flatten)]
    common: Common,
    /// What others see of the leader [default: the host name and the process id]
    #[arg(long)]
    value: Option<String>,
}

/// The exit codes of these commands, as their help shows them.
const CODES: &str = "\
Exit codes:
  that of COMMAND, or 128 plus the number of the signal that ended it
  2  bad arguments
  5  no replica answers
  8  refused, for example because the cluster does not support locks
 11  not acquired within the timeout; the command was not run
 12  lost while the command ran, which was ended
126  the command can't be run
127  there is no such command";

pub(crate) fn lock(options: &Lock, program: &[OsString]) -> Result<u8, Failure> {
    hold(&options.common, program, ResourceKind::Lock, None, Value::None)
}

pub(crate) fn semaphore(options: &Semaphore, program: &[OsString]) -> Result<u8, Failure> {
    hold(&options.common, program, ResourceKind::Semaphore, options.count, Value::None)
}

pub(crate) fn elect(options: &Elect, program: &[OsString]) -> Result<u8, Failure> {
    let value = options
        .value
        .clone()
        .unwrap_or_else(|| format!("{}:{}", concoord_os::host_name(), std::process::id()));
    hold(&options.common, program, ResourceKind::Election, None, Value::Str(value))
}

impl Common {
    /// Returns the command. Removes the dashes before it, which clap keeps if NAME has dashes, too.
    pub(crate) fn command(&self) -> &[OsString] {
        match self.command.as_slice() {
            [dashes, command @ ..] if dashes == "--" && !command.is_empty() => command,
            command => command,
        }
    }
}

/// Runs the command while it holds an object of that kind. `count` is the number of permits of a
/// semaphore, and `value` what others see of the holder.
fn hold(
    options: &Common,
    program: &[OsString],
    kind: ResourceKind,
    count: Option<u32>,
    value: Value,
) -> Result<u8, Failure> {
    runtime()?.block_on(async {
        let mut signals = Signals::new()?;
        let start = Instant::now();
        let client = tokio::select! {
            client = connect(options) => client?,
            signal = signals.ending() => return Ok(by_signal(signal)),
        };
        let timeout = options.timeout.map(|it| it.saturating_sub(start.elapsed()));
        let how = AcquireOptions { timeout, value };
        let guard = tokio::select! {
            guard = acquire(&client, options, kind, count, &how) => guard?,
            // The end of the session also cancels the waiting call.
            signal = signals.ending() => {
                client.close().await;
                return Ok(by_signal(signal));
            }
        };
        let Some(guard) = guard else {
            report_timeout(&client, options, kind).await;
            client.close().await;
            return Ok(Exit::NotAcquired as u8);
        };
        let ended = run_under(&guard, options, program, &mut signals).await;
        // A lost lock may belong to another holder by now.
        if !matches!(ended, Ok(None)) {
            release(guard, options).await;
        }
        client.close().await;
        Ok(ended?.unwrap_or(Exit::Lost as u8))
    })
}

/// Connects. A timeout that the user has given also covers an outage.
async fn connect(options: &Common) -> Result<Client, Error> {
    let bootstrap: Bootstrap = options.cluster.bootstrap().parse()?;
    if let Some(timeout) = options.timeout.filter(|it| !it.is_zero()) {
        let waiting = ClientOptions { timeout: timeout.max(REFUSED), ..ClientOptions::default() };
        Client::connect_to(bootstrap.clone().patient(), waiting).await?.close().await;
    }
    Client::connect_to(bootstrap, ClientOptions { timeout: ANSWER, ..ClientOptions::default() })
        .await
}

/// Prints that the object could not be acquired in time, and who holds it.
async fn report_timeout(client: &Client, options: &Common, kind: ResourceKind) {
    let holders = match call(client, options, kind, "__concoorddescribe__", vec![]).await {
        Ok(description) => held_by(&description),
        // The message is useful without them, too.
        Err(_) => String::new(),
    };
    let class = kind.class().rsplit('.').next().unwrap_or_default();
    note(format!(
        "concoord: could not acquire the {} {:?} within {} s{holders}",
        class.to_lowercase(),
        options.name,
        options.timeout.unwrap_or_default().as_secs_f64()
    ));
}

/// Calls a method of the lock, semaphore or election itself.
async fn call(
    client: &Client,
    options: &Common,
    kind: ResourceKind,
    method: &str,
    positional: Vec<Value>,
) -> Result<Value, Error> {
    let object = ObjectName { class: kind.class().into(), name: options.name.clone() };
    let call_options = CallOptions { object: Some(object), ..CallOptions::default() };
    client.call_as(&call_options, method, &Arguments { positional, keyword: vec![] }, ANSWER).await
}

/// Returns `None` if others held it until the timeout.
async fn acquire(
    client: &Client,
    options: &Common,
    kind: ResourceKind,
    count: Option<u32>,
    how: &AcquireOptions,
) -> Result<Option<ResourceGuard>, Failure> {
    if let Some(count) = count {
        let arguments = vec![Value::Int(count.into())];
        call(client, options, kind, "__concoordcreate__", arguments).await.map_err(refused)?;
    }
    Ok(client.resource(kind, &options.name).acquire(how).await?)
}

/// Converts an error. A `LimitError` means that the semaphore has another number of permits.
fn refused(error: Error) -> Failure {
    if let Error::Raised(exception) = &error
        && exception.name == "LimitError"
    {
        let message = exception.args.first().map_or_else(String::new, text);
        return Failure::new(Exit::Refused, message);
    }
    error.into()
}

async fn release(guard: ResourceGuard, options: &Common) {
    // If this fails or takes too long, the end of the session releases it.
    if let Ok(Err(error)) = timeout(options.grace, guard.release()).await {
        note(format!(
            "concoord: {:?} could not be released ({error}); the end of the session releases it",
            options.name
        ));
    }
}

/// Runs the command until it ends. Returns its exit code; `None` if it was ended because the lock
/// was lost.
async fn run_under(
    guard: &ResourceGuard,
    options: &Common,
    program: &[OsString],
    signals: &mut Signals,
) -> Result<Option<u8>, Failure> {
    let token = guard.token().to_string();
    let boot = options.cluster.bootstrap();
    let environment: [(&str, &OsStr); 3] = [
        ("CONCOORD_TOKEN", token.as_ref()),
        ("CONCOORD_NAME", options.name.as_ref()),
        ("CONCOORD_BOOT", boot.as_ref()),
    ];
    let mut command = Supervised::start(program, options.command(), environment, options.grace)?;
    let mut lost = pin!(guard.lost());
    let mut is_watched = true;
    loop {
        let received = tokio::select! {
            code = command.ended() => return Ok(Some(code)),
            received = signals.next() => Some(received),
            () = &mut lost, if is_watched => None,
        };
        // Check this before passing a signal on: this process may have been stopped for longer than
        // the session timeout.
        if is_watched && guard.is_lost() {
            note(format!(
                "concoord: {:?} is lost, or may be lost: the cluster has not answered for the \
                 session timeout; {}",
                options.name,
                match options.if_lost {
                    IfLost::End => "ending the command",
                    IfLost::Warn => "the command continues",
                }
            ));
            if options.if_lost == IfLost::End {
                command.end(options.grace).await;
                return Ok(None);
            }
            // The user knows about it. From now on only the end of the command matters.
            is_watched = false;
        }
        if let Some(received) = received {
            command.pass_on(received);
        }
    }
}

fn by_signal(signal: Signal) -> u8 {
    u8::try_from(128 + signal.as_raw()).unwrap_or(Exit::Failed as u8)
}
