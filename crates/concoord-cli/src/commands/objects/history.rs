//! `concoord objects history`: shows which client changed objects, the oldest record first.

mod history_source;
mod history_table;

use std::time::Duration;

use concoord::history::{Page, Position, Query, Record, is_no_history};
use concoord::{Client, Error, Refusal};

use self::history_source::Source;
use self::history_table::{Printer, has_holders, is_acquisition};
use crate::cluster_classes::interfaces;
use crate::exit::{Exit, Failure};
use crate::options::typed_time::time_ms;
use crate::output::note;

/// How many records are shown if no option says where to begin.
const DEFAULT_LIMIT: usize = 100;

/// How many records `--at` shows on each side, and how far it looks for an acquisition.
const AROUND: usize = 10;
const AROUND_MAX: usize = 10_000;

/// The pause between two queries of `--follow`.
const FOLLOW_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Name of the class, such as booking.Booking, Booking or Lock [default: all classes]
    class: Option<String>,
    /// Name of the object; '' for the one without a name [default: all objects of the class]
    name: Option<String>,
    /// Show only what clients with this name in their token did
    #[arg(long, value_name = "NAME")]
    token: Option<String>,
    /// Show all records from this time on: an age such as 1h30m, 03:00, or '2027-01-31 03:00'
    #[arg(long, value_parser = time_ms, value_name = "TIME")]
    since: Option<u64>,
    /// Show only records before this time
    #[arg(long, value_parser = time_ms, value_name = "TIME")]
    until: Option<u64>,
    /// Show the records around this time; of a lock, from one acquisition to the next
    ///
    /// With this option, --limit is the number of records on each side of the time, 10 by default. The
    /// acquisitions of a lock must be among the nearest 10,000 records.
    #[arg(
        long,
        value_parser = time_ms,
        value_name = "TIME",
        conflicts_with_all = ["since", "until", "after", "follow"]
    )]
    at: Option<u64>,
    /// Show all records after this position, which --json prints
    #[arg(long, value_name = "POSITION")]
    after: Option<Position>,
    /// Show only this many of the newest records [default: 100; all with --since or --after]
    #[arg(long, value_name = "COUNT", conflicts_with = "after")]
    limit: Option<usize>,
    /// Continue to show new records
    #[arg(short, long, conflicts_with = "until")]
    follow: bool,
}

pub(crate) fn run(client: &Client, options: &Options, json: bool) -> Result<(), Failure> {
    let mut printer = Printer::new(json, options.name.is_none(), interfaces(client)?);
    print(&mut Source::new(client), options, &mut printer).map_err(|error| {
        let is_off = matches!(&error, Error::Raised(exception) if is_no_history(exception));
        if is_off { Failure { exit: Exit::Refused, ..error.into() } } else { error.into() }
    })
}

fn print(source: &mut Source<'_>, options: &Options, printer: &mut Printer) -> Result<(), Error> {
    let query = Query {
        class: options.class.clone(),
        name: options.name.clone(),
        token: options.token.clone(),
        since_ms: options.since,
        until_ms: options.until,
        ..Query::default()
    };
    let mut rest = Query { after: Some(options.after.unwrap_or_default()), ..query.clone() };
    if let Some(at) = options.at {
        print_around(source, query, at, options.limit.unwrap_or(AROUND), printer)?;
    } else if options.limit.is_none() && (options.since.is_some() || options.after.is_some()) {
        while print_page(source, &mut rest, printer)? {}
    } else {
        let mut left = options.limit.unwrap_or(DEFAULT_LIMIT);
        // Ask for one more than is printed, so that no second page is needed.
        let query = Query { limit: Some(left.saturating_add(1)), ..query };
        let newest =
            source.take(query, |_| left.checked_sub(1).inspect(|it| left = *it).is_some())?;
        rest.after = newest.first().map(|(page, _)| page.latest);
        printer.print(&oldest_first(&newest));
    }
    source.longest.iter().for_each(|page| printer.conclude(page));
    while options.follow && printer.is_open() {
        match print_page(source, &mut rest, printer) {
            Ok(true) => continue,
            Ok(false) => {}
            Err(error) if may_pass(&error) => note(format!("{error}; trying again")),
            Err(error) => return Err(error),
        }
        std::thread::sleep(FOLLOW_PAUSE);
    }
    Ok(())
}

const fn may_pass(error: &Error) -> bool {
    matches!(
        error,
        Error::Unreachable { .. }
            | Error::TimedOut { .. }
            | Error::Overloaded { .. }
            | Error::SessionExpired
            | Error::Refusal(Refusal::TooManyCalls)
    )
}

/// Prints the next page of a query that has `after`. Returns whether another one is ready.
fn print_page(source: &mut Source<'_>, query: &mut Query, to: &mut Printer) -> Result<bool, Error> {
    let page = source.page(query)?;
    if page.is_lost {
        let after = query.after.unwrap_or_default();
        note(format!(
            "Records after position {after} are missing. A restore leaves such a gap, and so does the \
             deletion of old records."
        ));
    }
    to.print(&page.records().collect::<Vec<_>>());
    Ok(query.advance(&page) && to.is_open())
}

/// Prints the records around a time, and says if they may mislead.
fn print_around(
    source: &mut Source<'_>,
    query: Query,
    at: u64,
    count: usize,
    to: &mut Printer,
) -> Result<(), Error> {
    let side = || around(count, query.name.is_some());
    let earlier = source.take(Query { until_ms: Some(at), ..query.clone() }, side())?;
    let from_start =
        Query { since_ms: Some(at), after: Some(Position::default()), ..query.clone() };
    let later = source.take(from_start, side())?;
    let (before, after) = (oldest_first(&earlier), records(&later));
    to.print_around(&before, at, &after);
    let first = before.first().or_else(|| after.first()).map(|it| it.position);
    if source.longest.as_ref().zip(first).is_some_and(|(it, first)| first < it.complete_from) {
        note(
            "The history has a gap after the first record shown, so an acquisition may be missing.",
        );
    }
    if count < AROUND_MAX && before.len().max(after.len()) == AROUND_MAX {
        note(format!("The search for an acquisition has ended after {AROUND_MAX} records."));
    }
    Ok(())
}

/// Returns a predicate that accepts the first `count` history records. For a single object that has
/// holders, such as a lock, it accepts further records until it has seen an acquisition.
fn around(count: usize, is_one_object: bool) -> impl FnMut(&Record<'_>) -> bool {
    let (mut seen, mut has_acquisition) = (0, false);
    move |record| {
        seen += 1;
        let is_searching = is_one_object && !has_acquisition && has_holders(record.act.class);
        has_acquisition |= is_acquisition(&record.act);
        seen <= count || is_searching && seen <= AROUND_MAX
    }
}

fn records(pages: &[(Page, usize)]) -> Vec<Record<'_>> {
    pages.iter().flat_map(|(page, taken)| page.records().take(*taken)).collect()
}

fn oldest_first(pages: &[(Page, usize)]) -> Vec<Record<'_>> {
    records(pages).into_iter().rev().collect()
}
