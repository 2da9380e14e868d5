//! `concoord status` for a folder, which has neither an address nor members.

use std::iter::once;
use std::path::Path;
use std::time::Duration;

use concoord::{Status, without_folder_addresses};
use concoord_protocol::quota::Refusing;
use concoord_server::observe::escape;
use serde_json::{Value as Json, json};

use crate::commands::quota;
use crate::exit::Failure;
use crate::member_statuses::{Answered, show_cluster};
use crate::output::{grouped, say_result};
use crate::text::class_list::classes_in_words;
use crate::text::host_status::{self, Verdict};
use crate::text::{differences, disk_status, history_status, token_status};

/// Prints the status of the open folder at that path, which `boot` reaches.
pub(super) fn show(
    path: &Path,
    boot: &str,
    timeout: Duration,
    as_json: bool,
) -> Result<(), Failure> {
    show_cluster(boot, timeout, |_, classes, answers| {
        if let [(.., Ok(status))] = answers {
            let (json, text) = describe(path, boot, timeout, classes, answers, status);
            say_result(as_json, &json, &text);
        }
    })
}

/// Returns the status as JSON and as text. `answers` has only the answer of the folder's replica, which
/// is `status`.
fn describe(
    path: &Path,
    boot: &str,
    timeout: Duration,
    classes: Option<&[String]>,
    answers: &[Answered<'_>],
    status: &Status,
) -> (Json, String) {
    let replica = &status.replica;
    let quotas = quota::ask(boot, timeout).ok().flatten();
    let disks = disk_status::ask(boot, once(replica), timeout);
    let differences = differences::ask(boot, once(replica), timeout);
    let tokens = token_status::ask(boot, once(replica), timeout);
    let histories = history_status::ask(boot, once((replica, status)), timeout);
    let verdict = Verdict::new(answers, &host_status::ask(boot, once(replica), timeout));

    let health = if status.ready { "health: serves calls" } else { "DOWN  serves no calls" };
    let mut lines = vec![health.to_owned()];
    lines.extend(verdict.faults().map(|(_, text)| format!("FAULT  {}", escape::line(text))));
    lines.extend(token_status::to_lines(&tokens));
    lines.extend(differences::to_lines(&differences));
    let has_full_disk = disks.iter().any(|(_, disk)| disk.needs != Refusing::Nothing);
    lines.extend(quotas.as_ref().map(|it| quota::to_line(it, has_full_disk)));
    lines.extend(history_status::to_line(&histories));
    lines.extend(disks.iter().map(|(_, disk)| format!("disk: {}", disk_status::space(disk))));
    lines.push(format!("sessions: {}, calls: {}", grouped(status.sessions), grouped(status.calls)));
    let hosted = classes.map_or_else(|| "?".into(), |it| classes_in_words("", it));
    lines.push(escape::line(&format!("folder {} hosts {hosted}", path.display())));

    let faults = verdict.faults().map(|(cause, text)| json!({ "cause": cause, "text": text }));
    let mut differences = differences::to_json(&differences);
    for fields in differences.as_array_mut().into_iter().flatten().filter_map(Json::as_object_mut) {
        fields.retain(|name, _| name != "address");
    }
    let json = json!({
        "folder": path.to_string_lossy(),
        "classes": classes,
        "health": { "serves": status.ready, "faults": Vec::from_iter(faults) },
        "tokens": token_status::to_json(&tokens),
        "differences": differences,
        "quotas": quotas.as_ref().map(concoord_json::quotas_to_json),
        "history": only_value(&history_status::to_json(&histories)),
        "disk": only_value(&disk_status::to_json(&disks)),
        "sessions": status.sessions,
        "calls": status.calls,
    });
    (json, without_folder_addresses(&lines.join("\n")))
}

/// Returns the value of an object whose only key is the address of the replica.
fn only_value(by_address: &Json) -> Option<Json> {
    by_address.as_object()?.values().next().cloned()
}
