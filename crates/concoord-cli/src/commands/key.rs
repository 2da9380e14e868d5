//! `concoord key`: copies and rotates the cluster key, and creates and revokes tokens.

mod token_target;

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use concoord::{Arguments, Client, Options as ClientOptions, status_of};
use concoord_auth::{
    ClusterKey, Credentials, Expiry, Identity, KeyFileError, KeyStore, Pattern, Place, Right,
    Rights, Token, TokenError, read_key, write_token,
};
use concoord_os::Destination;
use concoord_protocol::address::Address;
use concoord_protocol::builtin;
use concoord_protocol::message::{KeyChange, Request};
use concoord_protocol::operation::Operation;
use concoord_protocol::view::Member;
use concoord_server::date::{timestamp, wall_ms};
use concoord_server::net::own_address::local_address;
use concoord_server::storage::shell_word;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use serde_json::json;

use self::token_target::TokenTarget;
use crate::admin;
use crate::exit::{Exit, Failure};
use crate::member_statuses;
use crate::options::cluster::{
    ClusterOptions, KeyOption, file_of_removed_keys, with_address, with_key,
};
use crate::output::{note, say, say_result};

const DAY: Duration = Duration::from_hours(24);

/// How long a replica may take to answer.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Print the primary key; create one if there is none. Its holders can run code on the replicas
    Show(KeyOption),
    /// Read a key from standard input, and make it the primary key in the key file
    Add(KeyOption),
    /// List the ids of the keys in the key file
    List {
        #[command(flatten)]
        key: KeyOption,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Create a token with limited rights, for a program
    ///
    /// The token opens one cluster, and each cluster that restores its backups. If no cluster on this host
    /// uses the key file, and there is no -b, the token opens each cluster that has the key.
    /// If all replicas of a cluster in memory restart, they form a new cluster, which needs new tokens.
    Client(Box<NewToken>),
    /// Make a running cluster refuse all existing tokens with a name
    ///
    /// The command also succeeds for a name that no token has. Tokens that you create later are valid.
    /// The cluster compares the times of the creation and the revocation, so keep your clocks
    /// synchronized. A revoked token can still read the status of a witness.
    Revoke {
        /// The name that was given to `concoord key client`
        name: String,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Give all replicas of a running cluster a new primary key. Old keys remain valid
    ///
    /// This command and `remove` need --key, since other clusters may share the default file.
    Rotate(ClusterOptions),
    /// Remove an old key from all replicas. The tokens that it has signed become invalid
    ///
    /// The key moves from your key file, FILE, to FILE.removed. A restore then refuses the backups that
    /// the key has signed, but `concoord archive verify` still checks their signatures. So verify the
    /// archive first, and then restore with --trust.
    Remove {
        /// The id of the key, as `concoord key list` prints it
        id: String,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
}

#[derive(Debug, clap::Args)]
#[command(after_help = "A PATTERN is [CLASS/]NAME[.METHOD], where * stands for any text:
  '*'          all objects
  'hits.*'     all methods of the objects named hits
  'Lock/job-*' all locks whose names start with job-
  '.getvalue'  one method of the objects without a name, such as Counter(ADDRESS)
  'user%2E42'  the objects named user.42; escape . / * and spaces as in a URL

A CLASS without a module means your class with that name, or else the class of ConCoord. If two
of your classes have the name, it means neither. A full name always means the same class:
  'diary.Event/*'                  your class
  'concoord.object.event.Event/*'  the built-in class")]
pub(crate) struct NewToken {
    /// The name of the program, for quotas, revocation and the audit log
    name: String,
    /// Allow read-only methods and watches; may be repeated
    ///
    /// The program can also read an object's events, and see its timers without their arguments, and
    /// who holds or waits for it. A list of objects has only the objects for whose methods the token
    /// has a right. A search, or the events of a whole class, need one pattern that covers all objects
    /// of the class. A search that returns attributes also needs --attributes.
    #[arg(long, value_name = "PATTERN")]
    read: Vec<Pattern>,
    /// Allow all public methods; may be repeated
    #[arg(long, value_name = "PATTERN")]
    call: Vec<Pattern>,
    /// Also allow __concoordinit__, removing objects, and reading their state and history; may be repeated
    ///
    /// The program also sees the arguments of recorded calls, and gets tracebacks over HTTP. With the
    /// pattern `*`, it can change quotas, and sees upgrades and whole transactions in the history.
    #[arg(long, value_name = "PATTERN")]
    admin: Vec<Pattern>,
    /// With --read or --call, also allow attributes, properties, operators, generators and methods in C; may be repeated
    #[arg(long, value_name = "PATTERN")]
    attributes: Vec<Pattern>,
    /// Allow replacing any value in the state of objects, also private ones, and seeing the old value; may be repeated
    #[arg(long, value_name = "PATTERN")]
    edit: Vec<Pattern>,
    /// Allow reading the keys of etcd's API that start with this; may be repeated
    #[arg(long, value_name = "PREFIX", value_parser = key_prefix)]
    read_keys: Vec<String>,
    /// Allow reading and writing them; '' means all keys
    #[arg(long, value_name = "PREFIX", value_parser = key_prefix)]
    write_keys: Vec<String>,
    /// A duration (90d), a last day (2030-06-01) or a time (2030-06-01T08:00), in UTC [default: never]
    ///
    /// With a multiple of 24 hours, the token lasts until the end of its last day.
    #[arg(long, value_name = "WHEN", value_parser = |text: &str| expiry(text, Timestamp::now()))]
    expires: Option<Expiry>,
    /// Write the token to this file, which only its owner can read; - prints it [default: -]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// The running cluster that the token opens [default: the only one that uses the key file]
    #[arg(short, long, value_name = "BOOTSTRAP")]
    boot: Option<String>,
    #[command(flatten)]
    key: KeyOption,
}

pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Show(key) => show(&key.credentials().path()),
        Command::Add(key) => add(&key.credentials().path()),
        Command::List { key, json } => list(&key.credentials().path(), *json),
        Command::Client(options) => create_token(options),
        Command::Revoke { name, cluster } => revoke(name, cluster),
        Command::Rotate(cluster) => rotate(cluster),
        Command::Remove { id, cluster } => remove(&id.to_lowercase(), cluster),
    }
}

