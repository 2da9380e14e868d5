//! The resources that the requests with one token may use, so that they can't starve other tokens.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use concoord_json::count_values;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper::http::request::Parts;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::problem::{Problem, ProblemKind};

/// Maximum number of HTTP connections.
const CONNECTIONS_MAX: usize = 4096;

/// Maximum bytes of a body: the largest arguments, with room for their longer form in JSON.
const BODY_BYTES_MAX: usize = 6 << 20;

/// Maximum memory for the bodies of open requests. Further requests wait.
const REQUEST_BYTES_MAX: usize = 64 << 20;

/// Approximate memory of a parsed value, besides its text.
const VALUE_BYTES: usize = 64;

/// Maximum bytes of replies that their clients have not read.
const REPLY_BYTES_MAX: usize = 128 << 20;

/// How long a request waits for memory, and how long its body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct Budget {
    connections: Arc<Semaphore>,
    requests: Arc<Semaphore>,
    replies: Arc<Semaphore>,
}

/// A reply that counts towards the budget until it is written.
struct ChargedReply {
    text: String,
    _memory: OwnedSemaphorePermit,
}

impl Budget {
    pub(crate) fn new() -> Self {
        let [connections, requests, replies] =
            [CONNECTIONS_MAX, REQUEST_BYTES_MAX, REPLY_BYTES_MAX]
                .map(|permits| Arc::new(Semaphore::new(permits)));
        Self { connections, requests, replies }
    }

    pub(crate) fn charge_connection(&self) -> Result<OwnedSemaphorePermit, Problem> {
        let text = || format!("this token has {CONNECTIONS_MAX} connections");
        try_charge(&self.connections, 1).ok_or_else(|| ProblemKind::Quota.with(text()))
    }

    /// Reads a body. It counts towards the budget until the permit is dropped.
    pub(crate) async fn read(
        &self,
        head: &Parts,
        body: Incoming,
    ) -> Result<(String, OwnedSemaphorePermit), Problem> {
        let too_large =
            || ProblemKind::TooLarge.with(format!("a body has at most {BODY_BYTES_MAX} bytes"));
        let no_room = || ProblemKind::Quota.with("the open requests of this token are too large");

        // Reserve memory first. A chunked body may have any size.
        let announced = body.size_hint().upper().unwrap_or(BODY_BYTES_MAX as u64);
        if announced > BODY_BYTES_MAX as u64 {
            return Err(too_large());
        }
        let reserve = Arc::clone(&self.requests).acquire_many_owned(announced as u32);
        let reserved = timeout(BODY_TIMEOUT, reserve).await.ok().and_then(Result::ok);
        let reserved = reserved.ok_or_else(no_room)?;

        let bytes = match timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await
        {
            Ok(Ok(collected)) => collected.to_bytes(),
            Ok(Err(error)) if error.is::<LengthLimitError>() => return Err(too_large()),
            Ok(Err(error)) => return Err(ProblemKind::BadRequest.with(error)),
            Err(_) => return Err(ProblemKind::BadRequest.with("the body did not arrive in time")),
        };
        let text = crate::body::text(head, &bytes)?;
        drop(bytes);

        // Replace the reservation by the memory that the parsed arguments will take.
        let values = count_values(&text).map_err(|it| ProblemKind::BadRequest.with(it))?;
        let mut memory = reserved;
        let needed = text.len() + values * VALUE_BYTES;
        let lacking = needed.saturating_sub(memory.num_permits());
        memory.merge(try_charge(&self.requests, lacking).ok_or_else(no_room)?);
        Ok((text, memory.split(needed).expect("the permit covers it")))
    }

    pub(crate) fn charge_reply(&self, text: String) -> Result<Bytes, Problem> {
        let memory = try_charge(&self.replies, text.len()).ok_or_else(|| {
            ProblemKind::UnknownOutcome
                .with("the reply was dropped: the clients of this token have too many unread ones")
        })?;
        Ok(Bytes::from_owner(ChargedReply { text, _memory: memory }))
    }
}

fn try_charge(budget: &Arc<Semaphore>, permits: usize) -> Option<OwnedSemaphorePermit> {
    Arc::clone(budget).try_acquire_many_owned(permits.try_into().ok()?).ok()
}

impl AsRef<[u8]> for ChargedReply {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}
