//! Turns `POST /v1/objects/CLASS/edit` into the call of an edit.

use concoord::Value;
use concoord_protocol::operation::Operation;
use hyper::http::request::Parts;
use tokio::sync::OwnedSemaphorePermit;

use super::HttpCall;
use crate::problem::{Problem, ProblemKind};
use crate::query::{CallQuery, ResultForm};
use crate::request::parameters;
use crate::tokens::Classes;

impl HttpCall {
    /// Parses the request for an edit. Its result has the old and the new values.
    pub(crate) fn parse_edit(
        head: &Parts,
        (text, memory): (String, OwnedSemaphorePermit),
        classes: &Classes,
        class: &str,
    ) -> Result<Self, Problem> {
        let [name, guard] = parameters(head, ["name", "guard"])?;
        let form = ResultForm::Tagged;
        let query = CallQuery { name, args: Some(text), guard, form, texts: Vec::new() };
        let target = (classes.find(class)?, Operation::Edit.method());
        let mut call = Self::new(classes, target, query, None)?;
        let named = &mut call.arguments.keyword;
        if named.is_empty() || !named.iter().all(|(key, value)| is_valid(key, value)) {
            return Err(ProblemKind::BadRequest.with(
                "write a body such as {\"changes\": {\"status\": \"paid\"}}. It can have the objects \
                 changes, texts, expect and expect_texts, the list delete, and the boolean change_types",
            ));
        }
        named.push(("show".into(), true.into()));
        Ok(Self { _memory: Some(memory), ..call })
    }
}

/// Whether the body may have this key, with a value of this type.
fn is_valid(key: &str, value: &Value) -> bool {
    matches!(
        (key, value),
        ("changes" | "texts" | "expect" | "expect_texts", Value::Map(_))
            | ("delete", Value::List(_))
            | ("change_types", Value::Bool(_))
    )
}
