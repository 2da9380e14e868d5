//! Replicates shopping carts. Start it on each host: `cart ADDRESS REPLICAS FOLDER`.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use concoord_server::client::Options;
use concoord_server::{
    BoundCall, Context, Exception, Interface, Method, Node, NodeConfig, Object, Output, Reply,
};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Cart {
    items: BTreeMap<String, u32>,
}

static CART: LazyLock<Interface> = LazyLock::new(|| {
    Interface::new("shop.Cart")
        .with(Method::new("add").required("item", "str").optional("count", "int").returns("int"))
        .with(Method::new("remove").required("item", "str").returns("int"))
        .with(Method::read_only("items").returns("dict[str, int]"))
});

impl Object for Cart {
    fn interface(&self) -> &'static Interface {
        &CART
    }

    fn call(&mut self, call: &BoundCall<'_>, _: &mut Context<'_>) -> Result<Reply, Exception> {
        let item: &str = call.get("item")?;
        match call.method() {
            "add" => {
                let more = call.get::<Option<u32>>("count")?.unwrap_or(1);
                let count = self.items.entry(item.into()).or_default();
                *count = count.saturating_add(more);
                Ok((*count).into())
            }
            "remove" => match self.items.remove(item) {
                Some(count) => Ok(count.into()),
                None => Err(Exception::builtin("KeyError", item)),
            },
            _ => Err(call.not_implemented()),
        }
    }

    fn query(&self, _: &BoundCall<'_>) -> Result<Output, Exception> {
        Ok(self.items.clone().into())
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [address, replicas, folder] = &arguments[..] else {
        return Err("usage: cart ADDRESS REPLICAS FOLDER".into());
    };
    let config = NodeConfig::new(address).join(replicas).data_dir(folder).class(Cart::default);
    let node = Node::start(config)?;
    node.wait_until_serving(Duration::from_secs(600))?;

    let cart = node.client(Options { name: "alice".into(), ..Options::default() });
    let pears = cart.call("add", &["pear".into()].into())?;
    println!("pears in the cart: {}", pears.to::<u32>().ok_or("not a number")?);
    Ok(node.wait()?)
}
