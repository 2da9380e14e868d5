//! Parses the values of options that several commands have.

use std::any::TypeId;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{
    PathBufValueParser, PossibleValue, PossibleValuesParser, StringValueParser, TypedValueParser,
};
use clap::error::ErrorKind;
use concoord::Bootstrap;
use concoord_auth::KEY_FILE_VARIABLE;
use concoord_os::{check_path, expand_home, is_quoted, names_folder, parse_seconds, variable};
use concoord_protocol::message::CacheLimit;
use concoord_protocol::package_rule::PackageRule;
use concoord_server::HISTORY_BYTES_MIN;
use concoord_server::observe::logging::FILTER_VARIABLE;

use crate::exit::Failure;

/// How long a command may take to look up names.
pub(crate) const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes a command and its subcommands check all paths, also a folder in `--boot`.
pub(crate) fn with_checked_paths(command: clap::Command) -> clap::Command {
    let boot = |text: String| {
        if names_folder(&text) {
            check_path(Path::new(&text))?;
        }
        Ok::<_, &str>(text.trim().to_owned())
    };
    command.mut_subcommands(with_checked_paths).mut_args(|option| {
        if option.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            option.value_parser(PathParser)
        } else if option.get_id() == "boot" {
            option.value_parser(StringValueParser::new().try_map(boot))
        } else {
            option
        }
    })
}

/// Parses a path. Its errors omit the value, which may be the URL of an archive with a password.
#[derive(Clone)]
struct PathParser;

impl TypedValueParser for PathParser {
    type Value = PathBuf;

    fn parse_ref(
        &self,
        command: &clap::Command,
        option: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<PathBuf, clap::Error> {
        let path = PathBufValueParser::new().parse_ref(command, option, value)?;
        check_path(&path).map_err(|advice| {
            let option = option.map(ToString::to_string).unwrap_or_default();
            let text = format!("invalid value for '{option}': {advice}\n");
            clap::Error::raw(ErrorKind::ValueValidation, text).with_cmd(command)
        })?;
        Ok(expand_home(&path))
    }
}

/// Refuses quotes around those variables that would otherwise get another meaning without an error.
pub(crate) fn check_variables() -> Result<(), Failure> {
    for name in [KEY_FILE_VARIABLE, FILTER_VARIABLE, "CONCOORD_FORCE_TLS"] {
        if variable(name).is_some_and(|value| is_quoted(&value)) {
            return Err(Failure::usage(format!("the value of {name} has quotes: remove them")));
        }
    }
    Ok(())
}

/// Parses a port other than 0.
pub(crate) fn port(text: &str) -> Result<u16, &'static str> {
    port_or_any(text).ok().filter(|port| *port > 0).ok_or("write a port from 1 to 65535")
}

/// Parses a port, where 0 means any free one.
pub(crate) fn port_or_any(text: &str) -> Result<u16, &'static str> {
    text.trim().parse().or(Err("write a port up to 65535, or 0 for any free one"))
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
    let size = text.trim().parse::<bytesize::ByteSize>();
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
    match text.trim().strip_suffix("objects").and_then(|count| count.trim().parse().ok()) {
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
