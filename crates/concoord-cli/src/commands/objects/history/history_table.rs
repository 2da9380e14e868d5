//! Prints records of the history: as a table that can continue, or as JSON Lines.

use concoord::history::{Act, Kept, Kind, Page, Record, Status};
use concoord::transport::is_folder_address;
use concoord::{ObjectName, Value};
use concoord_core::builtin::repr;
use concoord_json::{record_to_json, to_json};
use concoord_protocol::builtin::{self, Role};
use concoord_protocol::classes::Interfaces;
use concoord_protocol::history::OMISSION;
use concoord_protocol::operation::Operation;
use concoord_server::date::timestamp;
use concoord_server::observe::escape;
use jiff::ZonedDateTime;
use jiff::tz::TimeZone;
use serde_json::Value as Json;

use crate::cluster_classes::shown_object;
use crate::output::{note, say, say_json_line};

/// A longer cell does not widen its column.
const WIDTH_MAX: usize = 48;

const COLUMNS: usize = 6;

/// The column that only a list of several objects has.
const OBJECT_COLUMN: usize = 3;

type Row = [String; COLUMNS];

pub(super) struct Printer {
    is_json: bool,
    shows_objects: bool,
    classes: Interfaces,
    zone: TimeZone,
    /// They only grow, so that later rows stay aligned as far as possible.
    widths: [usize; COLUMNS],
    has_printed: bool,
    /// Whether the output still has a reader.
    is_open: bool,
}

impl Printer {
    pub(super) fn new(is_json: bool, shows_objects: bool, classes: Interfaces) -> Self {
        let (zone, widths) = (TimeZone::system(), [0; COLUMNS]);
        Self { is_json, shows_objects, classes, zone, widths, has_printed: false, is_open: true }
    }

    pub(super) const fn is_open(&self) -> bool {
        self.is_open
    }

