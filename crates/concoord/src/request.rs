//! Encodes and checks the parts of a call, for both clients.

use bytes::Bytes;
use concoord_protocol::call::Refusal;
use concoord_protocol::limits::{ARGUMENT_BYTES_MAX, METHOD_BYTES_MAX, NAME_BYTES_MAX};
use concoord_protocol::value::{SizeLimit, ValueWriter};

use crate::{Arguments, Error};

/// Encodes the arguments. Checks their size and that of the method's name.
pub(crate) fn encode(
    method: &str,
    arguments: &Arguments,
    class: Option<&str>,
) -> Result<Bytes, Error> {
    check_method(method, class)?;
    if arguments.is_empty() {
        // A writer would allocate.
        return Ok(Bytes::new());
    }
    let mut to = ValueWriter::new(SizeLimit::of(ARGUMENT_BYTES_MAX));
    to.arguments(arguments).map_err(Error::Encode)?;
    to.finish().map_err(|error| Error::TooLarge { bytes: error.bytes, max: ARGUMENT_BYTES_MAX })
}

/// Checks the size of a method's name.
pub(crate) fn check_method(method: &str, class: Option<&str>) -> Result<(), Error> {
    if method.len() > METHOD_BYTES_MAX {
        return Err(Error::Refusal(Refusal::NoSuchMethod {
            class: class.unwrap_or("the").to_owned(),
            method: method.to_owned(),
        }));
    }
    Ok(())
}

/// Checks the size of the name of an object or a class, as replicas do. They would close the
/// connection if a message had a very long one.
pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    if name.len() > NAME_BYTES_MAX {
        let words = format!("the name of an object has at most {NAME_BYTES_MAX} bytes");
        return Err(Error::Refusal(Refusal::NoSuchObject(words)));
    }
    Ok(())
}
