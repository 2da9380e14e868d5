//! The address that a replica advertises to peers and clients.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Maximum length of a host name (RFC 1035, section 2.3.4).
const NAME_BYTES_MAX: usize = 253;

/// An IP address or a host name, with a port. It is encoded as the text `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Address {
    /// An IP address and a port.
    Ip(SocketAddr),
    /// A host name in lower case, and a port. The name is resolved for each connection.
    Name(Arc<str>, u16),
}

/// Returns whether this is the address of a folder that `concoord.open` serves. Its replica has only
/// Unix sockets. These addresses are in `100::/64`, which no network routes (RFC 6666).
#[must_use]
pub const fn is_folder_address(address: SocketAddr) -> bool {
    matches!(address, SocketAddr::V6(it) if matches!(it.ip().segments(), [0x100, 0, 0, 0, ..]))
}

/// A text that is no [`Address`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write HOST:PORT, such as db1.example.com:14000, 10.0.0.1:14000 or [fd00::1]:14000")]
pub struct InvalidAddress;

impl Address {
    /// Returns the port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        match self {
            Self::Ip(address) => address.port(),
            Self::Name(_, port) => *port,
        }
    }

    /// Returns the IP address with the port; `None` for a name.
    #[must_use]
    pub const fn as_ip(&self) -> Option<SocketAddr> {
        match self {
            Self::Ip(address) => Some(*address),
            Self::Name(..) => None,
        }
    }
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        if let Ok(address) = text.parse() {
            return Ok(Self::Ip(address));
        }
        let (host, port) = text.rsplit_once(':').ok_or(InvalidAddress)?;
        let is_name = (1..=NAME_BYTES_MAX).contains(&host.len())
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        match port.parse() {
            Ok(port) if is_name => Ok(Self::Name(host.to_ascii_lowercase().into(), port)),
            _ => Err(InvalidAddress),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Name(host, port) => write!(f, "{host}:{port}"),
        }
    }
}

impl<T: Into<SocketAddr>> From<T> for Address {
    fn from(address: T) -> Self {
        Self::Ip(address.into())
    }
}

impl PartialEq<SocketAddr> for Address {
    fn eq(&self, other: &SocketAddr) -> bool {
        self.as_ip() == Some(*other)
    }
}

impl Serialize for Address {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ip_addresses_are_parsed() {
        for text in ["10.0.0.1:1", "[fd00::1]:14000", "DB-1.example.com:14000"] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text.to_lowercase());
        }
    }

    #[test]
    fn other_texts_are_refused() {
        let long = "a".repeat(NAME_BYTES_MAX + 1) + ":1";
        for text in ["", "a", ":1", "a:65536", "a,b:1", "a?key=b:1", "fd00::1", "a\n:1", &long] {
            assert_eq!(text.parse::<Address>(), Err(InvalidAddress), "{text}");
        }
    }
}
