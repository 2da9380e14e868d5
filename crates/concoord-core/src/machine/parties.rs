//! Lists holders and waiters of objects, for people who look for the cause of a blocked call.
//!
//! The machine already knows both: an object registers each session that holds something, and each
//! call that waits. So locks, semaphores, elections and all other built-in objects need no code for
//! this.

use std::collections::BTreeMap;

use concoord_protocol::call::SessionId;
use concoord_protocol::value::{Arguments, Value};

use super::Machine;
use super::directory::ObjectId;
use super::waits::Since;

/// Maximum listed holders of one object, and maximum listed waiters.
const LISTED_MAX: usize = 100;

/// Maximum objects in one reply.
const OBJECTS_LISTED_MAX: usize = 50;

/// The sessions that hold an object and those that wait for it, each since when.
#[derive(Default)]
pub(super) struct Parties {
    holders: Vec<(Since, SessionId)>,
    waiters: Vec<(Since, SessionId)>,
}

impl Machine {
    /// The holders and waiters of each `wanted` object.
    pub(super) fn parties(&self, wanted: impl Fn(ObjectId) -> bool) -> BTreeMap<ObjectId, Parties> {
        let mut all = BTreeMap::<ObjectId, Parties>::new();
        for (object, session, since) in self.state.waits.holders().filter(|it| wanted(it.0)) {
            all.entry(object).or_default().holders.push((since, session));
        }
        for (object, call, since) in self.state.waits.waiters().filter(|it| wanted(it.0)) {
            if !self.state.watches.is_waiting(object, call) {
                all.entry(object).or_default().waiters.push((since, call.session));
            }
        }
        all
    }

    /// Holders and waiters as lists of dicts, each in the order of arrival.
    pub(super) fn describe_parties(&self, parties: Parties) -> [(&'static str, Value); 2] {
        [
            ("holders", self.describe_all(parties.holders)),
            ("waiters", self.describe_all(parties.waiters)),
        ]
    }

    fn describe_all(&self, mut sessions: Vec<(Since, SessionId)>) -> Value {
        sessions.sort();
        let listed = sessions.into_iter().take(LISTED_MAX);
        Value::List(listed.map(|(since, session)| self.describe_party(session, since)).collect())
    }

    fn describe_party(&self, session: SessionId, since: Since) -> Value {
        let origin = self.state.sessions.origin(session).cloned().unwrap_or_default();
        let address = origin.address.map(|address| Value::Str(address.to_string()));
        as_dict([
            ("host", Value::Str(origin.host)),
            ("process", u64::from(origin.process).into()),
            ("program", Value::Str(origin.program)),
            ("address", address.unwrap_or(Value::None)),
            ("session", session.0.into()),
            ("since", Value::Float(since.time_ms as f64 / 1000.0)),
        ])
    }

    /// The objects that are held or waited for, from the first one after the number in the
    /// argument.
    pub(super) fn held(&self, arguments: &Arguments) -> Value {
        let after = match arguments.positional.first() {
            Some(Value::Int(after)) => u64::try_from(*after).ok(),
            _ => None,
        };
        let all = self.parties(|object| after.is_none_or(|after| object.0 > after));
        let described = all.into_iter().take(OBJECTS_LISTED_MAX).map(|(id, parties)| {
            let name = self.state.directory.name(id).cloned().unwrap_or_default();
            let class = self.interface_of(&name.class).map_or("", |interface| &interface.class);
            let fields = [("class", class.into()), ("name", Value::Str(name.name))];
            let waiting = ("waiting", parties.waiters.len().into());
            let fields = fields.into_iter().chain([("id", id.0.into()), waiting]);
            as_dict(fields.chain(self.describe_parties(parties)))
        });
        Value::List(described.collect())
    }
}

/// A dict with these keys.
pub(super) fn as_dict(fields: impl IntoIterator<Item = (&'static str, Value)>) -> Value {
    Value::Map(fields.into_iter().map(|(word, value)| (Value::from(word), value)).collect())
}
