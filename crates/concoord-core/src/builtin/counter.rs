//! A counter: an int of any size. `AtomicLong` is the same class with the name that Java uses.

use std::sync::LazyLock;

use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, Value};
use num_bigint::BigInt;

use super::interface_of;
use crate::error::RestoreError;
use crate::object::BoundCall;
use crate::object::{Context, Object, Output, Reply, Restore, Undo};

/// The name of the class.
pub const CLASS: &str = "concoord.object.counter.Counter";

/// The name of the same class in Java and Hazelcast.
pub const ATOMIC_LONG: &str = "concoord.object.atomiclong.AtomicLong";

/// A counter that starts at 0.
///
/// Watchers receive each new value. The memory of the counter is that of its value, which clients
/// can make arbitrarily large.
#[derive(Clone, Debug)]
pub struct Counter {
    value: BigInt,
    interface: &'static Interface,
}

static COUNTER: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

static LONG: LazyLock<&Interface> = LazyLock::new(|| interface_of(ATOMIC_LONG));

impl Default for Counter {
    fn default() -> Self {
        Self { value: BigInt::ZERO, interface: &COUNTER }
    }
}

impl PartialEq for Counter {
    fn eq(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

impl Eq for Counter {}

impl Counter {
    /// Creates a counter of the class [`ATOMIC_LONG`].
    #[must_use]
    pub fn atomic_long() -> Self {
        Self { interface: &LONG, ..Self::default() }
    }
}

/// Returns an argument; 1, the default of `by`, if it is absent.
fn int(call: &BoundCall<'_>, at: usize) -> Result<BigInt, Exception> {
    Ok(call.int(at)?.unwrap_or_else(|| 1.into()))
}

/// Maximum number of digits that Python converts to a `str`, since it takes quadratic time.
const DIGITS_MAX: u64 = 4300;

impl Object for Counter {
    fn interface(&self) -> &'static Interface {
        self.interface
    }

    fn attributes(&self) -> Vec<(&'static str, Value)> {
        vec![("value", Value::from(&self.value))]
    }

    fn sends_changes(&self) -> bool {
        true
    }

    fn undo(&self) -> Undo {
        Undo::BySnapshot
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        let before = Value::from(&self.value);
        match call.method() {
            INIT => self.value = call.int(0)?.unwrap_or_default(),
            "set" | "get_and_set" => self.value = int(call, 0)?,
            "decrement" | "decrement_and_get" | "get_and_decrement" => self.value -= int(call, 0)?,
            "compare_and_set" => {
                let expected = int(call, 0)?;
                let new = int(call, 1)?;
                if self.value != expected {
                    return Ok(Reply::Value(Value::Bool(false)));
                }
                self.value = new;
            }
            "increment" | "increment_and_get" | "get_and_increment" | "add_and_get"
            | "get_and_add" => self.value += int(call, 0)?,
            _ => return Err(call.not_implemented()),
        }
        let after = Value::from(&self.value);
        if after != before {
            context.notify(after.clone());
        }
        let returned = match call.method() {
            "compare_and_set" => Value::Bool(true),
            method if method.starts_with("get_and_") => before,
            method if method.ends_with("_and_get") => after,
            _ => Value::None,
        };
        Ok(Reply::Value(returned))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        match call.method() {
            "get" | "getvalue" => return Ok(Output::from(&self.value)),
            "__str__" => {}
            _ => return Err(call.not_implemented()),
        }
        // A decimal digit has more than 3 bits.
        if self.value.bits() > DIGITS_MAX * 10 / 3 {
            let words = format!(
                "Exceeds the limit ({DIGITS_MAX} digits) for integer string conversion; use \
                 sys.set_int_max_str_digits() to increase the limit"
            );
            return Err(Exception::builtin("ValueError", words));
        }
        Ok(Value::Str(format!("The counter value is {}", self.value)).into())
    }

    fn is_initial(&self) -> bool {
        self.value == BigInt::ZERO
    }
}

impl Restore for Counter {
    fn snapshot(&self) -> Vec<u8> {
        self.value.to_signed_bytes_le()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.value = BigInt::from_signed_bytes_le(snapshot);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use concoord_protocol::call::CallId;
    use concoord_protocol::value::Arguments;

    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller};
    use crate::object::Step;