fn show(path: &Path) -> Result<(), Failure> {
    let is_new = !path.exists();
    let keys = KeyStore::load_or_create(path)?;
    if is_new {
        note(format!("created a new key in {}", path.display()));
    }
    say(keys.ring().primary().to_text().as_str());
    Ok(())
}

fn add(path: &Path) -> Result<(), Failure> {
    if io::stdin().is_terminal() {
        note("Paste the line that `concoord key show` prints, then press Enter and Ctrl-D:");
    }
    let key = read_key(io::stdin(), "standard input").map_err(Failure::usage)?;
    KeyStore::add(path, &key, Place::First)?;
    note(format!("key {} is now the primary key in {}", key.public().id(), path.display()));
    for other in KeyStore::load(path)?.ring().keys().skip(1) {
        note(format!(
            "Warning: the file also contains key {}. Replicas that use this file let in the holders of \
             both keys. To separate clusters, give each its own file with --key.",
            other.public().id()
        ));
    }
    Ok(())
}

fn list(path: &Path, as_json: bool) -> Result<(), Failure> {
    let keys = KeyStore::load(path)?;
    let primary = keys.ring().primary().public().id();
    let others: Vec<_> = keys.ring().keys().skip(1).map(|key| key.public().id()).collect();
    let mut text = format!("{}\n{primary}  primary", path.display());
    text.extend(others.iter().map(|id| format!("\n{id}  accepted")));
    let file = path.to_string_lossy();
    say_result(as_json, &json!({ "file": file, "primary": primary, "others": others }), &text);
    Ok(())
}

/// Nothing is trimmed, since a shorter prefix would give more rights.
fn key_prefix(text: &str) -> Result<String, &'static str> {
    if text.ends_with(['\r', '\n']) {
        return Err("it has a line end. If it is from a script, save that with LF, not CRLF");
    }
    Ok(text.into())
}

