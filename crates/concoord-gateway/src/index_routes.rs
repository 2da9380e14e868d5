//! Searches an index of a hosted class. The worker converts the texts of the query to its types.

use std::time::Duration;

use concoord::{Find, Value};
use hyper::http::request::Parts;
use serde_json::{Value as Json, json};

use crate::problem::{Problem, ProblemKind};
use crate::query::{ResultForm, flag};
use crate::request::parameters_and;
use crate::tokens::TokenClient;

const ROWS_DEFAULT: usize = 100;
const ROWS_MAX: usize = 1000;

/// Returns one page of rows.
pub(crate) async fn find(
    head: &Parts,
    token_client: &TokenClient,
    index: (&str, &str),
    timeout: Duration,
) -> Result<String, Problem> {
    let names = ["start", "stop", "reverse", "limit", "after", "call", "plain"];
    let (mut find, [start, stop, reverse, limit, after, call, plain]) =
        parse(head, token_client, index, names).await?;
    let Ok(limit @ 1..=ROWS_MAX) = limit.map_or(Ok(ROWS_DEFAULT), |it| it.parse()) else {
        return Err(
            ProblemKind::BadRequest.with(format!("limit must be a number from 1 to {ROWS_MAX}"))
        );
    };
    let form = ResultForm::parse(plain.as_deref())?;
    (find.start, find.stop) = (start.map(Value::Str), stop.map(Value::Str));
    (find.reverse, find.limit) = (flag("reverse", reverse.as_deref())?, Some(limit));
    (find.after, find.call, find.is_plain) = (after, call, form == ResultForm::Plain);
    let page = token_client.client.find_within(&find, timeout).await?;
    let rows = form.write(&Value::List(page.rows.into_iter().map(Value::from).collect()));
    Ok(format!("{{\"rows\":{rows},\"next\":{}}}\n", json!(page.next)))
}

pub(crate) async fn count(
    head: &Parts,
    token_client: &TokenClient,
    index: (&str, &str),
    timeout: Duration,
) -> Result<Json, Problem> {
    let (mut find, [start, stop]) = parse(head, token_client, index, ["start", "stop"]).await?;
    (find.start, find.stop) = (start.map(Value::Str), stop.map(Value::Str));
    Ok(json!({ "count": token_client.client.count_within(&find, timeout).await? }))
}

/// Returns the search for each `value` of the query, and the other parameters.
async fn parse<const N: usize>(
    head: &Parts,
    token_client: &TokenClient,
    (class, index): (&str, &str),
    names: [&str; N],
) -> Result<(Find, [Option<String>; N]), Problem> {
    let mut find =
        Find::new(&token_client.classes_with(class).await?.find(class)?.class, index, []);
    find.has_texts = true;
    let others = parameters_and(head, names, &["value".into()], |name, text| {
        find.values.extend((name == "value").then(|| text.into()));
        name == "value"
    })?;
    Ok((find, others))
}
