//! `concoord objects find`: searches a hosted class or its index.

use std::collections::HashSet;

use concoord::{Arguments, Client, Fields, Filter, Find, Row, Value, ValueCount};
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
    /// A class and its index, such as Order.by_customer. A class alone finds its objects by name,
    /// as if the name were the only attribute of an index
    #[arg(value_name = "CLASS[.INDEX]")]
    searched: String,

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

    /// Show these stored attributes of each object, such as customer,data.cents
    #[arg(long, value_name = "PATHS", value_delimiter = ',', conflicts_with_all = ["count", "distinct"])]
    fields: Vec<String>,

    /// Show all public attributes of each object
    #[arg(long, conflicts_with_all = ["fields", "count", "distinct"])]
    all_fields: bool,

    /// Print only the number of objects
    #[arg(long, conflicts_with_all = ["reverse", "limit", "offset", "after", "call"])]
    count: bool,

    /// Print only the distinct values of the first index attribute without a positional value
    #[arg(long, conflicts_with_all = ["count", "call"])]
    distinct: bool,

    /// With --distinct, also print how many objects have each value
    #[arg(long, requires = "distinct")]
    counts: bool,
}

impl Options {
    fn search(&self, client: &Client) -> Result<Find, Failure> {
        let texts = |texts: &[String]| Vec::from_iter(texts.iter().cloned().map(Value::Str));
        if let [word] = &*self.any_of
            && search_texts::any_of(word).is_ok()
        {
            return Err(Failure::usage(
                "--any-of takes one value in each word, as in --any-of ann bob. To search for a \
                 single tuple, omit --any-of",
            ));
        }
        let mut find = whole_search(client, &self.searched)?;
        find.values = texts(&self.values);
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
        if self.all_fields {
            find.fields = Some(Fields::All);
        } else if !self.fields.is_empty() {
            find.fields = Some(Fields::Paths(self.fields.clone()));
        }
        find.has_texts = true;
        Ok(find)
    }
}

pub(crate) fn run(client: &Client, options: &Options, as_json: bool) -> Result<(), Failure> {
    let mut find = options.search(client)?;
    if options.count {
        let count = client.count(&find)?;
        say_result(as_json, &json!({ "count": count }), &count.to_string());
    } else if options.counts {
        let counts = read_pages(&mut find, options.limit, |find| {
            client.distinct_counts(find).map(|page| (page.counts, page.next))
        })?;
        show_counts(counts, as_json);
    } else if options.distinct {
        let values = read_pages(&mut find, options.limit, |find| {
            client.distinct(find).map(|page| (page.values, page.next))
        })?;
        show_values(values, as_json);
    } else if as_json {
        list_as_json(client, &mut find, options.limit)?;
    } else {
        list_as_table(client, &mut find, options.limit)?;
    }
    let shows_table = !options.count && !as_json;
    if shows_table && let Some(cursor) = find.after {
        let instead = if options.offset.is_some() { " in place of --offset" } else { "" };
        note(format!("more rows follow: add --after {cursor}{instead}"));
    }
    Ok(())
}

/// Returns the search without conditions for a text such as `Order`, `shop.Order` or
/// `Order.by_customer`.
fn whole_search(client: &Client, searched: &str) -> Result<Find, Failure> {
    let classes = interfaces(client)?;
    let is_class = classes.get(searched).is_some();
    Ok(match searched.rsplit_once('.') {
        Some((class, index)) if !is_class => Find::new(&dotted(class, || Ok(classes))?, index, []),
        _ => Find::in_class(&dotted(searched, || Ok(classes))?),
    })
}

