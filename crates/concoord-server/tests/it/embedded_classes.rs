//! Classes that the program registers.

use std::collections::VecDeque;
use std::fs::File;
use std::sync::{Arc, LazyLock, Mutex};

use concoord_protocol::classes::{ClassChanges, ClassList, UpgradeRequest};
use concoord_protocol::operation::Operation;
use concoord_protocol::state_part::{PathStep, StatePart};
use concoord_server::client::{CallOptions, Error};
use concoord_server::{
    Arguments, BoundCall, CallId, Context, Exception, INIT, Interface, Method, Node, NodeConfig,
    NodeError, Object, Output, Reply, Value,
};
use concoord_test::{SOON, until};
use serde::{Deserialize, Serialize};

use crate::local_clients::increment_during;
use crate::site::{Site, client, leader, number, options, serving, three, voters};

/// Tickets that callers can wait for.
#[derive(Default, Serialize, Deserialize)]
struct Stock {
    left: u32,
    waiting: VecDeque<CallId>,
}

static STOCK: LazyLock<Interface> = LazyLock::new(|| {
    Interface::new("shop.Stock")
        .with(Method::new(INIT).optional("tickets", "int"))
        .with(Method::new("take").optional("timeout_ms", "int"))
        .with(Method::new("give"))
        .with(Method::new("panic"))
        .with(Method::new("misspelled"))
        .with(Method::read_only("left"))
});

impl Object for Stock {
    fn interface(&self) -> &'static Interface {
        &STOCK
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        match call.method() {
            INIT => self.left = call.get::<Option<u32>>("tickets")?.unwrap_or_default(),
            "take" if self.left == 0 => {
                let until = call.get::<Option<u64>>("timeout_ms")?.map(|ms| context.after(ms));
                self.waiting.push_back(context.call);
                return Ok(Reply::Parked { until });
            }
            "take" => self.left -= 1,
            "give" => match self.waiting.pop_front() {
                Some(first) => context.answer(first, Ok(true.into())),
                None => self.left += 1,
            },
            "panic" => panic!("out of order"),
            _ => call.get::<bool>("undeclared").map(drop)?,
        }
        Ok(true.into())
    }

    fn query(&self, _: &BoundCall<'_>) -> Result<Output, Exception> {
        Ok(self.left.into())
    }

    fn cancelled(&mut self, parked: CallId, _: &mut Context<'_>) {
        self.waiting.retain(|call| *call != parked);
    }
}

/// A version of [`Stock`] without methods.
#[derive(Default, Serialize, Deserialize)]
struct OldStock(Stock);

static OLD_STOCK: LazyLock<Interface> = LazyLock::new(|| Interface::new("shop.Stock"));

impl Object for OldStock {
    fn interface(&self) -> &'static Interface {
        &OLD_STOCK
    }

    fn call(&mut self, call: &BoundCall<'_>, _: &mut Context<'_>) -> Result<Reply, Exception> {
        Err(call.not_implemented())
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        Err(call.not_implemented())
    }
}

/// Gives the cluster the classes and methods of this node, as `concoord upgrade` does.
fn upgrade(node: &Node) -> Result<Value, Error> {
    let client = client(node);
    let list = client.call(Operation::ListClasses.method(), &Arguments::default())?;
    let embedded = ClassList::from_value(&list).unwrap().registered;
    let changes = ClassChanges { embedded, ..ClassChanges::default() };
    let request = UpgradeRequest { timeout: SOON, changes, ..UpgradeRequest::default() };
    client.call(Operation::Upgrade.method(), &request.to_arguments())
}

fn raised(result: Result<Value, Error>) -> String {
    let Err(error @ Error::Raised(_)) = result else { panic!("{result:?}") };
    error.to_string()
}

