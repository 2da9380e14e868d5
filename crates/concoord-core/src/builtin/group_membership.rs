//! A list of members.

use std::sync::LazyLock;

use bytes::Bytes;
use concoord_protocol::call::SessionId;
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::page;
use super::repr;
use super::stored_value::{StoredValue, key_error};
use super::table::{Table, TableItem};
use super::tracker;
use crate::error::RestoreError;
use crate::object::BoundCall;
use crate::object::{Container, Context, ItemChange, Items, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = "concoord.object.membership.Membership";

/// Members, in the order in which they were added. Members of `add` stay until they are removed.
/// Members of `join` are removed when the session ends that has called it last for them.
///
/// The memory of the object grows with the members. Watchers receive `("join", member)` and
/// `("leave", member)`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipObject {
    members: Table<()>,
}

impl TableItem for () {
    type Detail = ();

    fn detail(&self) {}

    fn value(&self) -> Bytes {
        Bytes::new()
    }

    fn load((): (), value: Bytes) -> Result<Self, RestoreError> {
        value.is_empty().then_some(()).ok_or(tracker::INVALID_ITEMS)
    }
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

impl MembershipObject {
    fn join(
        &mut self,
        call: &BoundCall<'_>,
        owner: Option<SessionId>,
        context: &mut Context<'_>,
    ) -> Result<bool, Exception> {
        let key = self.members.key_of(call)?;
        let is_new = self.members.put(key.clone(), (), owner, context).is_none();
        if is_new {
            notify("join", &key.original, context);
        }
        Ok(is_new)
    }

    fn leave(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<bool, Exception> {
        let key = self.members.key_of(call)?;
        let was_there = self.members.remove(&key, context).is_some();
        if was_there {
            notify("leave", &key.original, context);
        }
        Ok(was_there)
    }
}

fn notify(change: &str, member: &StoredValue, context: &mut Context<'_>) {
    context.notify(Output::tuple([change.into(), member.output()]));
}

impl Object for MembershipObject {
    fn interface(&self) -> &'static Interface {
        &INTERFACE
    }

    fn attributes(&self) -> Vec<(&'static str, Value)> {
        Vec::new()
    }

    fn container(&self) -> Option<&dyn Container> {
        Some(&self.members)
    }

    fn sends_changes(&self) -> bool {
        true
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        let returned = match call.method() {
            "add" => self.join(call, None, context)?.into(),
            "join" => {
                let session = context.caller.session;
                self.join(call, Some(session), context)?.into()
            }
            "leave" => self.leave(call, context)?.into(),
            "remove" => {
                if !self.leave(call, context)? {
                    return Err(key_error(call.required(0)));
                }
                Value::None
            }
            INIT => {
                for member in self.members.keys() {
                    notify("leave", member, context);
                }
                self.members.clear(context);
                Value::None
            }
            _ => return Err(call.not_implemented()),
        };
        Ok(Reply::Value(returned))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        Ok(match call.method() {
            "members" => {
                Output::list(self.members.keys().map(StoredValue::output), call.result_limit)?
            }
            "page" => {
                let members = self.members.after(page::after(call)?);
                page::of(members.map(|(number, member, ())| (number, member.output())))?
            }
            "__contains__" => self.members.get(&self.members.key_of(call)?).is_some().into(),
            "__str__" => repr::of_list(self.members.keys(), call.result_limit)?,
            "get_size" | "__len__" => self.members.len().into(),
            _ => return Err(call.not_implemented()),
        })
    }

    fn lost(&mut self, session: SessionId, context: &mut Context<'_>) {
        for (_, member, ()) in self.members.lost(session) {
            notify("leave", &member, context);
        }
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        vec![("members", self.members.len().into())]
    }

    fn items(&self) -> usize {
        self.members.len()
    }

    fn is_initial(&self) -> bool {
        self.members.is_empty()
    }

    fn save(&mut self, changes: &mut Vec<ItemChange>) -> Vec<u8> {
        self.members.save(changes)
    }

    fn load(&mut self, state: &[u8], items: Items<'_>) -> Result<(), RestoreError> {
        self.members = Table::load(state, items)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller};

    fn members(harness: &mut ObjectHarness<MembershipObject>) -> Value {
        harness.returns(caller(9), "__str__", vec![])
    }

    #[test]
    fn joined_members_are_removed_with_session() {
        let mut harness = ObjectHarness::new(MembershipObject::default());
        let mut call = |session, method: &str, member: &str| {
            harness.returns(caller(session), method, vec![member.into()])
        };
        assert_eq!(call(1, "join", "a"), Value::Bool(true));
        assert_eq!(call(1, "join", "a"), Value::Bool(false));
        assert_eq!(call(1, "join", "b"), Value::Bool(true));
        assert_eq!(call(2, "add", "c"), Value::Bool(true));
        assert_eq!(call(2, "join", "d"), Value::Bool(true));
        // The member has restarted, and joins again before its old session expires.
        assert_eq!(call(3, "join", "b"), Value::Bool(false));
        assert_eq!((harness.hold_count(1), harness.hold_count(3)), (1, 1));
        harness.end_session(1);
        harness.end_session(2);
        assert_eq!(members(&mut harness), Value::from("['b', 'c']"));
        harness.end_session(3);
        assert_eq!(members(&mut harness), Value::from("['c']"));
        let change = |what: &str, who: &str| Value::Tuple(vec![what.into(), who.into()]);
        assert_eq!(harness.notified[4..], ["a", "d", "b"].map(|who| change("leave", who)));
    }

    #[test]
    fn added_members_stay_until_removed() {
        let mut harness = ObjectHarness::new(MembershipObject::default());
        harness.returns(caller(1), "join", vec![Value::Int(1)]);
        harness.returns(caller(1), "add", vec![Value::Float(1.0)]);
        harness.end_session(1);
        assert_eq!(members(&mut harness), Value::from("[1]"));
        let is_there = harness.returns(caller(1), "__contains__", vec![Value::Bool(true)]);
        assert_eq!(is_there, Value::Bool(true));
        harness.returns(caller(1), "remove", vec![Value::Int(1)]);
        let left = harness.returns(caller(1), "leave", vec![Value::Int(1)]);
        assert_eq!(left, Value::Bool(false));
        let gone = harness.call(caller(1), "remove", vec![Value::Int(1)]).unwrap().unwrap_err();
        assert_eq!((gone.name.as_str(), gone.args), ("KeyError", vec![Value::Int(1)]));
        let list = vec![Value::List(vec![])];
        let words = ("TypeError".into(), "unhashable type: 'list'".into());
        assert_eq!(harness.raises(caller(1), "add", list), words);
    }

    #[test]
    fn initialization_removes_all_members() {
        let mut harness = ObjectHarness::new(MembershipObject::default());
        harness.returns(caller(1), "join", vec![Value::Int(1)]);
        harness.returns(caller(1), "__concoordinit__", vec![]);
        assert_eq!((harness.hold_count(1), members(&mut harness)), (0, Value::from("[]")));
    }
}
