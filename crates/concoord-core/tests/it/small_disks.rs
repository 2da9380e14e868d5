//! Disks with little free space.

use concoord::Error;
use concoord_protocol::value::Value;
use concoord_store::StoreError;

use crate::sim::{SECOND, any_end, cluster, recover_and_check, seeds};
use crate::world::World;
use crate::world::clients::object;

const MAP: &str = "concoord.object.map.Map";
const LITTLE: u64 = 64 << 20;
const MUCH: u64 = 1 << 30;

fn three_replicas(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xD15C_0000);
    (world.durable, world.hosted) = (true, world.random.chance(50));
    (world.same_host, world.removes_durable) = (false, false);
    cluster(&mut world, 3);
    world
}

#[test]
fn data_is_refused_exactly_while_no_running_quorum_has_space() {
    for seed in seeds(10) {
        let mut world = three_replicas(seed);
        let (client, mut stored) = (world.client(), 0);
        for key in 0..10 {
            let (victim, end) = (world.random.below(3) as usize, any_end(&mut world));
            let free = [(); 3].map(|()| if world.random.chance(35) { LITTLE } else { MUCH });
            (0..3).for_each(|node| world.measure_disk(node, free[node]));
            // The reports or the entry may be under way.
            let time = world.random.below(SECOND / 20);
            world.run_for(time);
            world.crash(victim, end);
            for has_returned in [false, true] {
                if has_returned {
                    world.start(victim, vec![]);
                    world.measure_disk(victim, free[victim]);
                }
                world.run_for(8 * SECOND);
                let with_space = world.up().into_iter().filter(|node| free[*node] == MUCH).count();
                let item = vec![Value::Int(2 * key + i64::from(has_returned)), Value::None];
                match world.call(client, object(MAP, ""), "put", item) {
                    Ok(_) if with_space >= 2 => stored += 1,
                    Err(Error::Raised(_)) if with_space < 2 => {}
                    other => panic!("seed {seed}: {other:?}, and {with_space} have space"),
                }
            }
        }
        let size = world.call(client, object(MAP, ""), "size", vec![]);
        assert_eq!(size.unwrap(), Value::Int(stored), "seed {seed}");
        (0..3).for_each(|node| world.measure_disk(node, MUCH));
        world.run_for(SECOND);
        recover_and_check(&mut world);
    }
}

#[test]
fn replica_gives_up_its_state_for_a_snapshot_only_if_the_others_have_a_quorum() {
    for seed in seeds(10) {
        let mut world = three_replicas(seed);
        let (full, end) = (world.follower(), any_end(&mut world));
        let (other, id) = (3 - full - world.leader(), world.id(full));
        world.crash(other, end);
        for has_returned in [false, true] {
            if has_returned {
                world.start(other, vec![]);
            }
            world.run_for(3 * SECOND);
            world.add_client(20);
            world.report_store_error(full, StoreError::Full(String::new()));
            world.run_for(12 * SECOND);
            assert_eq!(world.id(full) != id, has_returned, "seed {seed}");
        }
        recover_and_check(&mut world);
    }
}
