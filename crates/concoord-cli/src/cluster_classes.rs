//! Reads the classes of a cluster, and resolves their short names.

use concoord::{Arguments, Client, Value};
use concoord_protocol::classes::{AmbiguousName, ClassList, Interfaces};
use concoord_protocol::code::Code;
use concoord_protocol::operation::Operation;
use concoord_protocol::version::Version;

use super::exit::{Exit, Failure};
use super::objects::unexpected_answer;

impl From<AmbiguousName> for Failure {
    fn from(error: AmbiguousName) -> Self {
        Self::new(Exit::Refused, error)
    }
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
