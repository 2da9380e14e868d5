//! Transactions of the Rust clients, on built-in and embedded objects.

use std::sync::LazyLock;

use concoord_server::client::{Error, ObjectName, Options, Transaction};
use concoord_server::{
    Arguments, BoundCall, Context, Exception, Interface, Method, Object, Output, Reply, Undo, Value,
};

use crate::site::{Site, client, serving};

const COUNTER: &str = "concoord.object.counter.Counter";

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Tickets(i64);

impl Object for Tickets {
    fn interface(&self) -> &'static Interface {
        static INTERFACE: LazyLock<Interface> = LazyLock::new(|| {
            let methods = vec![Method::declared("draw(self) -> int", false)];
            Interface { class: "test.Tickets".into(), doc: String::new(), methods }
        });
        &INTERFACE
    }

    fn call(&mut self, _: &BoundCall<'_>, _: &mut Context<'_>) -> Result<Reply, Exception> {
        self.0 += 1;
        Ok(self.0.into())
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        Err(call.not_implemented())
    }

    fn undo(&self) -> Undo {
        Undo::BySnapshot
    }
}

fn object(class: &str) -> ObjectName {
    ObjectName { class: class.into(), name: "a".into() }
}

#[test]
fn failed_condition_undoes_the_call_of_an_embedded_object() {
    let site = Site::new();
    let node = serving(site.alone(0).class(Tickets::default));
    let (none, counter) = (Arguments::default(), object(COUNTER));
    let mut once = Transaction::new();
    once.call(&object("test.Tickets"), "draw", &none).unwrap();
    once.create(&counter, &[5.into()].into()).unwrap();
    once.call(&counter, "compare_and_set", &[5.into(), 6.into()].into()).unwrap();
    let refused = once.call(&object("concoord.object.lock.Lock"), "acquire", &none);
    assert!(matches!(refused, Err(Error::Refused(words)) if words.contains("can't undo")));

    let client = client(&node);
    assert_eq!(client.transaction(&once), Ok(vec![1.into(), Value::None, true.into()]));
    let failure = client.transaction(&once).unwrap_err();
    assert_eq!(failure.call, Some(2));
    assert!(matches!(*failure.error, Error::Raised(it) if it.name == "ConflictError"));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = node.async_client(Options::default()).await.unwrap();
        let mut reset = Transaction::new();
        reset.remove(&counter).unwrap();
        assert_eq!(client.transaction(&reset).await, Ok(vec![true.into()]));
        assert_eq!(client.transaction(&once).await, Ok(vec![2.into(), Value::None, true.into()]));
    });
}
