//! `concoord quota`: shows the quotas of a cluster with its usage, and changes them.

use std::time::Duration;

use concoord::{Client, Options as ClientOptions};
use concoord_protocol::events::{EventUsage, KEEP_KEYWORD, LIMIT_KEYWORD};
use concoord_protocol::message::{Answer, Request};
use concoord_protocol::operation::Operation;
use concoord_protocol::quota::{ChosenQuotas, Quota, QuotaStatus, Refusing, Size};

use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::options::cluster::{ClusterOptions, with_address};
use crate::options::parse::{quota, seconds};
use crate::options::units::{retention_or_zero, warn_if_tiny};
use crate::output::{grouped, say_result, table};
use crate::replica_connection::ReplicaConnection;
use crate::text::archive_status::retention;
use crate::text::time::in_words;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Set how much the cluster may store, such as 20GiB
    ///
    /// Above this quota or the memory quota, the cluster refuses calls that create a Python object, a
    /// counter or a bounded queue, and built-in methods that store a value. Above 1.25 times a quota,
    /// it refuses all writes to Python objects, including `Schedule`, `RateLimiter` and the classes of
    /// `concoord.threadingobject`. It never refuses reads, timers, removals, resets with arguments of
    /// up to 256 bytes, or calls of existing counters and of built-in locks.
    #[arg(long, value_parser = quota, value_name = "SIZE")]
    quota: Option<u64>,
    /// Set how much memory its data may take on each replica
    ///
    /// Built-in objects, objects of Rust classes and events count with their bytes, plus 550 bytes for
    /// each item. A Python object counts only if its pickle exceeds 896 KiB, and then with 12 times
    /// that size. If a replica has no data folder, the pickles of all objects count, too.
    #[arg(long, value_parser = quota, value_name = "SIZE")]
    memory_quota: Option<u64>,
    /// Set how many bytes of events it keeps of hosted objects, and also of the others. It limits the
    /// list of built-in objects with readers, too: the objects that don't fit lose their readers
    ///
    /// A new cluster keeps 32MiB, and the minimum is 64KiB. An event counts as the size of its value
    /// and of its object's name, plus 256 bytes. Events also count towards both quotas.
    #[arg(long, value_parser = quota, value_name = "SIZE")]
    events: Option<u64>,
    /// Set the age at which events are dropped, such as 30d; 0 drops them only for space
    #[arg(long, value_parser = retention_or_zero, value_name = "DURATION")]
    events_keep: Option<Duration>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// How long to wait for each reply
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "10s")]
    timeout: Duration,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let (boot, timeout) = (options.cluster.bootstrap(), options.timeout);
    let client = Client::connect(&boot, ClientOptions { timeout, ..ClientOptions::default() })?;
    let chosen = ChosenQuotas { stored: options.quota, memory: options.memory_quota };
    warn_of_tiny_quotas(chosen);
    warn_if_tiny("--events", options.events, "readers will miss events");
    if chosen != ChosenQuotas::default()
        || options.events.is_some()
        || options.events_keep.is_some()
    {
        let mut arguments = chosen.to_arguments();
        arguments.keyword.extend(options.events.map(|bytes| (LIMIT_KEYWORD.into(), bytes.into())));
        if let Some(keep) = options.events_keep {
            arguments.keyword.push((
                KEEP_KEYWORD.into(),
                i64::try_from(keep.as_millis()).unwrap_or(i64::MAX).into(),
            ));
        }
        client.call(Operation::SetQuotas.method(), &arguments)?;
    }
    // The replica that has answered the call has applied the change.
    let member = client.status()?.replica;
    let status = ask(&with_address(&boot, &member.address), timeout)?.ok_or_else(|| {
        Failure::new(Exit::NotReady, "the cluster is still measuring its data: try again")
    })?;
    let keep = retention(&boot, &member, timeout).and_then(|it| it.events_keep);
    let mut json = concoord_json::quotas_to_json(&status);
    if let (Some(fields), Some(keep)) = (json.as_object_mut(), keep) {
        fields.insert("events_keep_seconds".into(), keep.as_secs_f64().into());
    }
    say_result(options.json, &json, &to_table(&status, keep));
    Ok(())
}

/// Asks a replica that knows the request. Returns `None` if its cluster has no quotas.
pub(crate) fn ask(boot: &str, timeout: Duration) -> Result<Option<QuotaStatus>, Failure> {
    let mut connection = ReplicaConnection::open(boot, timeout)?;
    connection.send(&Request::Quotas).map_err(Failure::failed)?;
    loop {
        if let Answer::Quotas(status) = connection.receive(timeout).map_err(Failure::failed)? {
            return Ok(status);
        }
    }
}

pub(crate) fn warn_of_tiny_quotas(chosen: ChosenQuotas) {
    for quota in Quota::ALL {
        warn_if_tiny(quota.option(), chosen.of(quota), "writes will be refused");
    }
}

/// Returns the line for `concoord status`.
pub(crate) fn to_line(status: &QuotaStatus, has_full_disk: bool) -> String {
    let [stored, memory] = Quota::ALL.map(|quota| {
        let (used, limit) = (Size(status.usage.of(quota)), Size(status.limits.of(quota)));
        format!("{} {used} of {limit}", quota.name())
    });
    let is_within = Quota::ALL.iter().all(|it| status.usage.of(*it) <= status.limits.of(*it));
    match refusal(status.refusing) {
        Some(refusal) if is_within && has_full_disk => {
            format!("DISKS NEARLY FULL  {stored}, {memory}: {refusal}")
        }
        None => format!("quotas: {stored}, {memory}"),
        Some(refusal) => format!("OVER QUOTA  {stored}, {memory}: {refusal}"),
    }
}

fn to_table(status: &QuotaStatus, keep: Option<Duration>) -> String {
    let mut rows = vec![["", "USED", "QUOTA", "%"].map(str::to_owned).to_vec()];
    for quota in Quota::ALL {
        let (used, limit) = (status.usage.of(quota), status.limits.of(quota));
        let percent = used.saturating_mul(100) / limit.max(1);
        let sizes = [used, limit].map(|bytes| Size(bytes).to_string());
        rows.push([&[quota.name().into()], &sizes[..], &[grouped(percent)]].concat());
    }
    let refusal = refusal(status.refusing).unwrap_or("no calls are refused");
    let EventUsage { limit, hosted, built_in, publishers } = status.events;
    let [limit, hosted, built_in, publishers] = [limit, hosted, built_in, publishers].map(Size);
    let age =
        keep.map(|keep| format!(", and for {}", in_words(keep.as_secs()))).unwrap_or_default();
    let events = format!(
        "events: {hosted} of hosted objects, {built_in} of others, {publishers} for publishers; \
         at most {limit} each{age}"
    );
    format!("{}\n\n{events}\n{} records; {refusal}", table(&rows), grouped(status.records))
}

const fn refusal(refusing: Refusing) -> Option<&'static str> {
    match refusing {
        Refusing::Nothing => None,
        Refusing::Additions => Some("calls that add data or objects are refused"),
        Refusing::Writes => {
            Some("calls that add data are refused, and so are all writes to your own classes")
        }
    }
}
