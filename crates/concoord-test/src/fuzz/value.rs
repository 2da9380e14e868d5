//! Values and arguments, from untrusted clients.

use concoord_core::builtin;
use concoord_core::object::{Context, Step};
use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::value::{Arguments, Value};

/// A value that can be decoded has exactly one encoding, and calls with it never panic.
pub fn run(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    if kind % 2 == 0 {
        let Ok(value) = Value::decode(bytes) else { return };
        let encoded = value.encode().expect("what was decoded can be encoded");
        let again = Value::decode(&encoded).expect("what was encoded can be decoded");
        // Bytes are compared, not values: NaN differs from itself, and sets lose their order.
        assert_eq!(again.encode().expect("as before"), encoded);
    } else {
        let Ok(arguments) = Arguments::decode(bytes) else { return };
        let encoded = arguments.encode().expect("what was decoded can be encoded");
        let again = Arguments::decode(&encoded).expect("what was encoded can be decoded");
        assert_eq!(again.encode().expect("as before"), encoded);
        call(&arguments);
    }
}

/// Calls each method of each class, on the object that the earlier calls have changed.
fn call(arguments: &Arguments) {
    for class in concoord_protocol::builtin::class_names() {
        let mut object = builtin::built_in(class).expect("it is one of ours");
        for (number, method) in (1..).zip(&object.interface().methods) {
            let id = CallId { session: SessionId(1), sequence: number };
            let step = Step {
                index: number,
                number,
                time_ms: number,
                clock_ms: number,
                ..Step::default()
            };
            let mut effects = Vec::new();
            let mut context = Context::new(step, id, 0, &mut effects);
            let before = object.snapshot();
            if object.apply(&method.name, arguments, &mut context).is_err() {
                let after = object.snapshot();
                assert_eq!(after, before, "a method that raises leaves the object as it was");
                assert!(effects.is_empty(), "and leads to nothing");
            }
        }
        let mut other = builtin::built_in(class).expect("as before");
        other.restore(&object.snapshot()).expect("it is its own");
        assert_eq!(other.snapshot(), object.snapshot());
    }
}
