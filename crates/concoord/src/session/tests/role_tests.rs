//! Tests that a session needs nothing but the declaration of a class.

use std::sync::LazyLock;

use concoord_protocol::builtin::Declarations;

use super::ledger_tests::reply;
use super::queue_item_tests::methods;
use super::*;
use crate::Value;

const GATE: &str = "concoord.object.gate.Gate";
const SHELF: &str = "concoord.object.shelf.Shelf";

/// Classes that do not exist. Their methods are not named like any of a built-in class.
const STUBS: &str = r#"
class Gate:
    @_acquires("open")
    @_call
    def shut(self) -> bool: ...
    @_releases(by="caller")
    @_call
    def open(self) -> None: ...
    @_acquires("look_away", shared=True)
    @_call
    def look(self) -> bool: ...
    @_releases(by="caller")
    @_call
    def look_away(self) -> None: ...
    @_downgrades(exclusive="open", shared="look_away")
    @_call
    def step_back(self) -> int: ...
    @_releases(by="caller", completely=True)
    @_call
    def go_home(self) -> None: ...
    @_reacquires(release="go_home", getter="number")
    @_call
    def nap(self) -> None: ...
    @_read
    def number(self) -> int: ...

class Shelf:
    @_takes(put_back="restock")
    @_call
    def buy(self) -> Any: ...
    @_call
    def restock(self, item: object) -> None: ...
    @_leases(release="bring_back")
    @_call
    def borrow(self) -> tuple[int, Any]: ...
    @_call
    def bring_back(self, token: int) -> None: ...
"#;

fn open_harness() -> Harness {
    static DECLARATIONS: LazyLock<Declarations> = LazyLock::new(|| Declarations::new(STUBS));
    let mut harness = Harness::open(&[1]);
    harness.session.ledger().declarations = &DECLARATIONS;
    harness.session.calls.declarations = &DECLARATIONS;
    harness
}

#[test]
fn ledger_follows_the_declared_roles() {
    let mut harness = open_harness();
    harness.acquire_by(1, GATE, "shut", 7);
    assert_eq!(harness.token(1, GATE), KnownToken::Known(7));
    harness.acquire_by(1, GATE, "nap", 0);
    assert_eq!(harness.token(1, GATE), KnownToken::Renewed);
    harness.acquire_by(1, GATE, "step_back", 9);

    harness.call_by(1, GATE, "look_away");
    let release = harness.next_call();
    assert_eq!(release.guard.map(|guard| guard.token), Some(9));
    harness.send(&reply(release.sequence, Value::None));
    assert!(harness.only_result().is_ok());
    assert_eq!(harness.token(1, GATE), KnownToken::NotHeld);

    for (method, token) in [("shut", 10), ("look", 11), ("go_home", 0)] {
        harness.acquire_by(1, GATE, method, token);
    }
    assert_eq!(harness.token(1, GATE), KnownToken::NotHeld);
}

#[test]
fn cancelled_call_is_undone_by_the_declared_method() {
    let lease = Value::Tuple(vec![Value::Int(7), "book".into()]);
    for (class, method, returned, undo, arguments) in [
        (GATE, "shut", Value::Int(7), "open", vec![]),
        (GATE, "look", Value::Int(7), "look_away", vec![]),
        (GATE, "nap", Value::None, "go_home", vec![]),
        (SHELF, "buy", "book".into(), "restock", vec!["book".into()]),
        (SHELF, "borrow", lease, "bring_back", vec![Value::Int(7)]),
    ] {
        let mut harness = open_harness();
        let ticket = match class {
            GATE => harness.call_by(1, class, method),
            _ => harness.take_item(class, method),
        };
        let call = harness.next_call();
        harness.session.abandon(harness.now, ticket);
        assert_eq!(cancels(&harness.received()), [call.sequence]);
        harness.send(&reply(call.sequence, returned));
        assert_eq!(methods(vec![harness.next_call()]), [(undo.to_owned(), arguments)]);
    }
}
