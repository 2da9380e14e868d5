//! `concoord objects find`: searches an index of a hosted class.

use concoord::{Client, Find, Row, Value};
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

    /// Continue after the row with this cursor
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,

    /// Run this read-only method on each object, and show its result
    #[arg(long, value_name = "METHOD")]
    call: Option<String>,

    /// Print only the number of objects
    #[arg(long, conflicts_with_all = ["reverse", "limit", "after", "call"])]
    count: bool,
}

pub(crate) fn run(client: &Client, options: &Options, as_json: bool) -> Result<(), Failure> {
    let (class, index) = &options.index;
    let values = options.values.iter().cloned().map(Value::Str);
    let mut find = Find::new(&dotted(class, || interfaces(client))?, index, values);
    (find.start, find.stop) =
        (options.start.clone().map(Value::Str), options.stop.clone().map(Value::Str));
    (find.after, find.call) = (options.after.clone(), options.call.clone());
    (find.reverse, find.has_texts) = (options.reverse, true);
    // The table shows texts as JSON, and only that can have some characters.
    let unquoted = unquoted(&find);
    if unquoted != find && !client.count(&find).is_ok_and(|count| count > 0) {
        find = unquoted;
    }
    if options.count {
        let count = client.count(&find)?;
        say_result(as_json, &json!({ "count": count }), &count.to_string());
        return Ok(());
    }
    let mut rows = Vec::new();
    loop {
        let left = options.limit.map(|limit| limit - rows.len());
        find.limit = left.into_iter().chain(find.call.as_ref().map(|_| CALLED_ROWS)).min();
        let page = client.find(&find)?;
        rows.extend(page.rows);
        find.after = page.next;
        if find.after.is_none() || options.limit == Some(rows.len()) {
            break;
        }
    }
    if as_json {
        say_json_line(&AsJson(&Value::List(rows.into_iter().map(Value::from).collect())));
        return Ok(());
    }
    let titles: &[_] =
        if find.call.is_some() { &["NAME", "KEY", "RESULT"] } else { &["NAME", "KEY"] };
    say(titled(
        titles,
        rows.into_iter().map(|row| cells(row).into_iter().take(titles.len()).collect()),
    ));
    if let Some(cursor) = find.after {
        note(format!("more rows follow: add --after {cursor}"));
    }
    Ok(())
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
