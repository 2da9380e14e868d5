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

/// The keys of the body. Each has an object with paths as its keys.
const KEYS: [&str; 4] = ["changes", "texts", "expect", "expect_texts"];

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
        let is_valid = named
            .iter()
            .all(|(key, value)| KEYS.contains(&key.as_str()) && matches!(value, Value::Map(_)));
        if named.is_empty() || !is_valid {
            return Err(ProblemKind::BadRequest.with(format!(
                r#"write a body such as {{"changes": {{"status": "paid"}}}}. Its keys can be {}"#,
                KEYS.join(", ")
            )));
        }
        named.push(("show".into(), true.into()));
        Ok(Self { _memory: Some(memory), ..call })
    }
}