/// Reads pages until it has `limit` results or the search ends. Afterwards `find.after` is the
/// cursor from which to continue, or `None` if there are no more results.
fn read_pages<T>(
    find: &mut Find,
    limit: Option<usize>,
    mut read: impl FnMut(&Find) -> Result<(Vec<T>, Option<String>), concoord::Error>,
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

/// As [`read_pages`], for rows. Leaves out a row that comes again because its key has moved ahead.
fn read_rows<T>(
    client: &Client,
    find: &mut Find,
    limit: Option<usize>,
    mut convert: impl FnMut(Row, &Find) -> T,
) -> Result<Vec<T>, Failure> {
    let mut seen = HashSet::new();
    read_pages(find, limit, |find| {
        let mut page = client.find(find)?;
        // The key in a search of a class is the name, which never changes.
        if !find.index.is_empty() && (page.next.is_some() || !seen.is_empty()) {
            page.rows.retain(|row| seen.insert((row.name.clone(), row.item.clone())));
        }
        Ok((page.rows.into_iter().map(|row| convert(row, find)).collect(), page.next))
    })
}

fn show_values(values: Vec<Value>, as_json: bool) {
    if as_json {
        say_json_line(&AsJson(&Value::List(values)));
    } else {
        say(titled(&["VALUE"], values.iter().map(|it| vec![AsPlainJson(it).to_string()])));
    }
}

fn show_counts(counts: Vec<ValueCount>, as_json: bool) {
    if as_json {
        say_json_line(&AsJson(&Value::List(counts.into_iter().map(Value::from).collect())));
    } else {
        let cells =
            |it: &ValueCount| vec![AsPlainJson(&it.value).to_string(), it.count.to_string()];
        say(titled(&["VALUE", "COUNT"], counts.iter().map(cells)));
    }
}

/// Prints the rows as a JSON array. Only their texts are kept, since a row takes far more memory.
fn list_as_json(client: &Client, find: &mut Find, limit: Option<usize>) -> Result<(), Failure> {
    let rows = read_rows(client, find, limit, |row, _| AsJson(&Value::from(row)).to_string())?;
    let array = format!("[{}]", rows.join(","));
    drop(rows);
    say_json_line(&array);
    Ok(())
}

/// Prints the rows as a table, with a column for each path.
fn list_as_table(client: &Client, find: &mut Find, limit: Option<usize>) -> Result<(), Failure> {
    let mut paths =
        if let Some(Fields::Paths(paths)) = &find.fields { paths.clone() } else { Vec::new() };
    let lines = read_rows(client, find, limit, |row, find| cells(&row, find, &mut paths))?;
    let mut titles = vec!["NAME"];
    // The key of a search without an index would repeat the name.
    if !find.index.is_empty() {
        titles.push("KEY");
    }
    if find.call.is_some() {
        titles.push("RESULT");
    }
    titles.extend(paths.iter().map(String::as_str));
    say(titled(&titles, lines.into_iter()));
    Ok(())
}

/// Returns one line of the table, and adds the paths that need a new column to `paths`. The cell of
/// a path that the object lacks is empty.
fn cells(row: &Row, find: &Find, paths: &mut Vec<String>) -> Vec<String> {
    let text = |value: &Value| AsPlainJson(value).to_string();
    let fields = row.fields.as_deref().unwrap_or_default();
    for (path, _) in fields {
        if !paths.contains(path) {
            paths.push(path.clone());
        }
    }
    let mut cells = vec![row.name.clone()];
    if !find.index.is_empty() {
        cells.push(Vec::from_iter(row.key.iter().map(text)).join(", "));
    }
    if find.call.is_some() {
        cells.push(text(&row.result));
    }
    for path in paths {
        let field = fields.iter().find(|(own, _)| own == path);
        cells.push(field.map(|(_, value)| text(value)).unwrap_or_default());
    }
    cells
}

fn filter(text: &str) -> Result<Filter, &'static str> {
    let Condition { index, values } = search_texts::condition(text)?;
    Ok(Filter { index, values })
}

fn arguments(text: &str) -> Result<Arguments, &'static str> {
    Ok(Arguments { positional: search_texts::arguments(text)?, keyword: Vec::new() })
}
