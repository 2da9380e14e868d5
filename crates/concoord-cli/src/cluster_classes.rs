//! Reads the classes of a cluster, and resolves their short names.

use concoord::{Arguments, Client, ObjectName, Value};
use concoord_protocol::classes::{ClassList, Intent, Interfaces, NameError};
use concoord_protocol::code::Code;
use concoord_protocol::operation::Operation;
use concoord_server::observe::escape;

use crate::exit::{Exit, Failure, unexpected_answer};

impl From<NameError> for Failure {
    fn from(error: NameError) -> Self {
        Self::new(Exit::Refused, escape::line(&error.to_string()))
    }
}

/// Returns the dotted name of the class of an object. It calls `read` only for a short name.
pub(crate) fn dotted(
    name: &str,
    read: impl FnOnce() -> Result<Interfaces, Failure>,
) -> Result<String, Failure> {
    dotted_for(name, Intent::Use, read)
}

/// As [`dotted`], for a command that may destroy objects.
pub(crate) fn dotted_for(
    name: &str,
    intent: Intent,
    read: impl FnOnce() -> Result<Interfaces, Failure>,
) -> Result<String, Failure> {
    let name = name.trim();
    let is_dotted =
        |name: &str| name.contains('.') && !name.contains(".py:") && !name.ends_with(".py");
    if name.is_empty() || is_dotted(name) {
        return Ok(name.into());
    }
    let names = read()?;
    let resolved = names.resolve(name, intent)?;
    if !is_dotted(resolved) {
        // The replica would advise an upgrade, which can't add a class by such a name.
        names.find(resolved, intent)?;
    }
    Ok(resolved.into())
}

/// Returns the dotted name of a class that the cluster has.
pub(crate) fn own(name: &str, intent: Intent, client: &Client) -> Result<String, Failure> {
    Ok(interfaces(client)?.find(name.trim(), intent)?.class.clone())
}

/// Returns the shortest name of a class that every command takes for that class.
pub(crate) fn shown_class<'a>(class: &'a str, names: &Interfaces) -> &'a str {
    names.shortest_name(class, Intent::Destroy)
}

/// Returns the class and the name of an object, for people.
pub(crate) fn shown_object(object: &ObjectName, names: &Interfaces) -> String {
    match (shown_class(&object.class, names), object.name.as_str()) {
        ("", _) => object.to_string(),
        (class, "") => class.into(),
        (class, name) => format!("{class} {name:?}"),
    }
}

/// Returns the interfaces and the former names. Every token may read them.
pub(crate) fn interfaces(client: &Client) -> Result<Interfaces, Failure> {
    read(client, Operation::GetInterfaces, Interfaces::from_value)
}

pub(crate) fn code(client: &Client) -> Result<Code, Failure> {
    read(client, Operation::GetCode, Code::from_value)
}

/// Returns the list of the classes. Only `with_counts` of hosted objects does it wait for the worker.
pub(crate) fn list(client: &Client, with_counts: bool) -> Result<ClassList, Failure> {
    let list = client.call(Operation::ListClasses.method(), &[with_counts.into()].into())?;
    ClassList::from_value(&list).ok_or_else(unexpected_answer)
}

fn read<T>(
    client: &Client,
    operation: Operation,
    decode: fn(&Value) -> Option<T>,
) -> Result<T, Failure> {
    decode(&client.call(operation.method(), &Arguments::default())?).ok_or_else(unexpected_answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_that_no_upgrade_can_add_is_refused_with_the_classes() {
        let own = vec![concoord::Interface { class: "shop.Product".into(), ..Default::default() }];
        let names = Interfaces { own, ..Interfaces::default() };
        let dotted = |name| dotted(name, || Ok(names.clone()));
        assert_eq!(dotted("Product ").unwrap(), "shop.Product");
        assert_eq!(dotted("shop.Cart").unwrap(), "shop.Cart");
        for name in ["shop:Product", "shop.py", "shop.py:Product", "product"] {
            assert!(dotted(name).unwrap_err().message.contains("there are Product, "), "{name}");
        }
    }
}
