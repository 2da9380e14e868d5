//! What takes the time of a worker, for `concoord top` and the console.

use concoord_protocol::activity::{Activity, Running};
use concoord_protocol::retention::ArchiveStatus;
use concoord_protocol::value::Value;
use serde_json::{Value as Json, json};

use crate::history_json::time_to_json;

/// Returns the activity, with the most expensive method first.
#[must_use]
pub fn activity_to_json(activity: &Activity) -> Json {
    let mut methods: Vec<_> = activity.methods.iter().collect();
    methods.sort_by_key(|(_, time)| std::cmp::Reverse(time.total));
    let methods = methods.into_iter().map(|(name, time)| {
        json!({
            "class": name.class,
            "method": name.method,
            "calls": time.count,
            "seconds": time.total.as_secs_f64(),
            "longest_seconds": time.longest.as_secs_f64(),
        })
    });
    let largest = activity.largest.as_ref().map(|objects| {
        let sized = objects.iter();
        sized.map(|(it, bytes)| json!({ "class": it.class, "name": it.name, "bytes": bytes }))
    });
    json!({
        "replica": activity.replica,
        "uptime_seconds": activity.uptime.as_secs_f64(),
        "busy_seconds": activity.busy.as_secs_f64(),
        "running": activity.running.as_ref().map(running_to_json),
        "methods": methods.collect::<Json>(),
        "waiting_calls": activity.waiting,
        "refused_calls": activity.refused,
        "objects_with_failed_timers": activity.failed_timers,
        "archive": activity.archive.as_ref().map(archive_to_json),
        "restrictions": restrictions_to_json(activity),
        "class_bytes": activity.class_bytes,
        "largest_objects": largest.map(Iterator::collect::<Json>),
    })
}

fn running_to_json(Running { unit, caller, age }: &Running) -> Json {
    let caller = caller.as_ref();
    json!({
        "kind": format!("{:?}", unit.kind).to_lowercase(),
        "class": unit.object.class,
        "name": unit.object.name,
        "method": unit.method,
        "caller": caller.map(|it| json!({ "token": it.client_name, "host": it.host, "program": it.program })),
        "seconds": age.as_secs_f64(),
    })
}

/// Returns the penalties and the blocks.
#[must_use]
pub fn restrictions_to_json(Activity { restrictions, clock_ms, .. }: &Activity) -> Vec<Json> {
    let penalties = restrictions.penalties.iter().map(|it| {
        let state = match (it.is_blocked, it.has_short_limit) {
            (true, _) => "blocked",
            (false, true) => "short limit",
            (false, false) => "has crashed",
        };
        (
            &it.method,
            None,
            state,
            Some(it.skips),
            Some(it.until_ms.saturating_sub(*clock_ms) / 1000),
        )
    });
    let blocks =
        restrictions.blocks.iter().map(|it| (&it.method, it.name.as_ref(), "blocked", None, None));
    let described = penalties.chain(blocks).map(|(method, name, state, skips, seconds)| {
        json!({
            "class": method.class,
            "method": method.method,
            "name": name,
            "state": state,
            "skips": skips,
            "seconds_left": seconds,
        })
    });
    described.collect()
}

/// A timer that has raised an exception, or was skipped.
pub struct FailedTimer {
    /// The class of its object.
    pub class: String,
    /// The name of its object.
    pub name: String,
    /// Its number.
    pub number: u64,
    /// Its method.
    pub method: String,
    /// When it has failed, in milliseconds since 1970.
    pub failed_ms: u64,
    /// The class and the message of the exception.
    pub error: String,
}

impl FailedTimer {
    /// Reads a page of the operation `ListFailedTimers`.
    #[must_use]
    pub fn of_page(page: &Value) -> Option<Vec<Self>> {
        let mut all = Vec::new();
        for object in page.to::<Vec<Vec<&Value>>>()? {
            let [class, name, timers] = object[..] else { return None };
            for timer in timers.to::<Vec<Vec<&Value>>>()? {
                let [number, method, failed_ms, error] = timer[..] else { return None };
                all.push(Self {
                    class: class.to()?,
                    name: name.to()?,
                    number: number.to()?,
                    method: method.to()?,
                    failed_ms: failed_ms.to()?,
                    error: error.to()?,
                });
            }
        }
        Some(all)
    }

    /// Returns it as JSON.
    #[must_use]
    pub fn to_json(&self) -> Json {
        json!({
            "class": self.class,
            "name": self.name,
            "number": self.number,
            "method": self.method,
            "failed_at": time_to_json(self.failed_ms),
            "error": self.error,
        })
    }
}

/// Returns the JSON of the archive of a replica.
#[must_use]
pub fn archive_to_json(archive: &ArchiveStatus) -> Json {
    json!({
        "url": archive.url,
        "interval_seconds": archive.interval.as_secs_f64(),
        "lag_seconds": archive.lag.map(|lag| lag.as_secs_f64()),
        "problem": archive.problem,
    })
}
