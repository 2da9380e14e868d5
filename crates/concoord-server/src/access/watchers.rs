//! Keeps the arguments of hosted calls from a watcher that may not read the object's history.
//!
//! The core knows no rights. So the server marks the calls of such a watcher, and the core then
//! answers them with the names of the methods alone.

use concoord_protocol::call::Call;
use concoord_protocol::operation::WATCH_WITHOUT_ARGUMENTS;
use concoord_protocol::value::{Collection, EncodedArguments, SizeLimit, Value, ValueWriter};

/// Marks a call that begins or continues a watch.
pub(super) fn restrict(call: &mut Call) {
    // The replica refuses arguments that can't be split.
    let Ok(EncodedArguments { positional, .. }) = EncodedArguments::split(&call.arguments) else {
        return;
    };
    let mut to = ValueWriter::new(SizeLimit::of(usize::MAX));
    to.begin(Collection::List, 2);
    to.begin(Collection::List, positional.len());
    for value in positional {
        to.copy(value, 1).expect("`split` has checked the value");
    }
    to.begin_map(1);
    to.str(WATCH_WITHOUT_ARGUMENTS);
    to.value(&Value::Bool(true), 1).expect("it is flat");
    call.arguments = to.finish().expect("the writer has no limit");
}
