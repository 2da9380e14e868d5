//! Holds the confirmed reads of hosted objects, which this replica's worker must run. Like logged
//! calls, the reads wait in a [`FairQueue`] while the worker has enough reads to run.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use concoord_protocol::call::{Call, ConnectionId};
use concoord_protocol::limits::HOSTED_READS_BYTES_MAX;
use concoord_protocol::message::HostedCall;
use concoord_protocol::view::ReplicaId;

use crate::machine::Machine;
use crate::replica::requests::costs::{BUDGET, Cost, Costs};
use crate::replica::requests::fair_queue::{Decision, FairQueue, Popped};

/// Who gets the result of a read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asker {
    Client(ConnectionId),
    /// The leader, which has passed a client's read to this replica under this number.
    Leader(ReplicaId, u64),
}

/// A read that has no answer yet.
pub(crate) struct OpenRead {
    pub(crate) asker: Asker,
    pub(crate) call: Call,
}

impl OpenRead {
    pub(crate) const fn of_client(connection: ConnectionId, call: Call) -> Self {
        Self { asker: Asker::Client(connection), call }
    }
}

struct RunningRead {
    read: OpenRead,
    cost: Cost,
}

/// The reads that leave the queue in one turn.
#[derive(Default)]
pub(crate) struct Dequeued {
    /// The reads that the worker must run now.
    pub(crate) to_run: Vec<HostedCall>,
    /// The reads that must be refused, because they would end after their deadlines.
    pub(crate) to_refuse: Vec<OpenRead>,
    /// The reads that must be refused, because they have hung or crashed a worker.
    pub(crate) harmful: Vec<OpenRead>,
}

#[derive(Default)]
pub(crate) struct HostedReads {
    arrived: VecDeque<OpenRead>,
    pub(crate) waiting: FairQueue<OpenRead>,
    /// The reads that the worker has received, by their number in the worker. A read stays here even if
    /// its client disconnects.
    running: BTreeMap<u64, RunningRead>,
    pub(crate) cost: Cost,
    pub(crate) refused: u64,
}

impl HostedReads {
    pub(crate) fn add(&mut self, read: OpenRead) {
        self.arrived.push_back(read);
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.arrived.is_empty() || !self.waiting.is_unused()
    }

    /// Whether no read runs in the worker, or waits for it.
    pub(crate) fn is_empty(&self) -> bool {
        self.running.is_empty() && self.arrived.is_empty() && self.waiting.len() == 0
    }

    /// Takes the reads that must run or be refused now. `logged` is the estimated running time of the
    /// logged calls that are already in the worker.
    pub(crate) fn take(
        &mut self,
        machine: &mut Machine,
        costs: &Costs,
        now: Duration,
        logged: Duration,
    ) -> Dequeued {
        let mut taken = Dequeued::default();
        for read in std::mem::take(&mut self.arrived) {
            let id = read.call.id();
            if self.waiting.len() == 0 && self.has_room(machine) {
                let time = costs.time_of_read(&read.call, machine);
                self.start(read, time, machine, &mut taken);
            } else if self.waiting.get(id).is_some() {
                // The client has sent this read again, and each copy needs an answer. This copy enters
                // the queue once the first copy has left it.
                self.arrived.push_back(read);
            } else {
                let client = machine.state().client_name(&read.call);
                self.waiting.push(id, client, read, 0);
            }
        }
        while let Some(id) = self.waiting.next_overdue(now) {
            if let Some(read) = self.waiting.remove(id) {
                taken.to_refuse.push(read);
            }
        }
        while self.has_room(machine) {
            let start = now + logged + self.cost.time;
            let time_of = |read: &OpenRead| costs.time_of_read(&read.call, machine);
            let Some(Popped { call: read, decision, .. }) = self.waiting.pop(start, time_of) else {
                break;
            };
            match decision {
                Decision::Refuse => taken.to_refuse.push(read),
                Decision::Run(time) => self.start(read, time, machine, &mut taken),
            }
        }
        self.refused += taken.to_refuse.len() as u64;
        taken
    }

    /// Whether the worker can take another read. Reads also wait while an upgrade pauses calls, since
    /// they must see the effects of the deferred calls.
    fn has_room(&self, machine: &Machine) -> bool {
        !machine.state().is_paused()
            && self.cost.share < BUDGET
            && self.cost.bytes < HOSTED_READS_BYTES_MAX
    }

    /// Adds a read that leaves the queue to `taken`. The log may have penalized the read while it waited
    /// here, or while it was delegated.
    fn start(
        &mut self,
        OpenRead { asker, call }: OpenRead,
        time: Duration,
        machine: &mut Machine,
        taken: &mut Dequeued,
    ) {
        if machine.has_read_ended_a_worker(call.id()) {
            return taken.harmful.push(OpenRead { asker, call });
        }
        let cost = Cost::of(&call, time);
        let read = OpenRead { asker, call: call.clone() };
        let numbered = machine.hosted_read(call);
        self.cost += cost;
        self.running.insert(numbered.number, RunningRead { read, cost });
        taken.to_run.push(numbered);
    }

    /// Removes and returns the read with this `number`, which the worker has answered; `None` if no
    /// read has this number.
    pub(crate) fn end(&mut self, number: u64) -> Option<OpenRead> {
        let RunningRead { read, cost } = self.running.remove(&number)?;
        self.cost -= cost;
        Some(read)
    }

    /// Returns the number of the oldest read that the worker has not answered.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.running.first_key_value().map(|(number, _)| *number)
    }

    pub(crate) fn disconnected(&mut self, connection: ConnectionId) {
        let is_gone = |read: &OpenRead| read.asker == Asker::Client(connection);
        self.arrived.retain(|read| !is_gone(read));
        for id in self.waiting.find(is_gone) {
            self.waiting.remove(id);
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self { refused: self.refused, ..Self::default() };
    }
}
