//! The confirmed reads that need the worker of this replica. Like logged calls, they wait in a
//! [`FairQueue`] while it has enough of them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use concoord_protocol::call::{Call, ConnectionId};
use concoord_protocol::limits::HOSTED_READS_BYTES_MAX;
use concoord_protocol::message::HostedCall;
use concoord_protocol::view::ReplicaId;

use crate::machine::Machine;
use crate::replica::requests::costs::{BUDGET, Cost, Costs};
use crate::replica::requests::fair_queue::{FairQueue, Turn};

/// Who gets the result of a read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asker {
    Client(ConnectionId),
    /// The leader has delegated the read under this number.
    Leader(ReplicaId, u64),
}

/// A read that has no answer yet.
pub(crate) type OpenRead = (Asker, Call);

#[derive(Default)]
pub(crate) struct HostedReads {
    arrived: VecDeque<OpenRead>,
    pub(crate) waiting: FairQueue<OpenRead>,
    /// Reads in the worker, by their number there. They stay if their client disconnects.
    running: BTreeMap<u64, (OpenRead, Cost)>,
    pub(crate) cost: Cost,
    pub(crate) refused: u64,
}

impl HostedReads {
    pub(crate) fn add(&mut self, asker: Asker, call: Call) {
        self.arrived.push_back((asker, call));
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.arrived.is_empty() || !self.waiting.is_unused()
    }

    /// Returns the reads that the worker must run now, and those to refuse. It has `logged` calls, too.
    pub(crate) fn take(
        &mut self,
        machine: &mut Machine,
        costs: &Costs,
        now: Duration,
        logged: Duration,
    ) -> (Vec<HostedCall>, Vec<OpenRead>) {
        let (mut calls, mut late) = (Vec::new(), Vec::new());
        for (asker, call) in std::mem::take(&mut self.arrived) {
            if self.waiting.len() == 0 && self.has_room(machine) {
                let time = costs.time_of_read(&call, machine);
                calls.push(self.start((asker, call), time, machine));
            } else if self.waiting.get(call.id()).is_some() {
                // Each copy needs its answer, so this one waits for the place of the first.
                self.arrived.push_back((asker, call));
            } else {
                let (id, client) = (call.id(), machine.state().client_name(&call));
                self.waiting.push(id, client, (asker, call), 0);
            }
        }
        while let Some(id) = self.waiting.next_overdue(now) {
            late.extend(self.waiting.remove(id));
        }
        while self.has_room(machine) {
            let time_of = |(_, call): &_| costs.time_of_read(call, machine);
            match self.waiting.pop(now + logged + self.cost.time, time_of) {
                None => break,
                Some((_, read, Turn::Refuse)) => late.push(read),
                Some((_, read, Turn::Run(time))) => calls.push(self.start(read, time, machine)),
            }
        }
        self.refused += late.len() as u64;
        (calls, late)
    }

    /// Reads wait during the pause of an upgrade, since they must see the effects of the deferred calls.
    fn has_room(&self, machine: &Machine) -> bool {
        !machine.state().is_paused()
            && self.cost.share < BUDGET
            && self.cost.bytes < HOSTED_READS_BYTES_MAX
    }

    fn start(
        &mut self,
        (asker, call): OpenRead,
        time: Duration,
        machine: &mut Machine,
    ) -> HostedCall {
        let (open, cost) = ((asker, call.clone()), Cost::of(&call, time));
        let read = machine.hosted_read(call);
        self.cost += cost;
        self.running.insert(read.number, (open, cost));
        read
    }

    /// The worker has run the read with that number. Returns `None` if no read has this number.
    pub(crate) fn end(&mut self, number: u64) -> Option<OpenRead> {
        let (read, cost) = self.running.remove(&number)?;
        self.cost -= cost;
        Some(read)
    }

    /// Returns the first read that the worker has not answered.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.running.first_key_value().map(|(number, _)| *number)
    }

    pub(crate) fn disconnected(&mut self, connection: ConnectionId) {
        let is_gone = |(asker, _): &OpenRead| *asker == Asker::Client(connection);
        self.arrived.retain(|read| !is_gone(read));
        self.waiting.find(is_gone).into_iter().for_each(|id| drop(self.waiting.remove(id)));
    }

    pub(crate) fn clear(&mut self) {
        *self = Self { refused: self.refused, ..Self::default() };
    }
}
