//! Classes are added, renamed and removed under load, and the leader dies at a random stage of each
//! change. In the simulated workers all classes append to the same list. So the history shows
//! whether each call ran once, and the workers check that they get calls only for their classes.

use std::time::Duration;

use concoord::Error;
use concoord_protocol::call::{ObjectName, Refusal};
use concoord_protocol::classes::{ClassChanges, ClassKind, ClassList, UpgradeRequest};
use concoord_protocol::interface::Interface;
use concoord_protocol::operation;
use concoord_protocol::value::Value;

use crate::history::{Kind, Operation, VERSIONS};
use crate::list::{LIST, code};
use crate::sim::{
    SECOND, add_clients, any_end, change, cluster, for_seeds, recover_and_check, restart_all,
};
use crate::world::World;
use crate::world::clients::{ClientId, Submitted, object};

const EXPECTED: [&str; 10] = [
    "call of a removed class refused",
    "changes saved",
    "code loaded",
    "failover",
    "leader killed after the commit",
    "leader killed before the request",
    "leader killed during the migration",
    "recovered",
    "snapshot received",
    "upgrade aborted after a failure",
];

/// The class of the clients that `add_clients` adds. They name none.
const FIRST: &str = "test.List";
const RENAMED: &str = "other.Renamed";
const KEPT: &str = "test.Kept";
const REMOVED: &str = "test.Removed";

#[test]
fn classes_come_and_go_under_faults() {
    for_seeds("classes_come_and_go_under_faults", &EXPECTED, classes_come_and_go);
}

fn classes_come_and_go(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xC1A5_0000);
    world.hosted = true;
    world.durable = true;
    world.no_deaths_while_cut = true;
    world.has_sets = world.random.chance(40);
    world.snapshot_bytes = [20_000, 1_000_000][world.random.below(2) as usize];
    world.failed_migrations_percent = [0, 10][world.random.below(2) as usize];
    cluster(&mut world, 3);
    let has_more_faults = world.random.chance(40);
    let (operator, user) = (world.client(), world.client());
    let mut run = Run { world, operator, user, has_more_faults, refused: Vec::new() };

    run.change(&[FIRST, KEPT, REMOVED], &ClassChanges::default(), &[FIRST]);
    let renamed = [(FIRST.into(), RENAMED.into())].into();
    let rename = ClassChanges { renamed, ..ClassChanges::default() };
    run.change(&[RENAMED, KEPT, REMOVED], &rename, &[FIRST, KEPT, REMOVED]);
    let removed = [REMOVED.into()].into();
    let remove = ClassChanges { removed, deletes_objects: true, ..ClassChanges::default() };
    run.change(&[RENAMED, KEPT], &remove, &[FIRST, RENAMED, KEPT, REMOVED]);

    let Run { mut world, refused, .. } = run;
    world.failed_migrations_percent = 0;
    recover_and_check(&mut world);
    assert!(!world.list().iter().any(|item| refused.contains(item)), "a refused call has run");
    let unanswered = world.history.iter().filter(|operation| operation.returned.is_none()).count();
    assert!(has_more_faults || unanswered == refused.len(), "a call has failed");
    world
}

struct Run {
    world: World,
    operator: ClientId,
    user: ClientId,
    /// Whether other faults happen, too. Sessions may then expire.
    has_more_faults: bool,
    /// The items of the calls that came too late for their class.
    refused: Vec<i64>,
}

impl Run {
    /// Repeats an upgrade until the cluster has these classes. Meanwhile calls the `called` ones.
    fn change(&mut self, classes: &[&str], changes: &ClassChanges, called: &[&str]) {
        while self.hosted_classes() != classes {
            add_clients(&mut self.world, 2..4, 20..60);
            let (position, upgrade) = self.request(classes, changes);
            let mut appends = self.append_to(called);
            self.kill_leader();
            appends.extend(self.append_to(called));
            if self.has_more_faults {
                change(&mut self.world);
            }
            restart_all(&mut self.world);
            let returned = match self.world.wait_for_result(upgrade) {
                Ok(_) => Some(1),
                Err(Error::Raised(_)) => Some(0),
                Err(error) => {
                    self.expect_fault(&error);
                    None
                }
            };
            self.world.history[position].returned = returned.map(|it| (self.world.now, it));
            for (position, class, append) in appends {
                self.finish_append(position, class, append);
            }
        }
    }

