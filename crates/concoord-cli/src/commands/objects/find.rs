//! `concoord objects find`: searches an index of a hosted class.

use concoord::{Arguments, Client, Filter, Find, Row, Value};
use concoord_json::search_texts::{self, Condition};
use concoord_json::{AsJson, AsPlainJson};
use serde_json::json;

use crate::cluster_classes::{dotted, interfaces};
use crate::exit::Failure;
use crate::output::{note, say, say_json_line, say_result, titled};

/// With `--call`, each request asks for at most this many rows. The worker runs the method on each
/// row, and other calls must wait until the whole page is done.
const CALLED_ROWS: usize = 100;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The class and its index, such as Order.by_customer
    #[arg(value_parser = index, value_name = "CLASS.INDEX")]
    index: (String, String),

    /// Values that the first attributes of the index must have. Each is converted to the type of
    /// its attribute
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    values: Vec<String>,

    /// The first index attribute without a positional value must have one of these values
    #[arg(long, value_name = "VALUE", num_args = 1.., allow_negative_numbers = true)]
    any_of: Vec<String>,

    /// List only objects that another index also finds, as in by_tag:tea, or the same in JSON
    #[arg(long = "where", value_name = "INDEX:VALUE", value_parser = filter)]
    filters: Vec<Filter>,

    /// The first index attribute without a positional value must be a text with this prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,

    /// The first index attribute without a positional value must be at least this value
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    start: Option<String>,

    /// The first index attribute without a positional value must be less than this value
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    stop: Option<String>,

    /// Begin with the greatest key
    #[arg(long)]
    reverse: bool,

    /// List at most this many objects
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,

    /// Skip this many objects
    #[arg(long, value_name = "COUNT")]
    offset: Option<usize>,

    /// Continue after the row with this cursor
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,

    /// Run this read-only method on each object, and show its result
    #[arg(long, value_name = "METHOD")]
    call: Option<String>,

    /// The arguments for the method of --call, as a JSON array
    #[arg(long, value_name = "JSON", requires = "call", value_parser = arguments)]
    args: Option<Arguments>,

    /// Print only the number of objects
    #[arg(long, conflicts_with_all = ["reverse", "limit", "offset", "after", "call"])]
    count: bool,

    /// Print only the distinct values of the first index attribute without a positional value
    #[arg(long, conflicts_with_all = ["count", "call"])]
    distinct: bool,
}

impl Options {
    fn search(&self, client: &Client) -> Result<Find, Failure> {
        let (class, index) = &self.index;
        let texts = |texts: &[String]| Vec::from_iter(texts.iter().cloned().map(Value::Str));
        let mut find =
            Find::new(&dotted(class, || interfaces(client))?, index, texts(&self.values));
        if !self.any_of.is_empty() {
            find.values.push(Value::List(texts(&self.any_of)));
        }
        find.filters.clone_from(&self.filters);
        find.prefix.clone_from(&self.prefix);
        find.start = self.start.clone().map(Value::Str);
        find.stop = self.stop.clone().map(Value::Str);
        find.reverse = self.reverse;
        find.offset = self.offset.unwrap_or(0);
        find.after.clone_from(&self.after);
        find.call.clone_from(&self.call);
        find.args = self.args.clone().unwrap_or_default().positional;
        find.has_texts = true;
        // The output shows strings in JSON quotes, and some characters can be typed only as JSON
        // escapes. So a user may pass a value in quotes. If the search with the literal quotes
        // finds nothing, search for the text inside them.
        let unquoted = unquoted(&find);
        let is_quoted = unquoted != find && !client.count(&find).is_ok_and(|count| count > 0);
        Ok(if is_quoted { unquoted } else { find })
    }
}

pub(crate) fn run(client: &Client, options: &Options, as_json: bool) -> Result<(), Failure> {
    let mut find = options.search(client)?;
    if options.count {
        let count = client.count(&find)?;
        say_result(as_json, &json!({ "count": count }), &count.to_string());
    } else if options.distinct {
        let values = read_pages(&mut find, options.limit, |find| {
            client.distinct(find).map(|page| (page.values, page.next))
        })?;
        show_values(values, as_json);
    } else {
        let rows = read_pages(&mut find, options.limit, |find| {
            client.find(find).map(|page| (page.rows, page.next))
        })?;
        show_rows(rows, find.call.is_some(), as_json);
    }
    let shows_table = !options.count && !as_json;
    if shows_table && let Some(cursor) = find.after {
        let instead = if options.offset.is_some() { " in place of --offset" } else { "" };
        note(format!("more rows follow: add --after {cursor}{instead}"));
    }
    Ok(())
}

/// Reads pages until it has `limit` results or the search ends. Afterwards `find.after` is the
/// cursor from which to continue, or `None` if there are no more results.
fn read_pages<T>(
    find: &mut Find,
    limit: Option<usize>,
    read: impl Fn(&Find) -> Result<(Vec<T>, Option<String>), concoord::Error>,
) -> Result<Vec<T>, Failure> {
    let mut all = Vec::new();
    loop {
        let left = limit.map(|limit| limit - all.len());
        find.limit = left.into_iter().chain(find.call.as_ref().map(|_| CALLED_ROWS)).min();
        let (page, next) = read(find)?;
        all.extend(page);
        find.after = next;
        find.offset = 0;
        if find.after.is_none() || limit == Some(all.len()) {
            return Ok(all);
        }
    }
}

fn show_values(values: Vec<Value>, as_json: bool) {
    if as_json {
        say_json_line(&AsJson(&Value::List(values)));
    } else {
        say(titled(&["VALUE"], values.iter().map(|it| vec![AsPlainJson(it).to_string()])));
    }
}

fn show_rows(rows: Vec<Row>, has_results: bool, as_json: bool) {
    if as_json {
        say_json_line(&AsJson(&Value::List(rows.into_iter().map(Value::from).collect())));
        return;
    }
    let titles: &[_] = if has_results { &["NAME", "KEY", "RESULT"] } else { &["NAME", "KEY"] };
    say(titled(
        titles,
        rows.into_iter().map(|row| cells(row).into_iter().take(titles.len()).collect()),
    ));
}

/// Returns a copy of the search in which each value that is a quoted JSON string, such as `"ann"`,
/// is replaced by the decoded text.
fn unquoted(find: &Find) -> Find {
    let mut unquoted = find.clone();
    for value in &mut unquoted.values {
        if let Value::Str(text) = value
            && let Ok(content) = serde_json::from_str::<String>(text)
        {
            *text = content;
        }
    }
    unquoted
}

fn cells(Row { name, key, result, .. }: Row) -> [String; 3] {
    let key: Vec<_> = key.iter().map(|value| AsPlainJson(value).to_string()).collect();
    [name, key.join(", "), AsPlainJson(&result).to_string()]
}

fn index(text: &str) -> Result<(String, String), &'static str> {
    let (class, index) =
        text.rsplit_once('.').ok_or("write CLASS.INDEX, such as Order.by_customer")?;
    Ok((class.into(), index.into()))
}

fn filter(text: &str) -> Result<Filter, &'static str> {
    let Condition { index, values } = search_texts::condition(text)?;
    Ok(Filter { index, values })
}

fn arguments(text: &str) -> Result<Arguments, &'static str> {
    Ok(Arguments { positional: search_texts::arguments(text)?, keyword: Vec::new() })
}
