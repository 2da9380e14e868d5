//! Reads the header `Idempotency-Key`.
//!
//! The IETF's draft writes a key in quotes, and many clients omit them. Both spellings are one key.
//! But a gateway of release 2.0 keeps the quotes, so this one does, too, at cluster version 1. A
//! retry may come after the version has changed, so the other spelling is looked up first.

use std::time::Duration;

use concoord::{Arguments, CallOptions, Error, Refusal};
use concoord_protocol::operation::Operation;
use concoord_protocol::version::Version;
use hyper::http::request::Parts;

use crate::problem::Problem;
use crate::request::header;
use crate::tokens::{TokenClient, unavailable};

/// Returns the key of a request, spelled as the cluster has stored it or will store it.
pub(crate) async fn idempotency_key(
    head: &Parts,
    token_client: &TokenClient,
    timeout: Duration,
) -> Result<Option<String>, Problem> {
    let Some(written) = header(head, "Idempotency-Key")? else { return Ok(None) };
    let Ok(bare) = serde_json::from_str::<String>(written) else { return Ok(Some(written.into())) };
    let (usual, other) = if token_client.classes().await?.version < Version::V2 {
        (written.into(), bare)
    } else {
        (bare, written.into())
    };
    let (options, arguments) = (CallOptions::default(), Arguments::default());
    let method = Operation::GetOutcome.method();
    match token_client.client.call_once(&other, &options, method, &arguments, timeout).await {
        Err(Error::Refusal(Refusal::OutcomeLost)) => Ok(Some(usual)),
        Ok(_)
        | Err(Error::Raised(_) | Error::Refusal(Refusal::Cancelled | Refusal::ObjectCrashed)) => {
            Ok(Some(other))
        }
        Err(error) => Err(unavailable(error)),
    }
}