    fn call(
        counter: &mut Counter,
        method: &str,
        positional: Vec<Value>,
    ) -> Result<Value, Exception> {
        let mut effects = Vec::new();
        let mut context = Context::new(Step::default(), CallId::default(), 0, &mut effects);
        match counter.apply(method, &Arguments { positional, keyword: vec![] }, &mut context)? {
            Reply::Value(value) => Ok(value),
            Reply::Encoded(_) | Reply::Parked { .. } => panic!("a counter returns at once"),
        }
    }

    #[test]
    fn value_may_exceed_64_bits() {
        let mut counter = Counter::default();
        call(&mut counter, "increment", vec![Value::Int(i64::MAX)]).unwrap();
        call(&mut counter, "increment", vec![]).unwrap();
        assert_eq!(
            call(&mut counter, "getvalue", vec![]),
            Ok(Value::from(BigInt::from(i64::MAX) + 1))
        );
        let mut copy = Counter::default();
        copy.restore(&counter.snapshot()).unwrap();
        assert_eq!(copy, counter);
        call(&mut counter, "decrement", vec![Value::from(BigInt::from(i64::MAX) + 2)]).unwrap();
        assert_eq!(
            call(&mut counter, "__str__", vec![]),
            Ok(Value::Str("The counter value is -1".into()))
        );
        call(&mut counter, "__concoordinit__", vec![]).unwrap();
        assert_eq!(call(&mut counter, "getvalue", vec![]), Ok(Value::Int(0)));
    }

    #[test]
    fn wrong_arguments_raise_type_errors_of_python() {
        let mut counter = Counter::default();
        let message = |result: Result<Value, Exception>| result.unwrap_err().args;
        let words = |text: &str| vec![Value::Str(text.into())];
        assert_eq!(
            message(call(&mut counter, "increment", vec![Value::Int(1), Value::Int(2)])),
            words("Counter.increment() takes from 1 to 2 positional arguments but 3 were given")
        );
        assert_eq!(
            message(call(&mut counter, "getvalue", vec![Value::Int(1)])),
            words("Counter.getvalue() takes 1 positional argument but 2 were given")
        );
        assert_eq!(
            message(call(&mut counter, "increment", vec![Value::Str("a".into())])),
            words("Counter.increment() takes an int, not str")
        );
        assert_eq!(counter, Counter::default());
    }

    #[test]
    fn methods_return_old_or_new_value_as_named() {
        let mut harness = ObjectHarness::new(Counter::atomic_long());
        let mut returns = |method: &str, arguments: &[i64]| {
            let arguments = arguments.iter().copied().map(Value::Int).collect();
            harness.returns(caller(1), method, arguments)
        };
        assert_eq!(returns("increment_and_get", &[]), Value::Int(1));
        assert_eq!(returns("get_and_increment", &[]), Value::Int(1));
        assert_eq!(returns("add_and_get", &[5]), Value::Int(7));
        assert_eq!(returns("get_and_add", &[3]), Value::Int(7));
        assert_eq!(returns("decrement_and_get", &[4]), Value::Int(6));
        assert_eq!(returns("get_and_decrement", &[]), Value::Int(6));
        assert_eq!(returns("get_and_set", &[9]), Value::Int(5));
        assert_eq!(returns("compare_and_set", &[8, 1]), Value::Bool(false));
        assert_eq!(returns("compare_and_set", &[9, 1]), Value::Bool(true));
        assert_eq!(returns("set", &[1]), Value::None);
        assert_eq!(returns("get", &[]), Value::Int(1));
        let notifications = [1, 2, 7, 10, 6, 5, 9, 1].map(Value::Int);
        assert_eq!(harness.notified, notifications);
        let (name, words) = harness.raises(caller(1), "compare_and_set", vec![Value::Int(1)]);
        assert_eq!(name, "TypeError");
        let missing = "missing 1 required positional argument: 'new'";
        assert_eq!(words, format!("AtomicLong.compare_and_set() {missing}"));
    }

    #[test]
    fn str_of_too_long_int_raises_value_error() {
        let mut harness = ObjectHarness::new(Counter::default());
        let long = BigInt::from(1) << 14_334_u32;
        harness.returns(caller(1), "set", vec![Value::from(long)]);
        assert_eq!(harness.raises(caller(1), "__str__", vec![]).0, "ValueError");
    }
}
