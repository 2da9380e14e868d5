//! What a worker knows about the running step. Python asks only if a method needs it, so other
//! calls create no Python object for it, and decode nothing.

use std::cell::RefCell;

use concoord_protocol::call::{EncodedOrigin, Origin, SessionId};
use concoord_protocol::message::MethodCall;
use pyo3::prelude::*;

#[derive(Default)]
struct Running {
    first_token: u64,
    session: SessionId,
    /// Empty unless a call of a client is running.
    origin: Vec<u8>,
}

thread_local! {
    static RUNNING: RefCell<Running> = RefCell::default();
}

pub(super) fn set_first_token(token: u64) {
    RUNNING.with_borrow_mut(|running| running.first_token = token);
}

/// Calls `run`, while this call is the running one.
pub(super) fn with_caller<T>(call: Option<&MethodCall>, run: impl FnOnce() -> T) -> T {
    if let Some(call) = call {
        RUNNING.with_borrow_mut(|running| {
            running.session = call.id.session;
            running.origin.extend_from_slice(call.origin.as_bytes());
        });
    }
    let result = run();
    RUNNING.with_borrow_mut(|running| running.origin.clear());
    result
}

/// Returns the least fencing token that the running step of a worker may issue.
#[pyfunction]
pub(crate) fn first_token() -> u64 {
    RUNNING.with_borrow(|running| running.first_token)
}

/// Returns client name, host, program and session, if a worker is running the call of a client.
#[pyfunction]
pub(crate) fn running_caller() -> Option<(String, String, String, u64)> {
    RUNNING.with_borrow(|running| {
        let Origin { client_name, host, program, .. } = EncodedOrigin::decode(&running.origin)?;
        Some((client_name.unwrap_or_default(), host, program, running.session.0))
    })
}
