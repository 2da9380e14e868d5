//! The rules that all commands share. `concoord --help` shows them after the list of commands, and
//! `docs/reference/cli.md` begins with them.

use crate::exit::EXIT_CODES;

/// Each topic has a heading, and a text that reads well both in a terminal and as Markdown.
pub(crate) const TOPICS: [(&str, &str); 6] = [
    ("Addresses", ADDRESSES),
    ("Durations, sizes and times", UNITS),
    ("Names of classes", CLASS_NAMES),
    ("Environment and files", ENVIRONMENT),
    ("Output", OUTPUT),
    ("Signals", SIGNALS),
];

const ADDRESSES: &str = "\
The option `-b` and `concoord.open` take the path of a folder, such as `./data`, or a list of the
replicas of a cluster, such as `10.0.0.1:14000, db2, [fd00::3]:14001`. The default port is 14000.
A list may have options after its last address, as in `db1?key=web.token&dns=10.0.0.53`. The option
`key=` names the file with a token or the cluster key, and `reads=followers` lets the followers run
the read-only methods. If a file path in an option contains `&`, write `&&`.

A domain name without a port stands for the SRV records at `_concoord._tcp.DOMAIN`. If there are
none, or if the name has a port, it stands for its A and AAAA records. A client resolves the names
again whenever it loses a connection. It reads `/etc/hosts`, and asks the DNS servers of
`/etc/resolv.conf`, unless the option `dns=` lists other servers.

An address to listen on looks like `localhost:8140` or `[::1]:8140`. `8140` alone means that port
of 127.0.0.1, and `:8140` means that port of all IPv4 addresses.";

const UNITS: &str = "\
A duration looks like `250ms`, `1.5h`, `1h30m`, `1w` or `2 days`. The units are `ms`, `s`, `m`
(minutes), `h`, `d` (24 hours) and `w`. A number without a unit is seconds. An option that deletes
old data refuses a duration by which you may mean days or months, such as `90` or `3m`.

A size looks like `128MiB` or `1.5GB`. A number without a unit is bytes. `KiB` and `Ki` are 1,024
bytes, and `KB` and `K` are 1,000 bytes.

A time has one of three forms:

- an age, such as `90s` or `'10 minutes ago'`
- a time of day, such as `03:00`, which stands for its latest occurrence
- a date with or without a time of day, such as `2027-01-31` or `'2027-01-31 2:00'`

A time may end with a zone, such as `Z`, `+02:00` or `[Europe/Berlin]`. A time without a zone is
local, except in the option `--expires` of a token, where it is in UTC.";

const CLASS_NAMES: &str = "\
The full name of a class includes its module, as in `diary.Event` or, for a built-in class,
`concoord.object.event.Event`. Commands, HTTP paths and tokens also take a former name, or a short
name such as `Event`.

A short name means your class, or else the class of ConCoord. If two of your classes have the name,
it is refused. To remove, reset or restore objects, or to delete timers, a short name must fit only
one class, including the classes of ConCoord.";

const ENVIRONMENT: &str = "\
- `CONCOORD_KEY_FILE`: The file with the cluster key or a token.
- `CONCOORD_DNS`: The default for the option `dns=`, such as `127.0.0.1:5353`.
- `CONCOORD_LOG`: The log level: `error`, `warn`, `info`, `debug` or `trace`. Targets may have their
  own levels, as in `info,concoord_core=trace`.
- `CONCOORD_FORCE_TLS`: With the value `1`, the processes of one host use TLS in place of Unix
  sockets.
- `CONCOORD_SQL_MEMORY`: The memory that an SQL query may use, such as `8GB`. The default is 80% of
  the host's memory.
- `NO_COLOR`: Turns colours off.
- `XDG_CONFIG_HOME`, `XDG_STATE_HOME`: The folders to use in place of `~/.config` and
  `~/.local/state`.
- `TMPDIR`: The folder for temporary copies of data, which SQL queries and exports need. A backup
  that is read from a pipe is copied there, too. Reading a point of an archive takes room for two
  copies of its data, and restoring the point into a running cluster takes room for three.

ConCoord ignores blanks around the values of its own variables. It does not remove quotes, so write
none in a file for `docker --env-file`.

A path is refused if it begins with a quote, or if it begins or ends with a blank. If a folder
really has such a name, write its path as `./NAME/`. At the start of a path, `~/` means the home
folder. A file with a key, a token or PEM data must be in UTF-8, or in UTF-16 with a byte order mark.";

const OUTPUT: &str = "\
A command writes its results to standard output, and its messages and logs to standard error. It
escapes control characters.

When a replica is ready, it prints a line such as `REPLICA-127.0.0.1:14000 connected.`, and notifies
systemd. At a witness, the line begins with `WITNESS`.";

const SIGNALS: &str = "\
SIGTERM or Ctrl-C stops a replica. A replica without a data folder first leaves the cluster. A
replica with a data folder stays a member, so that it can return.

These signals end a gateway at once. The locks of the gateway's clients stay held until the
cluster's session timeout has passed.";

/// Returns the topics and the exit codes, as a terminal shows them.
pub(crate) fn text() -> String {
    let mut lines = Vec::new();
    for (heading, text) in TOPICS {
        lines.push(format!("{heading}:"));
        lines.extend(text.lines().map(|line| format!("  {line}").trim_end().to_owned()));
        lines.push(String::new());
    }
    lines.push(EXIT_CODES.to_owned());
    lines.join("\n")
}
