//! Parses the values of options that several commands have.

use std::any::TypeId;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{
    PathBufValueParser, PossibleValue, PossibleValuesParser, StringValueParser, TypedValueParser,
};
use concoord::Bootstrap;
use concoord_os::{intended_path, parse_seconds, unpadded, unquoted};
use concoord_protocol::message::CacheLimit;
use concoord_protocol::package_rule::PackageRule;
use concoord_server::HISTORY_BYTES_MIN;

use crate::exit::Failure;

/// How long a command may take to look up names.
pub(crate) const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes a command and its subcommands clean all paths, and the value of `--boot`. Unit files and
/// `.env` files pass quotes, `~` and carriage returns on.
pub(crate) fn with_clean_values(command: clap::Command) -> clap::Command {
    let path = |given: PathBuf| {
        Some(intended_path(&given)).filter(|it| !it.as_os_str().is_empty()).ok_or("write a path")
    };
    command.mut_subcommands(with_clean_values).mut_args(|option| {
        if option.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            option.value_parser(PathBufValueParser::new().try_map(path))
        } else if option.get_id() == "boot" {
            option.value_parser(StringValueParser::new().map(|it| unquoted(&it).to_owned()))
        } else {
            option
        }
    })
}

/// Parses a port other than 0.
pub(crate) fn port(text: &str) -> Result<u16, &'static str> {
    port_or_any(text).ok().filter(|port| *port > 0).ok_or("write a port from 1 to 65535")
}

/// Parses a port, where 0 means any free one.
pub(crate) fn port_or_any(text: &str) -> Result<u16, &'static str> {
    unquoted(text).parse().or(Err("write a port up to 65535, or 0 for any free one"))
}

/// Parses how long to wait for others. With 0, a command tries once.
pub(crate) fn wait(text: &str) -> Result<Duration, &'static str> {
    parse_seconds(text).ok_or(
        "write a duration such as 500ms, 10s or 1h30m (in lower case), or a number of seconds",
    )
}

/// Parses a duration above 0. A number without a unit is seconds.
pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    parse_seconds(text).filter(|duration| !duration.is_zero()).ok_or_else(|| {
        "write a duration above 0, such as 500ms, 10s or 1h30m (in lower case), or a number of seconds".into()
    })
}

/// Parses the value of `--grace`, which may be 0.
pub(crate) fn grace(text: &str) -> Result<Duration, String> {
    parse_seconds(text).ok_or_else(|| "write a duration, such as 0, 25s or 2m".into())
}

/// Parses a size. A number without a unit is bytes.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    let size = unpadded(text).parse::<bytesize::ByteSize>();
    size.map(|size| size.as_u64()).map_err(|_| "write a size, such as 128MiB or 2GB".into())
}

/// Parses the value of `--quota`, `--memory-quota`, `--backlog-limit` or `--events`.
pub(crate) fn quota(text: &str) -> Result<u64, String> {
    let is_valid = |bytes: &u64| i64::try_from(*bytes).is_ok_and(i64::is_positive);
    Some(size(text)?).filter(is_valid).ok_or_else(|| "write a size above 0 and below 8EiB".into())
}

/// Parses the value of `--history`.
pub(crate) fn history_limit(text: &str) -> Result<u64, String> {
    let is_valid = |bytes: &u64| *bytes == 0 || *bytes >= HISTORY_BYTES_MIN;
    let advice = || format!("write 0, or a size of at least {}KiB", HISTORY_BYTES_MIN >> 10);
    Some(size(text)?).filter(is_valid).ok_or_else(advice)
}

/// Parses the value of `--cache`: a size, or a number of objects as in `10 objects`.
pub(crate) fn cache_limit(text: &str) -> Result<CacheLimit, String> {
    match unpadded(text).strip_suffix("objects").and_then(|count| count.trim().parse().ok()) {
        Some(count) => Ok(CacheLimit::Objects(count)),
        None => size(text).map(CacheLimit::Bytes),
    }
}

/// Parses the value of `--packages`.
pub(crate) fn package_rule() -> impl TypedValueParser<Value = PackageRule> {
    let names = PossibleValuesParser::new([
        PossibleValue::new("exact").help("All replicas need the same release of each package"),
        PossibleValue::new("patch")
            .help("2.14.3 may stand for 2.14.4, but must have the same results"),
    ]);
    names.map(|name| if name == "patch" { PackageRule::Patch } else { PackageRule::Exact })
}

/// Parses the addresses of replicas: `host:port, host:port`, or domain names. Looking up the names
/// may take `timeout`.
pub(crate) fn addresses(text: &str, timeout: Duration) -> Result<Vec<SocketAddr>, Failure> {
    Ok(text.parse::<Bootstrap>()?.look_up(timeout)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn replicas_are_named_by_address_and_port() {
        let expected: Vec<SocketAddr> =
            vec![([127, 0, 0, 1], 14000).into(), ([127, 0, 0, 1], 14001).into()];
        let addresses = |text| addresses(text, LOOK_UP_TIMEOUT);
        assert_eq!(addresses("127.0.0.1:14000, 127.0.0.1:14001").unwrap(), expected);
        assert_eq!(addresses("127.0.0.1,127.0.0.1:14001").unwrap(), expected);
        for text in ["", ",", "127.0.0.1:99999", "no host:1"] {
            assert_eq!(addresses(text).unwrap_err().exit, Exit::Usage, "{text}");
        }
        let failure = addresses("name.invalid").unwrap_err();
        assert_eq!(failure.exit, Exit::Unreachable);
        assert!(failure.message.contains("name.invalid: "), "{}", failure.message);
    }
}