    fn hosted_classes(&mut self) -> Vec<String> {
        let method = operation::Operation::ListClasses.method();
        loop {
            match self.world.call(self.operator, ObjectName::default(), method, vec![]) {
                Ok(list) => {
                    let classes = ClassList::from_value(&list).unwrap().classes.into_iter();
                    let hosted = classes.filter(|class| class.kind == ClassKind::Hosted);
                    return hosted.map(|class| class.name).collect();
                }
                Err(error) => self.expect_fault(&error),
            }
        }
    }

    fn request(&mut self, classes: &[&str], changes: &ClassChanges) -> (usize, Submitted) {
        let position = self.record(|position| Kind::Upgrade(VERSIONS + position));
        let mut code = code(&LIST, VERSIONS + position as i64);
        let interface = |class: &&str| Interface { class: (*class).into(), ..LIST.clone() };
        code.interfaces = classes.iter().map(interface).collect();
        let request = UpgradeRequest {
            changes: changes.clone(),
            ..UpgradeRequest::of(code, Duration::from_secs(5))
        };
        let (method, arguments) = (operation::Operation::Upgrade.method(), request.to_arguments());
        (position, self.world.submit(self.operator, ObjectName::default(), method, arguments))
    }

    fn append_to<'a>(&mut self, classes: &[&'a str]) -> Vec<(usize, &'a str, Submitted)> {
        let append = |class: &&'a str| {
            let position = self.record(Kind::Append);
            let item = vec![Value::Int(position as i64)];
            (position, *class, self.world.submit(self.user, object(class, "x"), "append", item))
        };
        classes.iter().map(append).collect()
    }

    fn finish_append(&mut self, position: usize, class: &str, append: Submitted) {
        let returned = match self.world.wait_for_result(append) {
            Ok(Value::Int(at)) => Some(at),
            Ok(other) => panic!("{other:?} came back"),
            Err(Error::Refusal(Refusal::NoSuchObject(_))) if class == REMOVED => {
                self.world.record("call of a removed class refused");
                self.refused.push(position as i64);
                None
            }
            Err(error) => {
                self.expect_fault(&error);
                None
            }
        };
        self.world.history[position].returned = returned.map(|at| (self.world.now, at));
    }

    /// Adds a call to the history, and returns its position there.
    fn record(&mut self, kind: impl FnOnce(i64) -> Kind) -> usize {
        let World { history, now, .. } = &mut self.world;
        history.push(Operation { kind: kind(history.len() as i64), invoked: *now, returned: None });
        history.len() - 1
    }

    fn expect_fault(&self, error: &Error) {
        let is_expected = matches!(error, Error::SessionExpired | Error::Unreachable { .. });
        assert!(self.has_more_faults && is_expected, "{error}\n{}", self.world.dump());
    }

    fn kill_leader(&mut self) {
        let world = &mut self.world;
        let count = |world: &World, what| world.counts().get(what).copied().unwrap_or(0);
        let (stage, event) = [
            ("leader killed before the request", ""),
            ("leader killed during the migration", "migration started"),
            ("leader killed after the commit", "upgrade committed"),
        ][world.random.below(3) as usize];
        let before = count(world, event);
        world.run_until(if event.is_empty() { 0 } else { 6 * SECOND }, |it| {
            count(it, event) > before
        });
        let delay = world.random.below(1000);
        world.run_for(delay);
        if let Some(leader) = world.up().into_iter().find(|node| world.leads(*node)) {
            let end = any_end(world);
            world.crash(leader, end);
            world.record(stage);
        }
        let down = world.random.below(2 * SECOND);
        world.run_for(down);
    }
}
