//! Clients that append items, and read the length now and then. Their calls are the history.

use std::time::Duration;

use concoord::Error;
use concoord_protocol::call::{ObjectName, Refusal};
use concoord_protocol::classes::UpgradeRequest;
use concoord_protocol::operation;
use concoord_protocol::value::Value;

use super::World;
use super::clients::{ClientId, Workload, new_call};
use crate::history::{Kind, Operation, VERSIONS};
use crate::list::{LIST, code};

pub(super) struct ListClient {
    client: ClientId,
    /// The position of the open call in the history.
    open: Option<usize>,
    left: usize,
}

impl World {
    /// Adds a client that makes the given number of calls, one after the other.
    pub(crate) fn add_client(&mut self, calls: usize) {
        let number = self.list_clients.len();
        let client = self.client_of(Workload::List(number));
        self.list_clients.push(ListClient { client, open: None, left: calls });
        self.next_list_call(number);
    }

    pub(crate) const fn list_client_count(&self) -> usize {
        self.list_clients.len()
    }

    /// Lets clients make no further calls.
    pub(crate) fn end_clients(&mut self) {
        self.list_clients.iter_mut().for_each(|client| client.left = 0);
    }

    pub(crate) fn are_clients_done(&self) -> bool {
        self.list_clients.iter().all(|client| client.open.is_none())
    }

    /// Lets the open calls time out, or tell their deadlines.
    pub(crate) fn check_timeouts(&mut self, timeout: u64) {
        for number in 0..self.list_clients.len() {
            let ListClient { client, open, .. } = self.list_clients[number];
            if let Some(position) = open {
                self.check_timeout(client, self.history[position].invoked, timeout);
            }
        }
    }

    fn next_list_call(&mut self, number: usize) {
        let this = &mut self.list_clients[number];
        if this.left == 0 {
            let client = this.client;
            return self.end_client(client);
        }
        this.left -= 1;
        let position = self.history.len();
        let kind = if self.random.chance(25) {
            Kind::Length
        } else if self.sends_upgrades && self.random.chance(15) {
            Kind::Upgrade(VERSIONS + position as i64)
        } else if self.sends_poison && self.random.chance(4) {
            Kind::Append(-1 - position as i64)
        } else {
            Kind::Append(position as i64)
        };
        self.history.push(Operation { kind, invoked: self.now, returned: None });
        self.start_list_call(number, position);
    }

    fn start_list_call(&mut self, number: usize, position: usize) {
        let list = ObjectName::default();
        let call = match self.history[position].kind {
            Kind::Length => new_call(list, "length", vec![]),
            Kind::Upgrade(version) => {
                let mut code = code(&LIST, version);
                // In some versions `length` uses the log.
                code.interfaces[0].methods[1].read_only = version % 8 != 0;
                let mut request = UpgradeRequest::of(code, Duration::from_secs(2));
                if self.awaits_upgrades {
                    self.keep_environment(&mut request);
                }
                let arguments = request.to_arguments();
                new_call(list, operation::Operation::Upgrade.method(), arguments)
            }
            Kind::Append(item) => {
                let mut arguments = vec![Value::Int(item)];
                if self.padding > 0 {
                    arguments.push(Value::Bytes(vec![0; self.padding]));
                }
                new_call(list, "append", arguments)
            }
        };
        self.list_clients[number].open = Some(position);
        self.start_call(self.list_clients[number].client, call);
    }

    pub(super) fn finish_list_call(&mut self, number: usize, result: Result<Value, Error>) {
        let position = self.list_clients[number].open.take().unwrap();
        let returned = match (self.history[position].kind, result) {
            (Kind::Upgrade(_), Ok(_)) => Some(1),
            (Kind::Upgrade(_), Err(Error::Raised(_))) => Some(0),
            (_, Ok(Value::Int(int))) => Some(int),
            (Kind::Append(item), Err(error)) if error.is_overloaded() => {
                self.record("call refused");
                self.refused.push(item);
                None
            }
            // The call may have run or not.
            (_, Err(Error::SessionExpired | Error::TimedOut { .. } | Error::Overloaded { .. })) => {
                None
            }
            (kind, Err(Error::Refusal(Refusal::ObjectCrashed))) if self.hosted => {
                self.record("call skipped");
                if let Kind::Append(item) = kind {
                    self.refused.push(item);
                }
                None
            }
            // The client says that the call has not run. If it has, it now runs twice.
            (_, Err(Error::Unreachable { .. })) => return self.start_list_call(number, position),
            (_, other) => panic!("call {position} ended as {other:?}\n{}", self.dump()),
        };
        self.history[position].returned = returned.map(|int| (self.now, int));
        self.next_list_call(number);
    }
}