#[test]
fn objects_keep_their_state_and_their_parked_calls_when_the_leader_stops() {
    let site = Site::new();
    let nodes = three(|nth| site.founder(nth).class(Stock::default));
    let leader = leader(&nodes);
    let [taker, giver] = [1, 2].map(|nth| client(&nodes[(leader + nth) % 3]));
    let nothing = Arguments::default();
    assert_eq!(taker.call("take", &[10.into()].into()), Ok(false.into()));
    let take = taker.start(&CallOptions::default(), "take", &nothing).unwrap();
    assert_eq!(number(&taker, "left"), 0);
    nodes[leader].stop().unwrap();
    for _ in 0..3 {
        giver.call("give", &nothing).unwrap();
    }
    assert_eq!(take.wait(SOON, &mut || false), Ok(true.into()));
    assert_eq!(number(&taker, "left"), 2);
}

#[test]
fn wrong_arguments_raise_exceptions_that_name_the_parameter() {
    let site = Site::new();
    let node = serving(site.alone(0).class(Stock::default));
    let stock = client(&node);
    assert_eq!(stock.interface().unwrap(), *STOCK);
    let text = raised(stock.call(INIT, &[(-1).into()].into()));
    let expected = "argument 'tickets' must be an int from 0 to 4294967295 or None";
    assert!(text.contains("TypeError") && text.contains(expected), "{text}");
    let text = raised(stock.call("misspelled", &Arguments::default()));
    assert!(text.contains("Stock.misspelled() declares no parameter 'undeclared'"), "{text}");
    let by_name = Arguments { positional: vec![], keyword: vec![("tickets".into(), 3.into())] };
    stock.call(INIT, &by_name).unwrap();
    assert_eq!(number(&stock, "left"), 3);
}

#[test]
fn panic_of_an_object_ends_the_node_and_not_the_program() {
    let site = Site::new();
    let node = serving(site.durable(0, site.alone(0).class(Stock::default)));
    assert_eq!(client(&node).call("panic", &Arguments::default()), Err(Error::SessionExpired));
    assert_eq!(node.wait(), Err(NodeError::Panicked("out of order".into())));
    File::open(site.folder.path().join("0/lock")).unwrap().try_lock().unwrap();
}

#[test]
fn node_that_lacks_a_class_of_its_cluster_ends_with_its_name() {
    let site = Site::new();
    let first = serving(site.alone(0).class(Stock::default));
    let lacking = Node::start(site.alone(1).join(first.address())).unwrap();
    let Err(NodeError::Failed(text)) = lacking.wait_until_serving(SOON) else { panic!() };
    assert!(text.contains("shop.Stock"), "{text}");
    assert_eq!(client(&first).status().unwrap().view.unwrap().members.len(), 1);
}

#[test]
fn data_folder_opens_only_with_its_classes() {
    let site = Site::new();
    let config = || site.durable(0, site.alone(0));
    let node = serving(config().class(Stock::default));
    node.client(options("shop.Stock")).call(INIT, &[7.into()].into()).unwrap();
    drop(node);

    let error = Node::start(config()).unwrap().wait_until_serving(SOON).unwrap_err();
    assert!(error.to_string().contains("shop.Stock"), "{error}");
    let node = serving(config().class(Stock::default));
    assert_eq!(number(&node.client(options("shop.Stock")), "left"), 7);
}

#[test]
fn upgrade_adds_a_class_once_all_nodes_have_it() {
    let site = Site::new();
    let config = |nth| site.durable(nth, site.founder(nth));
    let nodes = three(config);
    let replace = |nth: usize| {
        nodes[nth].stop().unwrap();
        serving(config(nth).class(Stock::default))
    };
    let give = |node: &Node| node.client(options("shop.Stock")).call("give", &Arguments::default());
    let [first, _second] = [0, 1].map(replace);
    assert!(give(&first).unwrap_err().to_string().contains("shop.Stock"));
    let text = raised(upgrade(&first));
    assert!(
        text.contains("lacks the class shop.Stock") && text.contains(&site.address(2)),
        "{text}"
    );

    let third = replace(2);
    upgrade(&first).unwrap();
    assert_eq!(give(&first), Ok(true.into()));
    assert_eq!(number(&third.client(options("shop.Stock")), "left"), 1);
    // The default class has not changed.
    assert_eq!(number(&client(&third), "increment_and_get"), 1);
}

