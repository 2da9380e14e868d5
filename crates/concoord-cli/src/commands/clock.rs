//! `concoord clock`: shows how far the clock of each member differs from the *agreed time*, which
//! is the time by the clocks of a majority.
//!
//! The *cluster's time* is the time in the last log entry. It does not go back by itself, so it
//! stands still after clocks that were ahead have been corrected. `concoord clock reset` sets it
//! back to the agreed time.

use std::time::Duration;

use concoord::{Client, ObjectName, Options as ClientOptions};
use concoord_protocol::address::Address;
use concoord_protocol::host::{HostFault, HostReport, Rounded};
use concoord_protocol::operation::Operation;
use serde_json::json;

use crate::cluster_calls::call;
use crate::exit::{EXIT_CODES, Exit, Failure, unexpected_answer};
use crate::member_statuses::first;
use crate::options::cluster::ClusterOptions;
use crate::options::parse::seconds;
use crate::output::{say_result, table};
use crate::text::host_status;
use crate::text::time::utc;

/// The command reports that the cluster's time is ahead of the clocks only from this difference on.
/// A smaller difference is normal, because healthy clocks may differ by half a second.
const AHEAD_MS_MIN: u64 = 1000;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    /// How long to wait for each reply
    #[arg(long, global = true, value_parser = seconds, value_name = "DURATION", default_value = "10s")]
    timeout: Duration,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Set the cluster's time back to the present, after most clocks were ahead
    ///
    /// Correct the clocks of the hosts first. Timers keep their due times. The command needs the
    /// cluster key.
    ///
    /// The reset affects neither `time.monotonic()` in methods nor fencing tokens. If you have revoked
    /// a client name while the time was ahead, new tokens with that name are refused until the real
    /// time reaches the time of the revocation. Give that program another client name.
    Reset,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    match options.action {
        None => show(options),
        Some(Action::Reset) => reset(options),
    }
}

fn show(options: &Options) -> Result<(), Failure> {
    let boot = options.cluster.bootstrap();
    let view = first(&boot, options.timeout)?.view.unwrap_or_default();
    let members = view.members.iter().map(|(member, _)| member);
    let hosts = host_status::ask(&boot, members, options.timeout);
    let latest = hosts.iter().map(|(_, report)| report).filter(|it| it.agreed_ms.is_some());
    let latest = latest.max_by_key(|report| report.entry_ms).ok_or_else(no_time)?;
    let agreed_ms = latest.agreed_ms.unwrap_or_default();
    let ahead = time_ahead(latest);

    let noun = options.cluster.noun();
    let mut text = format!("agreed time: {}", utc(agreed_ms));
    if let Some(ahead) = ahead {
        text += &format!(
            "\nTIME AHEAD  {noun}'s time stands still at {}, {} ahead. If the clocks are right now, \
             run `concoord clock reset`",
            utc(latest.entry_ms),
            Rounded(ahead)
        );
    }
    let time_ahead_seconds = ahead.unwrap_or_default().as_secs_f64();
    if options.cluster.open_folder().is_some() {
        let json = json!({ "agreed": utc(agreed_ms), "time_ahead_seconds": time_ahead_seconds });
        say_result(options.json, &json, &text);
        return Ok(());
    }
    let mut rows = vec![vec!["REPLICA".to_owned(), "CLOCK".to_owned()]];
    rows.extend(hosts.iter().map(|(address, report)| vec![address.to_string(), in_words(report)]));
    let clocks = hosts.iter().map(|(address, report)| {
        let ahead = match behind_voter(report) {
            Some((_, distance)) => Some(-distance.as_secs_f64()),
            None => report.agreed_ms.map(|_| report.clock_ahead_ms as f64 / 1000.0),
        };
        json!({ "address": address, "ahead_seconds": ahead })
    });
    let json = json!({
        "agreed": utc(agreed_ms),
        "time_ahead_seconds": time_ahead_seconds,
        "clocks": Vec::from_iter(clocks),
    });
    say_result(options.json, &json, &format!("{text}\n\n{}", table(&rows)));
    Ok(())
}

fn in_words(report: &HostReport) -> String {
    if let Some((other, distance)) = behind_voter(report) {
        return format!("{} behind {other}", Rounded(distance));
    }
    let distance = Rounded(Duration::from_millis(report.clock_ahead_ms.unsigned_abs()));
    match report.clock_ahead_ms {
        _ if report.agreed_ms.is_none() => "hears no majority".into(),
        0 => "agrees".into(),
        1.. => format!("{distance} ahead"),
        ..0 => format!("{distance} behind"),
    }
}

fn behind_voter(report: &HostReport) -> Option<(&Address, Duration)> {
    report.faults.iter().find_map(|fault| {
        let HostFault::ClocksApart(other, distance) = fault else { return None };
        Some((other, *distance))
    })
}

fn reset(options: &Options) -> Result<(), Failure> {
    let boot = options.cluster.bootstrap();
    let timeout = options.timeout;
    let client = Client::connect(&boot, ClientOptions { timeout, ..ClientOptions::default() })?;
    let member = client.status()?.replica;
    let (_, report) =
        host_status::ask(&boot, [&member].into_iter(), timeout).pop().ok_or_else(no_time)?;
    let agreed_ms = report.agreed_ms.ok_or_else(no_time)?;
    let mut back = Duration::ZERO;
    if time_ahead(&report).is_some() {
        let method = Operation::ResetClock.method();
        let result = call(&client, ObjectName::default(), method, vec![agreed_ms.into()], timeout)?;
        back = Duration::from_millis(result.to().ok_or_else(unexpected_answer)?);
    }
    let noun = options.cluster.noun();
    let text = if back.is_zero() {
        format!("nothing to reset: {noun}'s time follows the clocks, which show {}", utc(agreed_ms))
    } else {
        format!("{noun}'s time went back by {}, to {}", Rounded(back), utc(agreed_ms))
    };
    let json = json!({ "agreed": utc(agreed_ms), "back_seconds": back.as_secs_f64() });
    say_result(options.json, &json, &text);
    Ok(())
}

fn time_ahead(report: &HostReport) -> Option<Duration> {
    let ahead_ms = report.entry_ms.checked_sub(report.agreed_ms?)?;
    (ahead_ms >= AHEAD_MS_MIN).then(|| Duration::from_millis(ahead_ms))
}

fn no_time() -> Failure {
    let text =
        "no replica of this release has heard the clocks of a majority: see `concoord status`";
    Failure::new(Exit::NotReady, text)
}
