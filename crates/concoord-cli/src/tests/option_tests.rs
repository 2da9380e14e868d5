//! Tests that walk all options of all commands, so that they also cover those that are added later.

use std::any::TypeId;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use clap::{Arg, ArgMatches};
use concoord_protocol::message::CacheLimit;

use super::*;

/// Returns each option that takes a value, with a name for messages.
fn options() -> Vec<(String, Arg)> {
    let mut program = parse::with_checked_paths(Program::command());
    program.build();
    let (mut commands, mut options) = (vec![&program], Vec::new());
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands());
        for option in command.get_arguments().filter(|it| it.get_action().takes_values()) {
            options.push((format!("{} {option}", command.get_name()), option.clone()));
        }
    }
    options
}

fn has_type<T: 'static>(option: &Arg) -> bool {
    option.get_value_parser().type_id() == TypeId::of::<T>()
}

fn value_name(option: &Arg) -> &str {
    option.get_value_names().map_or("", |names| names[0].as_str())
}

/// Returns whether the name or the help of an option contains one of these words.
fn mentions(option: &Arg, words: &[&str]) -> bool {
    let help = option.get_help().map(ToString::to_string).unwrap_or_default();
    let text = format!("{option} {help}").to_lowercase();
    text.split(|c: char| !c.is_alphabetic()).any(|word| words.contains(&word))
}

/// Runs only the parser of this option.
fn parse(option: &Arg, text: &str) -> Result<ArgMatches, clap::Error> {
    let value = Arg::new("value").value_parser(option.get_value_parser().clone());
    clap::Command::default().arg(value).try_get_matches_from(["test", "--", text])
}

fn value<T: Clone + Send + Sync + 'static>(option: &Arg, text: &str) -> Option<T> {
    parse(option, text).ok()?.try_remove_one("value").ok()?
}

#[test]
fn each_duration_takes_units_and_a_plain_number_is_seconds() {
    let is_duration = |option: &Arg| {
        let words = ["duration", "seconds", "ms", "timeout", "ttl", "interval"];
        // WHEN is a point in time, which a duration may describe.
        has_type::<Duration>(option) || (mentions(option, &words) && value_name(option) != "WHEN")
    };
    let durations: Vec<_> = options().into_iter().filter(|(_, it)| is_duration(it)).collect();
    assert!(durations.len() > 30, "{}", durations.len());
    for (name, option) in &durations {
        assert_eq!(value_name(option), "DURATION", "{name}");
        let seconds = |text| {
            let whole = value::<u32>(option, text).map(f64::from);
            whole.or_else(|| Some(value::<Duration>(option, text)?.as_secs_f64()))
        };
        for text in ["5400s", "1h30m", "1.5h", "5400000ms", " 5400s\r"] {
            assert_eq!(seconds(text), Some(5400.0), "{name} {text}");
        }
        // An option that deletes old data refuses what may mean days or months.
        let unless_kept = |seconds| (!name.contains("-keep")).then_some(seconds);
        for text in ["5400", "90m", " 5400\r"] {
            assert_eq!(seconds(text), unless_kept(5400.0), "{name} {text}");
        }
        let fraction = (!has_type::<u32>(option)).then_some(0.5);
        assert_eq!(
            [seconds("0.5"), seconds("5e-1")],
            [fraction.and_then(unless_kept); 2],
            "{name}"
        );
        assert_eq!(seconds("500ms"), fraction, "{name}");
        let zero = option
            .get_help()
            .is_some_and(|it| {
                it.to_string().contains("0 tries once")
                    || ["worker --grace", "quota --events-keep"]
                        .iter()
                        .any(|it| name.starts_with(it))
            })
            .then_some(0.0);
        assert_eq!([seconds("0"), seconds("0s")], [zero; 2], "{name}");
        for text in ["-1", "inf", "NaN", "", "1h30", "ten"] {
            assert_eq!(seconds(text), None, "{name} {text}");
        }
    }
}