    pub(super) fn print(&mut self, records: &[Record<'_>]) {
        self.print_with(records, None);
    }

    /// Prints records with a line for that time between them.
    pub(super) fn print_around(&mut self, before: &[Record<'_>], at_ms: u64, after: &[Record<'_>]) {
        self.print_with(&[before, after].concat(), Some((before.len(), at_ms)));
    }

    fn print_with(&mut self, records: &[Record<'_>], mark: Option<(usize, u64)>) {
        let Some(first) = records.first() else { return };
        let needs_head = !std::mem::replace(&mut self.has_printed, true);
        if self.is_json {
            self.is_open &= records.iter().all(|record| say_json_line(&record_to_json(record)));
            return;
        }
        let time = format!("TIME ({})", self.local(first.time_ms).strftime("%Z"));
        let head =
            [&time, "TOKEN", "CLIENT (SESSION)", "OBJECT", "CALL", "OUTCOME"].map(str::to_owned);
        let rows = records.iter().map(|record| self.row(record));
        let rows: Vec<Row> = needs_head.then_some(head).into_iter().chain(rows).collect();
        for row in &rows {
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = cell.chars().count().min(WIDTH_MAX).max(*width);
            }
        }
        let mut lines: Vec<String> = rows.iter().map(|row| self.line(row)).collect();
        if let Some((count, at_ms)) = mark {
            let line = format!("{}  {}", self.time(at_ms), "-".repeat(WIDTH_MAX));
            lines.insert(usize::from(needs_head) + count, line);
        }
        self.is_open &= say(lines.join("\n"));
    }

    /// Says from when on the history is complete.
    pub(super) fn conclude(&self, page: &Page) {
        let none = if self.has_printed { "" } else { "No records. " };
        let since = self.local(page.complete_since_ms).strftime("%F %T %Z");
        // The address of a folder's replica is made up, and means nothing to the user.
        let is_folder = page.replica.parse().is_ok_and(is_folder_address);
        let owner = if is_folder { "this folder" } else { page.replica.as_str() };
        note(format!("{none}The history of {owner} is complete since {since}."));
        if let Some(until) = page.complete_until_ms {
            let until = self.local(until).strftime("%F %T %Z");
            note(format!(
                "Records from {until} on are not there yet: they wait for a slow method."
            ));
        }
    }

    fn line(&self, row: &Row) -> String {
        let cells = row.iter().zip(self.widths).enumerate();
        let shown = cells.filter(|(column, _)| self.shows_objects || *column != OBJECT_COLUMN);
        let line: String = shown.map(|(_, (cell, width))| format!("{cell:<width$}  ")).collect();
        line.trim_end().into()
    }

    fn row(&self, record: &Record<'_>) -> Row {
        let act = &record.act;
        let (token, client) = match act.caller.map(|caller| (caller.session, caller.origin())) {
            None => ("-".into(), "-".into()),
            Some((session, None)) => ("-".into(), format!("({session})")),
            Some((session, Some(origin))) => (
                origin.client_name.unwrap_or_else(|| "-".into()),
                format!("{} on {} ({session})", origin.program, origin.host),
            ),
        };
        let object = match act.class {
            "" => "-".into(),
            class => shown_object(
                &ObjectName { class: class.into(), name: act.name.into() },
                &self.classes,
            ),
        };
        let inside = if record.parent.is_some() { "↳ " } else { "" };
        let undone = if act.is_undone { " (undone)" } else { "" };
        let (call, outcome) = (format!("{inside}{}", call(act)), outcome(act) + undone);
        [self.time(record.time_ms), token, client, object, call, outcome]
            .map(|it| escape::line(&it))
    }

    fn time(&self, time_ms: u64) -> String {
        crate::text::time::local(&self.local(time_ms))
    }

    fn local(&self, time_ms: u64) -> ZonedDateTime {
        timestamp(time_ms).to_zoned_datetime(self.zone.clone())
    }
}

/// Describes what has happened.
fn call(act: &Act<'_>) -> String {
    let arguments = arguments(act).unwrap_or_else(|| hidden(act.arguments).into());
    let with_method = |what: &str| match act.method {
        "" => what.into(),
        method => format!("{what}: {method}({arguments})"),
    };
    let in_method = |what: &str| match act.method {
        "" => what.into(),
        method => format!("{what} in {method}"),
    };
    match act.kind {
        Kind::Call if is_edit(act) => edit(act).unwrap_or_else(|| format!("edit({arguments})")),
        Kind::Call | Kind::InnerCall => format!("{}({arguments})", act.method),
        Kind::Creation => format!("creation({arguments})"),
        Kind::Removal => "removal".into(),
        Kind::Transaction => "transaction".into(),
        Kind::Timer => with_method("timer"),
        Kind::Hook => with_method("hook"),
        Kind::WaitEnd => in_method("end of wait"),
        Kind::Timeout => in_method("timeout"),
        Kind::LeaseEnd => "end of lease".into(),
        Kind::SessionEnd => "end of session".into(),
        Kind::Upgrade => "upgrade".into(),
        Kind::Omission => "number of further inner calls".into(),
    }
}

fn is_edit(act: &Act<'_>) -> bool {
    act.method == Operation::Edit.method()
}

/// Names the paths that an edit has changed. Returns `None` if its record does not list them.
fn edit(act: &Act<'_>) -> Option<String> {
    let Status::Returned(kept) = act.outcome else { return None };
    let Json::Array(changes) = to_json(&kept.value()?) else { return None };
    let texts = changes.iter().map(|it| change(it).unwrap_or_else(|| OMISSION.into()));
    Some(texts.collect::<Vec<_>>().join(", "))
}

/// Describes one change of an edit. Returns `None` if the record was cut before its path.
fn change(change: &Json) -> Option<String> {
    let field = |name| change.get(name).and_then(Json::as_str);
    let verb = if change.get("deleted").is_some() { "deleted" } else { "edited" };
    let old = field("old").map(|old| format!(": {old}")).unwrap_or_default();
    let new = field("new").map(|new| format!(" → {new}")).unwrap_or_default();
    Some(format!("{verb} {}{old}{new}", field("path")?))
}

/// Lists the arguments. Proxies fill in the defaults of some built-in methods, so these are left out
/// at the end.
fn arguments(act: &Act<'_>) -> Option<String> {
    let arguments = act.arguments.arguments()?;
    let mut texts: Vec<_> = arguments.positional.iter().map(text).collect();
    if let Some(method) = builtin::interface(act.class).and_then(|it| it.method(act.method)) {
        let default = |at: usize| method.parameters.get(at)?.default.as_ref();
        while texts.last().is_some_and(|last| default(texts.len() - 1) == Some(last)) {
            texts.pop();
        }
    }
    texts.extend(arguments.keyword.iter().map(|(name, value)| format!("{name}={}", text(value))));
    Some(texts.join(", "))
}

fn outcome(act: &Act<'_>) -> String {
    match act.outcome {
        Status::Returned(_) if is_edit(act) => Status::Done.word().into(),
        Status::Returned(kept) => match kept.value() {
            Some(token) if is_acquisition(act) => {
                format!("acquired, fencing token {}", text(&token))
            }
            Some(value) => text(&value),
            None => act.outcome.word().into(),
        },
        Status::Raised(_, class, Kept::Hidden) => format!("raised {class}"),
        Status::Raised(_, class, _) => {
            let args = act.outcome.exception().unwrap_or_default().args;
            let args: Vec<_> = args.iter().map(text).collect();
            format!("raised {class}({})", args.join(", "))
        }
        Status::Refused(reason) => format!("refused: {reason}"),
        Status::Done | Status::Waiting | Status::Closed | Status::Expired => {
            act.outcome.word().into()
        }
    }
}

fn text(value: &Value) -> String {
    if value.to() == Some(OMISSION) { OMISSION.into() } else { repr(value) }
}

fn hidden(kept: Kept<'_>) -> &'static str {
    if kept == Kept::Hidden { OMISSION } else { "" }
}

/// Whether this is a built-in class that clients acquire.
pub(super) fn has_holders(class: &str) -> bool {
    builtin::interface(class)
        .is_some_and(|it| it.methods.iter().any(|it| acquires(class, &it.name)))
}

/// Whether the caller has become a holder of a built-in object.
pub(super) fn is_acquisition(act: &Act<'_>) -> bool {
    let is_token = |kept: Kept<'_>| matches!(kept.value(), Some(Value::Int(_)));
    // The method of a wait may be unknown.
    let is_wait = act.kind == Kind::WaitEnd && act.method.is_empty() && has_holders(act.class);
    (acquires(act.class, act.method) || is_wait)
        && matches!(act.outcome, Status::Returned(kept) if is_token(kept))
        && !act.is_undone
}

fn acquires(class: &str, method: &str) -> bool {
    let role = builtin::declarations().get(class).and_then(|it| it.role(method));
    matches!(role, Some(Role::Acquires { .. }))
}
