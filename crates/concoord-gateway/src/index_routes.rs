//! The HTTP routes that search a hosted class or its index: `find`, `distinct` and `count`.
//!
//! The values in a URL are texts. The gateway passes them on unchanged, and the worker converts
//! them to the types of the index's keys.

use std::time::Duration;

use concoord::{Fields, Filter, Find, Value};
use concoord_json::search_texts::{self, Condition};
use hyper::http::request::Parts;
use serde_json::{Value as Json, json};

use crate::problem::{Problem, ProblemKind};
use crate::query::{ResultForm, flag};
use crate::request::parameters_and;
use crate::tokens::TokenClient;

const ROWS_DEFAULT: usize = 100;
const ROWS_MAX: usize = 1000;

/// The query parameters of a search that may occur several times in one URL.
const REPEATED: [&str; 3] = ["value", "any_of", "where"];

/// The query parameters that limit the range of the first index attribute for which the search has
/// no value. Each may occur only once.
const BOUNDS: [&str; 3] = ["start", "stop", "prefix"];

/// Searches a class or an index, and returns one page of matching rows as JSON, with the cursor of the next
/// page.
pub(crate) async fn find(
    head: &Parts,
    token_client: &TokenClient,
    index: (&str, &str),
    timeout: Duration,
) -> Result<String, Problem> {
    let names = ["reverse", "limit", "offset", "after", "plain", "call", "args", "fields"];
    let (mut find, [page @ .., call, args, fields]) =
        parse(head, token_client, index, names).await?;
    let form = select_page(&mut find, page)?;
    find.call = call;
    find.fields = fields.map(|text| match &*text {
        "*" => Fields::All,
        paths => Fields::Paths(paths.split(',').map(String::from).collect()),
    });
    if let Some(args) = args {
        find.args = search_texts::arguments(&args).map_err(bad_request)?;
    }
    let page = token_client.client.find_within(&find, timeout).await?;
    let rows = form.write(&Value::List(page.rows.into_iter().map(Value::from).collect()));
    Ok(format!("{{\"rows\":{rows},\"next\":{}}}\n", json!(page.next)))
}

/// Returns one page of distinct values as JSON. They are the values of the first index attribute
/// for which the search has no value. With `counts`, each is a pair of the value and its number of
/// rows.
pub(crate) async fn distinct(
    head: &Parts,
    token_client: &TokenClient,
    index: (&str, &str),
    timeout: Duration,
) -> Result<String, Problem> {
    let names = ["reverse", "limit", "offset", "after", "plain", "counts"];
    let (mut find, [page @ .., counts]) = parse(head, token_client, index, names).await?;
    let form = select_page(&mut find, page)?;
    let (values, next) = if flag("counts", counts.as_deref())? {
        let page = token_client.client.distinct_counts_within(&find, timeout).await?;
        (page.counts.into_iter().map(Value::from).collect(), page.next)
    } else {
        let page = token_client.client.distinct_within(&find, timeout).await?;
        (page.values, page.next)
    };
    let values = form.write(&Value::List(values));
    Ok(format!("{{\"values\":{values},\"next\":{}}}\n", json!(next)))
}

pub(crate) async fn count(
    head: &Parts,
    token_client: &TokenClient,
    index: (&str, &str),
    timeout: Duration,
) -> Result<Json, Problem> {
    let (find, []) = parse(head, token_client, index, []).await?;
    Ok(json!({ "count": token_client.client.count_within(&find, timeout).await? }))
}

fn select_page(
    find: &mut Find,
    [reverse, limit, offset, after, plain]: [Option<String>; 5],
) -> Result<ResultForm, Problem> {
    let Ok(limit @ 1..=ROWS_MAX) = limit.map_or(Ok(ROWS_DEFAULT), |it| it.parse()) else {
        return Err(
            ProblemKind::BadRequest.with(format!("limit must be a number from 1 to {ROWS_MAX}"))
        );
    };
    let offset = offset.map_or(Ok(0), |it| it.parse());
    let form = ResultForm::parse(plain.as_deref())?;
    find.reverse = flag("reverse", reverse.as_deref())?;
    find.limit = Some(limit);
    let offset = offset.map_err(|_| bad_request("offset must be a number from 0 on"))?;
    // A client gets the next page by adding `after` to the same URL.
    find.offset = if after.is_some() { 0 } else { offset };
    find.after = after;
    find.is_plain = form == ResultForm::Plain;
    Ok(form)
}

/// Parses the query of a URL. Returns the search that its conditions describe, and the values of
/// the further parameters that `names` lists.
async fn parse<const N: usize>(
    head: &Parts,
    token_client: &TokenClient,
    (class, index): (&str, &str),
    names: [&str; N],
) -> Result<(Find, [Option<String>; N]), Problem> {
    let mut find =
        Find::new(&token_client.classes_with(class).await?.find(class)?.class, index, []);
    find.has_texts = true;
    let mut selecting: Vec<(String, String)> = Vec::new();
    let accepted = Vec::from_iter(REPEATED.into_iter().chain(BOUNDS).map(String::from));
    let others = parameters_and(head, names, &accepted, |name, text| {
        let is_new_bound = BOUNDS.contains(&name) && selecting.iter().all(|(it, _)| it != name);
        let is_taken = is_new_bound || REPEATED.contains(&name);
        if is_taken {
            selecting.push((name.into(), text.into()));
        }
        is_taken
    })?;
    for (name, text) in selecting {
        match &*name {
            "any_of" => find.values.push(search_texts::any_of(&text).map_err(bad_request)?),
            "where" => {
                let Condition { index, values } =
                    search_texts::condition(&text).map_err(bad_request)?;
                find.filters.push(Filter { index, values });
            }
            "start" => find.start = Some(text.into()),
            "stop" => find.stop = Some(text.into()),
            "prefix" => find.prefix = Some(text),
            _ => find.values.push(text.into()),
        }
    }
    Ok((find, others))
}

fn bad_request(text: &str) -> Problem {
    ProblemKind::BadRequest.with(text)
}
