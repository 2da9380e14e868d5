//! Lists objects, tests whether one exists, shows its state, and removes it.

use std::time::Duration;

use concoord::{CallOptions, Error, ObjectName, Value, WarnedResult};
use concoord_protocol::classes::Intent;
use concoord_protocol::operation::Operation;
use concoord_protocol::removal;
use concoord_protocol::search::{PAGE_NAMES_MAX, Search};
use concoord_protocol::state_part::StatePart;
use hyper::http::request::Parts;
use serde_json::{Value as Json, json};

use crate::problem::{Problem, ProblemKind};
use crate::query::flag;
use crate::request::{check_names, header, parameters};
use crate::tokens::TokenClient;

/// Returns one page of objects. It is shorter than the limit only at the end.
pub(crate) async fn list(
    head: &Parts,
    token_client: &TokenClient,
    timeout: Duration,
) -> Result<Json, Problem> {
    let names = ["class", "prefix", "after", "limit", "after_class", "after_name"];
    let [class, prefix, after, limit, after_class, after_name] = parameters(head, names)?;
    check_names([&prefix, &after, &after_name])?;
    let has_pair = after_class.is_some() || after_name.is_some();
    if class.is_some() && has_pair || class.is_none() && after.is_some() {
        let text = "with `class` use `after`, and without it `after_class` and `after_name`";
        return Err(ProblemKind::BadRequest.with(text));
    }
    let class = match class {
        Some(class) => dotted(token_client, &class).await?,
        None => String::new(),
    };
    let mut search = Search::new(&class, &prefix.unwrap_or_default(), after.as_deref());
    if let Some(class) = after_class {
        search.after = Some(ObjectName { class, name: after_name.unwrap_or_default() });
    }
    search.limit = match limit.map(|limit| limit.parse()) {
        None => PAGE_NAMES_MAX,
        Some(Ok(limit @ 1..=PAGE_NAMES_MAX)) => limit,
        Some(_) => {
            let text = format!("limit must be a number from 1 to {PAGE_NAMES_MAX}");
            return Err(ProblemKind::BadRequest.with(text));
        }
    };
    let (mut found, mut objects) = (token_client.client.search(search, timeout), Vec::new());
    while let Some(ObjectName { class, name }) = found.next().await.transpose()? {
        objects.push(json!({ "class": class, "name": name }));
    }
    Ok(objects.into())
}

/// Tests whether an object exists.
pub(crate) async fn exists(
    head: &Parts,
    token_client: &TokenClient,
    class: &str,
    timeout: Duration,
) -> Result<Json, Problem> {
    let ObjectName { class, name } = object(head, token_client, class).await?;
    let found = token_client.client.search(Search::exact(&class, &name), timeout).next().await;
    Ok(json!({ "exists": found.transpose()?.is_some() }))
}

/// Returns a part of the state of an object.
pub(crate) async fn state(
    head: &Parts,
    token_client: &TokenClient,
    class: &str,
    timeout: Duration,
) -> Result<Json, Problem> {
    let [name, path, offset] = parameters(head, ["name", "path", "offset"])?;
    let path = concoord_json::state_path(path.as_deref().unwrap_or("[]"));
    let offset = offset.map_or(Ok(0), |offset| offset.parse());
    let part = StatePart {
        path: path.map_err(|text| ProblemKind::BadRequest.with(text))?,
        offset: offset.map_err(|_| ProblemKind::BadRequest.with("offset must be a number"))?,
    };
    let class = dotted(token_client, class).await?;
    let object = Some(ObjectName { class, name: name.unwrap_or_default() });
    let (options, method) = (CallOptions { object, ..CallOptions::default() }, Operation::Inspect);
    match token_client
        .client
        .call_as(&options, method.method(), &part.to_arguments(), timeout)
        .await
    {
        Err(Error::Raised(error)) if error.name == "LookupError" => {
            Err(ProblemKind::NotFound.with(Error::Raised(error)))
        }
        Err(Error::Raised(error)) if error.name == "TypeError" => {
            Err(ProblemKind::BadRequest.with(Error::Raised(error)))
        }
        node => Ok(concoord_json::to_json(&node?)),
    }
}

/// Removes an object, at most once for each idempotency key.
pub(crate) async fn remove(
    head: &Parts,
    token_client: &TokenClient,
    class: &str,
    timeout: Duration,
) -> Result<Json, Problem> {
    let [name, erase, force] = parameters(head, ["name", "erase", "force"])?;
    let operation =
        if flag("erase", erase.as_deref())? { Operation::Erase } else { Operation::Remove };
    let classes = token_client.classes_with(class).await?;
    let class = classes.find_for(class, Intent::Destroy)?.class.clone();
    let object = ObjectName { class, name: name.unwrap_or_default() };
    let options = CallOptions { object: Some(object), ..CallOptions::default() };
    let (client, method) = (&token_client.client, operation.method());
    let arguments = removal::arguments(flag("force", force.as_deref())?);
    let key = header(head, "Idempotency-Key")?;
    let WarnedResult { result, warnings } =
        client.call_warned(key, &options, method, &arguments, timeout).await;
    let existed = match result {
        Ok(existed) => existed == Value::Bool(true),
        // Only a client with `--admin` gets as far as to run a hook.
        Err(error) => {
            return Err(Problem::from(error).with_warnings(warnings).with_traceback_if(|_| true));
        }
    };
    if warnings.is_empty() {
        return Ok(json!({ "removed": existed }));
    }
    Ok(json!({ "removed": existed, "warnings": warnings }))
}

async fn object(
    head: &Parts,
    token_client: &TokenClient,
    class: &str,
) -> Result<ObjectName, Problem> {
    let [name] = parameters(head, ["name"])?;
    Ok(ObjectName { class: dotted(token_client, class).await?, name: name.unwrap_or_default() })
}

async fn dotted(token_client: &TokenClient, class: &str) -> Result<String, Problem> {
    Ok(token_client.classes_with(class).await?.find(class)?.class.clone())
}