fn create_token(options: &NewToken) -> Result<(), Failure> {
    let NewToken {
        name,
        read,
        call,
        admin,
        attributes,
        edit,
        read_keys,
        write_keys,
        expires,
        output,
        boot,
        key,
    } = options;
    let mut rights = Rights::default();
    for (right, patterns) in [
        (Right::Read, read),
        (Right::Call, call),
        (Right::Admin, admin),
        (Right::Attributes, attributes),
        (Right::Edit, edit),
    ] {
        for pattern in patterns {
            if let Some(meaning) = unexpected_meaning(&pattern.to_string()) {
                note(format!("Note: '{pattern}' {meaning}."));
            }
            rights = rights.with(right, pattern.clone());
        }
    }
    for (right, prefixes) in [(Right::Read, read_keys), (Right::Call, write_keys)] {
        for prefix in prefixes {
            rights = rights.with(right, Pattern::of_keys(prefix));
        }
    }
    if rights.iter().all(|(right, _)| right == Right::Attributes) {
        note("Without --read, --call or --admin, this token allows only `concoord status`.");
    }
    let target = match boot {
        Some(boot) => TokenTarget::at(&ClusterOptions::new(boot.clone(), key.clone()), TIMEOUT)?,
        None => TokenTarget::of_key_file(key)?,
    };
    let (cluster, issued) = (target.cluster.map(|id| id.0), Some(timestamp(wall_ms())));
    let identity =
        Identity::Client { name: name.clone(), rights, cluster, issued, until: *expires };
    let keys = KeyStore::load(&target.key_file)?;
    let token = Token::sign(keys.ring().primary(), &identity).map_err(Failure::usage)?;
    let is_printed = |path: &Path| matches!(Destination::of(path), Ok(Destination::StandardOutput));
    match output.as_deref().filter(|path| !is_printed(path)) {
        Some(path) => {
            write_token(path, &token)?;
            note(format!("{}: {identity}", path.display()));
        }
        None => drop(say(token.to_text().as_str())),
    }
    match target.place {
        Some(place) => note(format!("This token opens only the cluster at {place}.")),
        None if boot.is_none() => {
            note("This token opens each cluster that has the key. To limit it to one, add -b.");
        }
        None => {}
    }
    Ok(())
}

/// Explains a valid pattern that probably means something else than its author thinks.
fn unexpected_meaning(pattern: &str) -> Option<String> {
    let (class, rest) = pattern.split_once('/').unwrap_or(("", pattern));
    let (name, method) = rest.split_once('.').unwrap_or((rest, ""));
    let mut built_in = builtin::class_names().filter_map(|it| it.rsplit('.').next());
    if let Some(meant) = built_in.find(|it| *it != class && it.eq_ignore_ascii_case(class)) {
        return Some(format!("does not match the class {meant}: case matters"));
    }
    if method.starts_with(|c: char| c.is_ascii_digit())
        || name.contains('@') && method.contains(char::is_alphabetic)
    {
        return Some(format!("means the method {method} of {name}: write %2E for a dot in a name"));
    }
    let is_like_class =
        name.starts_with(char::is_uppercase) && name.chars().all(char::is_alphanumeric);
    (class.is_empty() && is_like_class).then(|| {
        let meant = rest.replacen(name, &format!("{name}/*"), 1);
        format!("means the objects named {name}: for the class, write '{meant}'")
    })
}

/// Parses the value of `--expires`. Whole days, such as `90d`, last until the end of a day.
fn expiry(text: &str, now: Timestamp) -> Result<Expiry, &'static str> {
    let text = text.trim();
    let expiry: Result<Expiry, jiff::Error> = match concoord_os::parse_duration(text) {
        Some(valid) if valid.as_nanos() % DAY.as_nanos() > 0 => {
            now.checked_add(valid).map(Expiry::At)
        }
        Some(days) => TimeZone::UTC.to_datetime(now).date().checked_add(days).map(Expiry::EndOf),
        None if text
            .split_once('[')
            .is_some_and(|(time, _zone)| time.contains(['T', 't', ' '])) =>
        {
            text.parse().map(|it: ZonedDateTime| Expiry::At(it.timestamp()))
        }
        None => text.parse(),
    };
    expiry
        .ok()
        .filter(|expiry| !expiry.has_passed(now))
        .ok_or("write a duration such as 90d or 12h, or a future date such as 2030-06-01 or 2030-06-01T08:00")
}

