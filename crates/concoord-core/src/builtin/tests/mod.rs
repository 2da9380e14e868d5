//! Tests of all built-in classes together, and the harness for tests of one class.

mod changed_records;
pub(super) mod harness;
mod model;

use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::interface::Method;
use concoord_protocol::value::{Arguments, Exception, Value};

use concoord_protocol::builtin::class_names;

use super::*;
use crate::object::BoundCall;
use crate::object::{Context, ObjectEffect, Reply, Step};

#[test]
fn every_declared_class_exists() {
    assert!(class_names().count() > 20);
    for class in class_names() {
        let object = built_in(class).unwrap_or_else(|| panic!("{class} does not exist"));
        assert_eq!(object.interface().class, class);
    }
}

/// Returns arguments that fit the required parameters of a method.
fn arguments_for(method: &Method) -> Arguments {
    let required = method.parameters.iter().filter(|parameter| parameter.default.is_none());
    let positional = required.map(|parameter| match parameter.annotation.split('[').next() {
        Some("bytes | str") => "1".into(),
        Some("list") => Value::List(vec![Value::Int(1)]),
        Some("dict") => Value::Map(vec![(Value::Int(1), Value::Int(1))]),
        _ => Value::Int(1),
    });
    Arguments { positional: positional.collect(), keyword: vec![] }
}

/// Calls all methods of a new object in order. Passes `check` the object, the result and the
/// effects of each call.
fn call_all_methods(
    class: &str,
    mut check: impl FnMut(&mut dyn Object, Result<Reply, Exception>, &[ObjectEffect]),
) {
    let mut object = built_in(class).unwrap();
    for (number, method) in (1..).zip(&object.interface().methods) {
        let step = Step { number: number * 100, ..Step::default() };
        let call = CallId { session: SessionId(1), sequence: number };
        let mut effects = Vec::new();
        let mut context = Context::new(step, call, 0, &mut effects);
        let result = object.apply(&method.name, &arguments_for(method), &mut context);
        check(object.as_mut(), result, &effects);
    }
}

#[test]
fn every_declared_method_is_implemented() {
    for class in class_names() {
        call_all_methods(class, |_, result, _| {
            if let Err(exception) = result {
                assert_ne!(exception.name, "NotImplementedError", "{exception:?}");
            }
        });
    }
}

#[test]
fn method_without_implementation_raises_and_has_no_effect() {
    for class in class_names() {
        let methods = vec![
            Method::declared("change(self, key: int) -> None:", false),
            Method::declared("look(self, key: int) -> int:", true),
        ];
        let declared: &Interface =
            Box::leak(Box::new(Interface { methods, ..interface_of(class).clone() }));
        let key = Arguments { positional: vec![Value::Int(1)], keyword: vec![] };
        call_all_methods(class, |object, _, _| {
            let before = object.snapshot();
            let mut effects = Vec::new();
            let mut context = Context::new(Step::default(), CallId::default(), 0, &mut effects);
            let changed =
                object.call(&BoundCall::new(declared, "change", &key).unwrap(), &mut context);
            assert_eq!(changed.expect_err(class).name, "NotImplementedError");
            let seen = object.query(&BoundCall::new(declared, "look", &key).unwrap());
            assert_eq!(seen.expect_err(class).name, "NotImplementedError");
            assert_eq!((object.snapshot(), effects), (before, vec![]), "{class}");
        });
    }
}

#[test]
fn every_class_knows_whether_it_sends_changes() {
    for class in class_names() {
        let mut has_sent = false;
        call_all_methods(class, |_, _, effects| {
            has_sent |= effects.iter().any(|effect| matches!(effect, ObjectEffect::Notify(_)));
        });
        assert_eq!(built_in(class).unwrap().sends_changes(), has_sent, "{class}");
    }
}
