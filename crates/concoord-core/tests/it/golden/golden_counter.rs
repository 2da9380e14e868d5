//! The replicated object of the golden scripts.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, LazyLock};

use concoord_core::error::RestoreError;
use concoord_core::object::BoundCall;
use concoord_core::object::{Context, Object, Output, Reply, Restore};
use concoord_protocol::interface::{Interface, Method};
use concoord_protocol::value::{Exception, Value};

/// A counter, which the scripts can read directly.
#[derive(Clone, Default)]
pub(super) struct Counter(pub(super) Arc<AtomicI64>);

pub(super) static COUNTER: LazyLock<Interface> = LazyLock::new(|| {
    let methods = vec![
        Method::declared("increment(self, padding: bytes = b'') -> None", false),
        Method::declared("value(self) -> int", true),
        // Crashes the worker, or only that of one replica.
        Method::declared("crash(self, only: int = 0) -> None", false),
    ];
    Interface { class: "test.Counter".into(), doc: String::new(), methods }
});

impl Object for Counter {
    fn interface(&self) -> &'static Interface {
        &COUNTER
    }

    fn call(&mut self, call: &BoundCall<'_>, _: &mut Context<'_>) -> Result<Reply, Exception> {
        let by = i64::from(call.method() == "increment");
        Ok(Reply::Value(Value::Int(self.0.fetch_add(by, Ordering::Relaxed) + by)))
    }

    fn query(&self, _: &BoundCall<'_>) -> Result<Output, Exception> {
        Ok(Value::Int(self.0.load(Ordering::Relaxed)).into())
    }
}

impl Restore for Counter {
    fn snapshot(&self) -> Vec<u8> {
        self.0.load(Ordering::Relaxed).to_le_bytes().into()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        let value = snapshot.try_into().expect("a snapshot has eight bytes");
        self.0.store(i64::from_le_bytes(value), Ordering::Relaxed);
        Ok(())
    }
}