fn revoke(name: &str, cluster: &ClusterOptions) -> Result<(), Failure> {
    let identity = format!("client {name}").parse::<Identity>();
    if !identity.is_ok_and(|identity| identity.client_name() == Some(name)) {
        return Err(Failure::usage(TokenError::InvalidName(name.into())));
    }
    let options = ClientOptions { timeout: TIMEOUT, ..ClientOptions::default() };
    let client = Client::connect(&cluster.bootstrap(), options)?;
    let positional = vec![name.into(), wall_ms().into()];
    client.call(Operation::Revoke.method(), &Arguments { positional, keyword: Vec::new() })?;
    say(format!("all existing tokens of client {name} are revoked"));
    note("Check the spelling: this also succeeds for a name that no token has.");
    Ok(())
}

/// Replaces the primary key. If this fails halfway, all replicas still accept the old key.
fn rotate(cluster: &ClusterOptions) -> Result<(), Failure> {
    let path = named_key_file(cluster)?;
    let old = KeyStore::load(&path)?;
    let members = members(cluster)?;
    let new = ClusterKey::generate();
    // First all replicas accept the new key. Only then may any connection use it.
    KeyStore::add(&path, &new, Place::Last)?;
    if let Err(failure) = send_to_all(&members, KeyChange::Accept(new.to_text().to_string())) {
        // Undo it. This may fail at the same replica, after those that have accepted the key.
        drop(send_to_all(&members, KeyChange::Remove(new.public().id())));
        KeyStore::remove(&path, &new.public().id())?;
        return Err(failure);
    }
    KeyStore::add(&path, &new, Place::First)?;
    send_to_all(&members, KeyChange::MakePrimary(new.to_text().to_string()))?;
    say(format!("key {} is now the primary key of all replicas", new.public().id()));
    note("Renew your copy of the key outside the cluster: new backups need it.");
    note("Give your programs new tokens. Then remove the old keys:");
    // The path of a folder takes no options.
    let place = cluster.open_folder().map_or_else(
        || format!("'{}'", cluster.bootstrap()),
        |folder| format!("{} --key {}", shell_word(&folder), shell_word(&path)),
    );
    for key in old.ring().keys() {
        note(format!("  concoord key remove {} -b {place}", key.public().id()));
    }
    Ok(())
}

/// Returns the key file, if the user has named it. Other clusters may share the default file, and
/// their other hosts would miss the change.
fn named_key_file(cluster: &ClusterOptions) -> Result<PathBuf, Failure> {
    match cluster.credentials()? {
        Credentials::Named(path) => Ok(path),
        default @ (Credentials::Default | Credentials::Received(_)) => {
            Err(Failure::usage(format!(
                "this command breaks other clusters that use the same key file. If there are none, \
             confirm that with --key {}",
                default.path().display()
            )))
        }
    }
}

fn remove(id: &str, cluster: &ClusterOptions) -> Result<(), Failure> {
    let path = named_key_file(cluster)?;
    let keys = KeyStore::load(&path)?;
    if keys.ring().primary().public().id() == id {
        return Err(Failure::usage(format!(
            "{id} is the primary key: replace it first, with `concoord key rotate`"
        )));
    }
    let Some(removed) = keys.ring().keys().find(|key| key.public().id() == id) else {
        let text = format!(
            "{} contains no key {id}: see `concoord key list`, and run this on a host that has the key",
            path.display()
        );
        return Err(Failure::usage(text));
    };
    // `members` connects to each member with the primary key. If it succeeds, all of them accept
    // that key, and the old one can be removed.
    let members = members(cluster)?;
    send_to_all(&members, KeyChange::Remove(id.into()))?;
    let kept = file_of_removed_keys(&path);
    KeyStore::add(&kept, removed, Place::Last)?;
    KeyStore::remove(&path, id)?;
    say(format!("no replica accepts key {id} now"));
    note(format!(
        "It stays in {}, for the backups that it has signed. Delete it there if it was stolen.",
        kept.display()
    ));
    Ok(())
}

