//! `concoord top`: shows what takes the time of a worker.

use std::cmp::Reverse;
use std::time::Duration;

use concoord::{Error, without_folder_addresses};
use concoord_json::activity_to_json;
use concoord_protocol::activity::Activity;
use concoord_protocol::address::Address;
use concoord_protocol::message::{Answer, Request};
use concoord_protocol::quota::Size;
use concoord_server::observe::escape;
use serde_json::Value as Json;

use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::member_statuses;
use crate::options::cluster::{ClusterOptions, with_address};
use crate::options::parse::seconds;
use crate::output::{grouped, say_result, titled};
use crate::replica_connection::ReplicaConnection;
use crate::text::time::in_words;

/// The table shows at most this many methods. The JSON output has all methods.
const METHODS_MAX: usize = 20;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Show the worker of the replica at this address [default: the leader]
    #[arg(long, value_name = "ADDRESS:PORT")]
    member: Option<Address>,
    /// For how long to measure
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "2s")]
    interval: Duration,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// How long to wait for each reply
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "10s")]
    timeout: Duration,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let timeout = options.timeout;
    let is_folder = options.cluster.open_folder().is_some();
    if is_folder && options.member.is_some() {
        return Err(Failure::usage("--member is for a cluster: omit it for a folder"));
    }
    let boot = find_member(&options.cluster.bootstrap(), options.member.as_ref(), timeout)?;
    let before = ask(&boot, timeout)?;
    std::thread::sleep(options.interval);
    let interval = Interval { before, after: ask(&boot, timeout)? };
    let mut json = activity_to_json(&interval.after);
    if let Json::Object(fields) = &mut json {
        fields.insert("busy_share".into(), interval.share(|it| it.busy).into());
        fields.retain(|name, _| !is_folder || name != "replica");
    }
    let parts = [interval.summary(), interval.methods(), sizes(&interval.after)];
    say_result(options.json, &json, &parts.join("\n\n"));
    Ok(())
}

/// Returns the bootstrap of that member, or else of the leader.
pub(crate) fn find_member(
    boot: &str,
    member: Option<&Address>,
    timeout: Duration,
) -> Result<String, Failure> {
    let status = member_statuses::first(boot, timeout)?;
    let view = status.view.as_ref();
    let view =
        view.ok_or_else(|| Failure::new(Exit::NotReady, member_statuses::reason(&status)))?;
    let leader = status.leader.and_then(|id| view.member(id)).unwrap_or(&status.replica);
    Ok(with_address(boot, member.unwrap_or(&leader.address)))
}

pub(crate) fn ask(boot: &str, timeout: Duration) -> Result<Activity, Failure> {
    let mut connection = ReplicaConnection::open(boot, timeout)?;
    connection.send(&Request::Activity).map_err(Failure::failed)?;
    loop {
        if let Answer::Activity(activity) = connection.receive(timeout).map_err(Failure::failed)? {
            return Ok(*activity.map_err(Error::Refusal)?);
        }
    }
}

struct Interval {
    before: Activity,
    after: Activity,
}

impl Interval {
    fn seconds(&self) -> f64 {
        self.after.uptime.saturating_sub(self.before.uptime).as_secs_f64().max(0.001)
    }

    /// Returns by which fraction of the interval a time has grown.
    fn share(&self, time: impl Fn(&Activity) -> Duration) -> f64 {
        (time(&self.after).saturating_sub(time(&self.before)).as_secs_f64() / self.seconds())
            .min(1.0)
    }

    fn summary(&self) -> String {
        let Activity { replica, uptime, running, waiting, refused, .. } = &self.after;
        let replica = without_folder_addresses(&replica.to_string());
        let running = running.iter().filter(|it| !it.age.is_zero());
        let running = running.map(|it| format!("Now {}.", escape::line(&it.to_string())));
        let first = format!(
            "The worker of {replica} is {:.0}% busy. Waiting for it: {}. Refused for overload: {} in {}.",
            100.0 * self.share(|it| it.busy),
            grouped(*waiting),
            grouped(*refused),
            in_words(uptime.as_secs()),
        );
        [first].into_iter().chain(running).collect::<Vec<_>>().join("\n")
    }

    /// Ranks the methods by their time in the interval, and then by that since the start.
    fn methods(&self) -> String {
        let mut rows = Vec::new();
        for (name, time) in &self.after.methods {
            let of = |activity: &Activity| activity.methods.get(name).copied().unwrap_or_default();
            let percent = (100.0 * self.share(|it| of(it).total)).round() as u64;
            let rate = time.count.saturating_sub(of(&self.before).count) as f64 / self.seconds();
            let times = [time.total, time.mean().unwrap_or_default(), time.longest];
            let mut row = vec![name.to_string()];
            row.extend([percent, rate.round() as u64, time.count].map(grouped));
            row.extend(times.map(|time| format!("{time:.1?}")));
            rows.push((Reverse((percent, time.total)), row));
        }
        rows.sort();
        let titles = ["METHOD", "BUSY %", "CALLS/S", "CALLS", "TOTAL", "MEAN", "LONGEST"];
        titled(&titles, rows.into_iter().take(METHODS_MAX).map(|(_, row)| row))
    }
}

fn sizes(Activity { class_bytes, largest, .. }: &Activity) -> String {
    let mut classes: Vec<_> = class_bytes.iter().collect();
    classes.sort_by_key(|(_, bytes)| Reverse(**bytes));
    let classes =
        classes.into_iter().map(|(class, bytes)| vec![class.clone(), Size(*bytes).to_string()]);
    let objects = largest.as_ref().map_or_else(
        || "The replica is still looking for its largest objects.".into(),
        |all| {
            let rows = all.iter().map(|(it, bytes)| vec![it.to_string(), Size(*bytes).to_string()]);
            titled(&["LARGEST OBJECTS", "STORED"], rows)
        },
    );
    format!("{}\n\n{objects}", titled(&["CLASS", "STORED"], classes))
}
