//! What a cluster holds: its classes with the numbers of their objects, and the size of its data.

use std::hash::{DefaultHasher, Hash, Hasher};

use concoord::{Arguments, Error, Interface, Refusal};
use concoord_protocol::builtin;
use concoord_protocol::classes::ClassList;
use concoord_protocol::operation::Operation;
use serde_json::{Value as Json, json};

use crate::problem::Problem;
use crate::tokens::TokenClient;

/// Lists the classes. They have no counts for a token that may not read all objects.
pub(crate) async fn classes(token_client: &TokenClient) -> Result<Json, Problem> {
    let classes = token_client.classes().await?;
    let method = Operation::ListClasses.method();
    let counted = match token_client.client.call(method, &Arguments::default()).await {
        Err(Error::Refusal(Refusal::Denied(_))) => ClassList::default(),
        list => ClassList::from_value(&list?).unwrap_or_default(),
    };
    // Both need the worker.
    let schemas =
        if counted.classes.is_empty() { Json::Null } else { token_client.schemas().await? };
    let described = classes.all().map(|interface| {
        let summary = counted.classes.iter().find(|summary| summary.name == interface.class);
        let indexes = schemas.get("indexes").and_then(|all| all.get(&interface.class));
        json!({
            "class": interface.class,
            "short_name": classes.name_of(interface),
            "interface_hash": hash(interface, indexes),
            "built_in": builtin::interface(&interface.class).is_some(),
            "objects": summary.map(|summary| summary.objects),
        })
    });
    Ok(described.collect())
}

/// Returns a text that changes with the methods and indexes of a class.
fn hash(interface: &Interface, indexes: Option<&Json>) -> String {
    let mut hasher = DefaultHasher::new();
    format!("{interface:?} {indexes:?}").hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

/// Returns what `concoord quota --json` prints; null while the cluster is still measuring its data.
pub(crate) async fn quotas(token_client: &TokenClient) -> Result<Json, Problem> {
    Ok(token_client.client.quotas().await?.as_ref().map(concoord_json::quotas_to_json).into())
}
