//! `concoord objects find`: searches an index of a hosted class.

use concoord::{Arguments, Client, Filter, Find, Row, Value};
use concoord_json::search_texts::{self, Condition};
use concoord_json::{AsJson, AsPlainJson};
use serde_json::json;

use crate::cluster_classes::{dotted, interfaces};
use crate::exit::Failure;
use crate::output::{note, say, say_json_line, say_result, titled};

/// The size of a page with `--call`. Other calls wait while it is read.
const CALLED_ROWS: usize = 100;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The class and its index, such as Order.by_customer
    #[arg(value_parser = index, value_name = "CLASS.INDEX")]
    index: (String, String),

    /// The values of the first attributes of the index. Each becomes the type that the keys have
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    values: Vec<String>,

    /// After those, an attribute has any of these values
    #[arg(long, value_name = "VALUE", num_args = 1.., allow_negative_numbers = true)]
    any_of: Vec<String>,

    /// Keep the objects that another index finds, as in by_tag:tea, or in JSON
    #[arg(long = "where", value_name = "INDEX:VALUE", value_parser = filter)]
    filters: Vec<Filter>,

    /// The next attribute is a text that begins so
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,

    /// The least value of the next attribute
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    start: Option<String>,

    /// All values of the next attribute are less than this
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    stop: Option<String>,

    /// Begin with the greatest key
    #[arg(long)]
    reverse: bool,

    /// List at most so many objects
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,

    /// Skip so many objects
    #[arg(long, value_name = "COUNT")]
    offset: Option<usize>,

    /// Continue after the row with this cursor
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,

    /// Run this read-only method on each object, and show its result
    #[arg(long, value_name = "METHOD")]
    call: Option<String>,

    /// The arguments of that method, as a JSON array
    #[arg(long, value_name = "JSON", requires = "call", value_parser = arguments)]
    args: Option<Arguments>,

    /// Print only the number of objects
    #[arg(long, conflicts_with_all = ["reverse", "limit", "offset", "after", "call"])]
    count: bool,

    /// Print only the values that the next attribute has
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
        // The table shows texts as JSON, and only that can have some characters.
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

/// Reads up to the limit. Afterwards the search has the cursor, if more follows.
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

/// Returns the search for the contents of those values that are strings of JSON.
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