#[test]
fn new_methods_need_an_upgrade_and_then_the_old_program_is_refused() {
    let site = Site::new();
    let config = || site.durable(0, site.alone(0));
    drop(serving(config().class(OldStock::default)));
    let node = serving(config().class(Stock::default));
    let give = || client(&node).call("give", &Arguments::default());
    assert!(give().unwrap_err().to_string().contains("give"));
    upgrade(&node).unwrap();
    assert_eq!(give(), Ok(true.into()));

    let lacks_method = |config: NodeConfig| {
        let old = Node::start(config.class(OldStock::default)).unwrap();
        let text = old.wait_until_serving(SOON).unwrap_err().to_string();
        assert!(text.contains("shop.Stock of this replica lacks the method"), "{text}");
    };
    lacks_method(site.alone(1).join(node.address()));
    node.stop().unwrap();
    lacks_method(config());
}

#[test]
#[ignore = "it belongs to `make test-long`"]
fn calls_of_a_local_client_take_effect_once_while_its_replica_joins_again() {
    let site = Site::new();
    let gates = [(); 3].map(|()| Arc::new(Mutex::new(())));
    let nodes = three(|nth| {
        let gate = Arc::clone(&gates[nth]);
        let stock = move || gate.lock().map(|_| Stock::default()).unwrap();
        site.founder(nth).session_timeout(2 * SOON).class(stock)
    });
    let leader = leader(&nodes);
    let follower = (leader + 1) % 3;
    let counter = nodes[follower].client(options("concoord.object.counter.Counter"));
    let incarnation = || counter.status().unwrap().replica.id;
    let first = incarnation();
    increment_during(&counter, || {
        // The follower hangs in the constructor until the others have removed it. Then it discards
        // its state, and joins as a new member.
        let closed = gates[follower].lock().unwrap();
        nodes[leader].client(options("shop.Stock")).call("give", &Arguments::default()).unwrap();
        until("the follower is removed", || voters(&nodes[leader]) == 2);
        drop(closed);
        until("a new incarnation", || incarnation() != first);
    });
    assert_eq!(counter.health().losses, 0);
}

#[test]
fn state_has_the_fields_that_serde_sees() {
    let site = Site::new();
    let stock = || Stock { left: 3, waiting: (0..150).map(|_| CallId::default()).collect() };
    let node = serving(site.alone(0).class(stock));
    let client = client(&node);
    let show = |path: &[&str], offset, key: &str| {
        let path = path.iter().map(|name| PathStep::Name((*name).into())).collect();
        let part = StatePart { path, offset }.to_arguments();
        let Value::Map(node) = client.call(Operation::Inspect.method(), &part)? else { panic!() };
        Ok(node.into_iter().find(|(name, _)| *name == key.into()).map_or(Value::None, |it| it.1))
    };
    assert_eq!(show(&[], 0, "type"), Ok("Stock".into()));
    assert_eq!(show(&["left"], 0, "text"), Ok("3".into()));
    assert_eq!(show(&["waiting"], 0, "size"), Ok(150.into()));
    assert_eq!(show(&["waiting"], 20, "next"), Ok(120.into()));
    assert_eq!(show(&["waiting"], 50, "next"), Ok(Value::None));
    assert_eq!(show(&["waiting", "149"], 0, "text"), Ok("CallId(session: 0, sequence: 0)".into()));
    for path in [&["waiting", "150"][..], &["left", "0"], &["other"]] {
        assert!(raised(show(path, 0, "text")).contains("nothing at this path"));
    }
}
