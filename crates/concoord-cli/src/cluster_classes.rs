//! Reads the classes of a cluster, and resolves their short names.

use concoord::{Arguments, Client, Value};
use concoord_protocol::builtin;
use concoord_protocol::classes::{ClassList, Interfaces, NameError, Prefer};
use concoord_protocol::code::Code;
use concoord_protocol::operation::Operation;
use concoord_protocol::version::Version;
use concoord_server::observe::escape;

use super::exit::{Exit, Failure, unexpected_answer};

impl From<NameError> for Failure {
    fn from(error: NameError) -> Self {
        Self::new(Exit::Refused, escape::line(&error.to_string()))
    }
}

/// Returns the dotted name of the class of an object. It calls `read` only for a short name that no
/// built-in class has.
pub(crate) fn dotted(
    name: &str,
    read: impl FnOnce() -> Result<Interfaces, Failure>,
) -> Result<String, Failure> {
    let only_built_in = Interfaces::default();
    let resolved = only_built_in.resolve(name, Prefer::BuiltIn)?;
    if name.is_empty() || name.contains('.') || builtin::interface(resolved).is_some() {
        return Ok(resolved.into());
    }
    Ok(read()?.resolve(name, Prefer::BuiltIn)?.into())
}

/// Returns the interfaces and the former names. Every token may read them.
pub(crate) fn interfaces(client: &Client) -> Result<Interfaces, Failure> {
    read(client, Operation::GetInterfaces, Interfaces::from_value)
}

pub(crate) fn code(client: &Client) -> Result<Code, Failure> {
    read(client, Operation::GetCode, Code::from_value)
}

/// Returns the list of the classes; `None` if the cluster has version 1, which has no such list.
pub(crate) fn list(client: &Client) -> Result<Option<ClassList>, Failure> {
    if client.status()?.view.is_none_or(|view| view.version < Version::V2) {
        return Ok(None);
    }
    read(client, Operation::ListClasses, ClassList::from_value).map(Some)
}

fn read<T>(
    client: &Client,
    operation: Operation,
    decode: fn(&Value) -> Option<T>,
) -> Result<T, Failure> {
    decode(&client.call(operation.method(), &Arguments::default())?).ok_or_else(unexpected_answer)
}
