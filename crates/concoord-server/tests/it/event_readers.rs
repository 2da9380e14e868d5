//! The events of a built-in object, for the Rust clients of nodes.

use std::time::Duration;

use concoord_server::Value;
use concoord_server::client::{Client, EventKeys, EventOptions, EventsError, ObjectName};

use crate::site::{Site, leader, options, serving, three};

const MAP: &str = "concoord.object.map.Map";

fn map() -> ObjectName {
    ObjectName { class: MAP.into(), name: options(MAP).name }
}

fn put(client: &Client, key: &str, number: i64) -> Value {
    client.call("put", &[key.into(), number.into()].into()).unwrap();
    Value::Tuple(vec!["put".into(), key.into(), number.into()])
}

#[test]
fn local_readers_of_all_nodes_get_the_same_positions() {
    let site = Site::new();
    let nodes = three(|nth| site.founder(nth));
    let follower = (leader(&nodes) + 1) % 3;
    let clients = nodes.each_ref().map(|node| node.client(options(MAP)));
    put(&clients[0], "before", 0);
    let mut events = clients[follower].events(&map(), &EventOptions::default()).unwrap();
    let start = events.position();
    let changes = [put(&clients[0], "a", 1), put(&clients[1], "b", 2)];
    let read: Vec<_> = events.by_ref().take(2).map(Result::unwrap).collect();
    assert_eq!([&read[0].value, &read[1].value], changes.each_ref());
    assert_eq!(events.next_timeout(Duration::from_millis(10)), Ok(None));
    for client in &clients {
        let of_b = EventOptions { after: Some(start), keys: EventKeys::Key("b".into()) };
        let mut events = client.events(&map(), &of_b).unwrap();
        assert_eq!(events.next_timeout(Duration::ZERO), Ok(Some(read[1].clone())));
        assert_eq!(events.next_timeout(Duration::ZERO), Ok(None));
        let future = EventOptions { after: Some(start + 1000), keys: EventKeys::All };
        assert!(matches!(client.events(&map(), &future), Err(EventsError::Lost(_))));
    }
}

/// Each reader is a task, and they share a connection.
#[tokio::test]
async fn thousand_readers_add_no_log_entry() {
    let site = Site::new();
    let node = serving(site.alone(0));
    let (writer, client) =
        (node.client(options(MAP)), node.async_client(options(MAP)).await.unwrap());
    let (object, all) = (map(), EventOptions::default());
    // The first reader makes the map publish, and the first call opens a session.
    client.events(&object, &all).await.unwrap();
    put(&writer, "a", 0);
    let before = writer.status().unwrap();
    let mut readers = tokio::task::JoinSet::new();
    for _ in 0..1000 {
        let mut events = client.events(&object, &all).await.unwrap();
        // A dropped future cancels its poll.
        drop(tokio::time::timeout(Duration::ZERO, events.next()).await);
        readers.spawn(async move {
            let mut values = Vec::new();
            while values.len() < 3 {
                values.push(events.next().await.unwrap().value);
            }
            values
        });
    }
    let changes = [1, 2, 3].map(|number| put(&writer, "a", number));
    assert!(readers.join_all().await.iter().all(|values| *values == changes));
    let after = writer.status().unwrap();
    assert_eq!((after.committed, after.sessions), (before.committed + 3, 1));
}