#[test]
fn each_size_takes_units_and_a_plain_number_is_bytes() {
    let is_size = |option: &Arg| mentions(option, &["size", "bytes", "kib", "mib", "gib"]);
    let sizes: Vec<_> = options().into_iter().filter(|(_, it)| is_size(it)).collect();
    assert!(sizes.len() > 6, "{}", sizes.len());
    for (name, option) in &sizes {
        assert_eq!(value_name(option), "SIZE", "{name}");
        for (text, bytes) in [
            ("134217728", 128 << 20),
            ("128MiB", 128 << 20),
            ("128Mi", 128 << 20),
            ("1.5 GB\r", 1_500_000_000),
        ] {
            let is_right = value(option, text) == Some::<u64>(bytes)
                || value(option, text) == Some(CacheLimit::Bytes(bytes));
            assert!(is_right, "{name} {text}");
        }
        let error = parse(option, "1,5GB").unwrap_err().to_string();
        assert!(error.contains("such as 128MiB"), "{name}: {error}");
    }
}

#[test]
fn each_address_to_listen_on_may_be_a_name() {
    let is_address = |option: &Arg| {
        has_type::<SocketAddr>(option) || has_type::<IpAddr>(option) || mentions(option, &["addr"])
    };
    // `--resolver` is the address of another program.
    let listens = |option: &Arg| is_address(option) && option.get_long() != Some("resolver");
    let addresses: Vec<_> = options().into_iter().filter(|(_, it)| listens(it)).collect();
    assert!(addresses.len() > 3, "{}", addresses.len());
    for (name, option) in &addresses {
        let (accepted, refused): (&[_], &[_]) = if value_name(option) == "ADDRESS:PORT" {
            let accepted = &[
                ("localhost:8140", "127.0.0.1:8140"),
                ("8140\r", "127.0.0.1:8140"),
                (":8140", "0.0.0.0:8140"),
                ("[::1]:8140", "[::1]:8140"),
            ];
            (accepted, &["localhost", "::1", "http://localhost:8140", "127.0.0.1:99999"])
        } else {
            (&[("localhost", "127.0.0.1"), ("::1", "::1"), ("[::1] ", "::1")], &["127.0.0.1:8140"])
        };
        for (text, expected) in accepted {
            let address = value::<SocketAddr>(option, text);
            let ip = address.map(|it| it.ip()).or_else(|| value(option, text));
            let with_port = address.filter(|it| it.port() > 0).map(|it| it.to_string());
            let found = with_port.or_else(|| Some(ip?.to_string()));
            assert_eq!(found.as_deref(), Some(*expected), "{name} {text}");
        }
        for text in refused {
            let error = parse(option, text).unwrap_err().to_string();
            assert!(error.contains("such as"), "{name}: {error}");
        }
    }
}

#[test]
fn each_path_with_quotes_or_blanks_around_it_is_refused() {
    let mut paths = 0;
    for (name, option) in &options() {
        if has_type::<PathBuf>(option) {
            paths += 1;
            assert_eq!(value(option, "a b"), Some(PathBuf::from("a b")), "{name}");
            assert_eq!(value(option, "~/a"), std::env::home_dir().map(|it| it.join("a")), "{name}");
            for text in ["\"s3://a:secret@b\"", "'a'", "a\r", " a"] {
                let error = parse(option, text).unwrap_err().to_string();
                assert!(error.contains("remove them") && !error.contains("secret"), "{name}");
            }
        } else if option.get_long() == Some("boot") {
            assert_eq!(value(option, " a:1\r"), Some(String::from("a:1")), "{name}");
            assert!(parse(option, "'./a'").is_err() && parse(option, "./a\r").is_err(), "{name}");
        } else if has_type::<u16>(option) && value_name(option) == "PORT" {
            assert_eq!(value(option, "14000\r"), Some(14000_u16), "{name}");
        }
    }
    assert!(paths > 20, "{paths}");
    let arguments = ["concoord", "export", "-b", "a:1 "].map(OsString::from);
    assert!(format!("{:?}", read_command_line(&arguments).unwrap()).contains(r#"boot: "a:1""#));
}

#[cfg(feature = "gateway")]
#[test]
fn hosts_of_a_gateway_may_be_a_list() {
    let matches = Program::command().get_matches_from(["concoord", "gateway", "--host", "a,b"]);
    let hosts = matches.subcommand().unwrap().1.get_many::<String>("host").unwrap();
    assert!(hosts.eq(["a", "b"]));
}