/// Returns the address and the bootstrap of each member. Fails unless all of them answer.
fn members(cluster: &ClusterOptions) -> Result<Vec<(Address, String)>, Failure> {
    // Name the key file explicitly. Otherwise the client sends no token on a Unix socket, and a
    // local replica would answer even if it lacked the key.
    let boot = with_key(&cluster.bootstrap(), &cluster.credentials()?.path());
    // A replica without contact to a leader may not know all members. Wait for an election to end.
    let deadline = Instant::now() + TIMEOUT;
    let mut first = member_statuses::first(&boot, TIMEOUT)?;
    while !first.ready && Instant::now() < deadline {
        sleep(Duration::from_millis(100));
        first = member_statuses::first(&boot, TIMEOUT)?;
    }
    let Some(view) = first.view.as_ref().filter(|_| first.ready) else {
        return Err(Failure::new(Exit::NotReady, member_statuses::reason(&first)));
    };
    let mut members = Vec::new();
    for (Member { address, .. }, _) in &view.members {
        let boot = with_address(&boot, address);
        if let Err(error) = status_of(&boot, TIMEOUT) {
            let text = format!("no key was changed, since all members must answer: {error}");
            return Err(Failure::new(Exit::NotReady, text));
        }
        members.push((address.clone(), boot));
    }
    // Replicas of this host come last: they may share the operator's file, and a repeated `remove`
    // must still find the key there. Only a local address can be bound.
    members.sort_by_cached_key(|(address, _)| local_address(address).is_some());
    Ok(members)
}

fn send_to_all(members: &[(Address, String)], change: KeyChange) -> Result<(), Failure> {
    let request = Request::Keys(change);
    for (address, boot) in members {
        let done =
            admin::send(boot, &request, TIMEOUT, |_| {}).map_err(|Failure { exit, message }| {
                Failure::new(exit, format!("{address}: {message}"))
            })?;
        note(format!("{address}: {done}"));
    }
    Ok(())
}

impl From<KeyFileError> for Failure {
    fn from(error: KeyFileError) -> Self {
        Self::failed(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_expires_after_whole_days_or_at_a_time() {
        let parse = |text| expiry(text, "2030-01-01T10:00:00Z".parse().unwrap());
        for (text, expected) in [
            ("2099-06-01\r", "2099-06-01"),
            ("0d", "2030-01-01"),
            ("48h", "2030-01-03"),
            ("2w", "2030-01-15"),
            ("2099-06-01T08:00[+02:00]", "2099-06-01T06:00:00Z"),
            ("1.5d", "2030-01-02T22:00:00Z"),
            ("2099-06-01T08:00:00", "2099-06-01T08:00:00Z"),
        ] {
            assert_eq!(parse(text).unwrap().to_string(), expected);
        }
        for text in ["90", "2001-01-01", "2030-01-01T09:00", "01/06/2099", "9999999d"] {
            assert!(parse(text).unwrap_err().contains("future date"), "{text}");
        }
    }

    #[test]
    fn prefix_with_a_line_end_is_refused() {
        assert_eq!(["/app/\r", "/a b/ ", ""].map(|it| key_prefix(it).is_ok()), [false, true, true]);
    }

    #[test]
    fn only_probable_mistakes_in_patterns_get_a_note() {
        for (pattern, advice) in [
            ("Cart/ada@example.com", "%2E"),
            ("user.42", "%2E"),
            ("lock/*", "class Lock"),
            ("Product", "'Product/*'"),
            ("Product.buy", "'Product/*.buy'"),
        ] {
            assert!(unexpected_meaning(pattern).unwrap().contains(advice), "{pattern}");
        }
        for pattern in ["*", "hits.get", "Lock/Deploy", "shop.Cart/*", ".get", "ada@a%2Ecom.*"] {
            assert_eq!(unexpected_meaning(pattern), None, "{pattern}");
        }
    }
}
