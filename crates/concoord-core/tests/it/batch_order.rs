//! The calls of a batch take effect in their order, while links break and replicas fail.

use concoord::Error;
use concoord_protocol::call::{ObjectName, Refusal};
use concoord_protocol::value::Value;

use crate::sim::{SECOND, cluster, durable_fault, fault, for_seeds, restart_all};
use crate::world::World;
use crate::world::clients::{ClientId, Submitted};

/// Each batch appends rising numbers from a range of this size.
const ITEMS_PER_BATCH: i64 = 1_000_000;

/// A client that sends calls without waiting for the earlier ones.
struct Batch {
    client: ClientId,
    first_item: i64,
    next_item: i64,
    /// The calls whose results the client waits for, each with its item.
    appends: Vec<(i64, Submitted)>,
}

impl Batch {
    fn new(world: &mut World, number: i64) -> Self {
        let first_item = number * ITEMS_PER_BATCH;
        Self { client: world.client(), first_item, next_item: first_item, appends: Vec::new() }
    }

    /// Sends a few appends. Some are given up, and other kinds of calls come in between.
    fn send_piece(&mut self, world: &mut World) {
        for _ in 0..8 {
            let item = self.next_item;
            self.next_item += 1;
            let call = world.submit_ordered(self.client, "append", vec![Value::Int(item)]);
            if world.random.chance(5) {
                world.abandon(call);
            } else {
                self.appends.push((item, call));
            }
            if world.random.chance(2) {
                // The replica refuses this call without the log.
                world.submit_ordered(self.client, "_private", vec![]);
            }
            if world.random.chance(5) {
                // Another thread of the session reads without the log.
                world.submit(self.client, ObjectName::default(), "length", vec![]);
            }
        }
    }

    fn has_ended(&self, world: &World) -> bool {
        self.appends.iter().all(|(_, call)| world.result(*call).is_some())
    }

    /// Checks that each append has run at most once, and as its result says.
    fn check_results(&self, world: &World) {
        let list = world.list();
        for (item, call) in &self.appends {
            let count = list.iter().filter(|it| *it == item).count();
            match world.result(*call).unwrap() {
                Ok(Value::Int(at)) => assert_eq!((list[*at as usize], count), (*item, 1)),
                Err(Error::SessionExpired) => assert!(count <= 1),
                Err(Error::Unreachable { .. } | Error::Refusal(Refusal::Cancelled)) => {
                    assert_eq!(count, 0);
                }
                other => panic!("the append of {item} ended as {other:?}"),
            }
        }
    }

    /// Returns the items of this batch in the order in which they were appended.
    fn appended(&self, world: &World) -> Vec<i64> {
        let mut items = world.list();
        items.retain(|item| (self.first_item..self.next_item).contains(item));
        items
    }
}

/// Runs three batches under faults, until all their calls have ended.
fn run_batches(world: &mut World) -> [Batch; 3] {
    world.durable = world.random.chance(30);
    world.hosted = world.random.chance(50);
    cluster(world, 3);
    let mut batches = [0, 1, 2].map(|number| Batch::new(world, number));
    for _ in 0..8 {
        let time = world.random.below(SECOND);
        world.run_for(time);
        // The faults meet calls that are under way, and further calls follow them.
        for piece in 0..3 {
            world.loss_percent = if piece == 0 { 300 } else { 0 };
            batches.iter_mut().for_each(|batch| batch.send_piece(world));
            let time = world.random.below(SECOND / 1000);
            world.run_for(time);
            let (from, to) = (world.random.below(3) as usize, world.random.below(3) as usize);
            if piece == 0 && from != to {
                world.break_stream(from, to);
            } else if piece == 1 && world.durable {
                durable_fault(world);
            } else if piece == 1 {
                fault(world, 3);
            }
        }
    }
    if world.durable {
        restart_all(world);
    }
    world.heal();
    world.wait_for(120 * SECOND, |world| batches.iter().all(|batch| batch.has_ended(world)));
    world.run_for(2 * SECOND);
    world.run_until(20 * SECOND, World::has_converged);
    for batch in &batches {
        batch.check_results(world);
    }
    batches
}

#[test]
fn calls_of_a_batch_keep_their_order_under_faults() {
    let expected = ["call dropped", "client connection broken", "failover", "killed", "power lost"];
    for_seeds("calls_of_a_batch_keep_their_order_under_faults", &expected, |seed| {
        let mut world = World::new(seed ^ 0xBA7C_0000);
        for batch in run_batches(&mut world) {
            let items = batch.appended(&world);
            let overtaken = items.windows(2).find(|pair| pair[0] >= pair[1]);
            assert_eq!(overtaken, None, "a later call has run before an earlier one");
        }
        world
    });
}
