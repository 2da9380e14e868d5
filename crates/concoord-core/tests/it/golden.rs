//! Golden scripts: small clusters whose messages are compared with an expected output.
//!
//! Each file in `tests/golden` is a script that explains one protocol: commands, then `---`, then
//! the messages and events that they cause. `UPDATE_GOLDENFILES=1` writes the present output into
//! the files. Check the difference before you commit it.
//!
//! Time is virtual. A command that sends something runs the cluster for 100 ms, or for the time in
//! its argument `for`. The output of a command in parentheses is not printed.
//!
//! | command | effect |
//! | --- | --- |
//! | `cluster 3 [option ...]` | starts replicas 1 to 3 |
//! | `start 4 [join=1]`, `restart 2` | starts a process |
//! | `kill 2`, `leave 2` | ends a process, or asks it to stop |
//! | `partition 1 from 2 3`, `heal` | cuts or restores the connections |
//! | `open a at=1`, `keepalive a`, `disconnect a` | the session and the connection of client `a` |
//! | `call a increment [at=2]` | calls the counter; `lock.acquire` calls a lock |
//! | `call a upgrade [fails_on=2]` | requests an upgrade |
//! | `repeat a 1 [at=2]` | sends a copy of call 1 |
//! | `admin 1 remove 2`, `admin 1 force-solo`, `backup 1` | requests to replica 1 |
//! | `disk 2 stall`, `store 2 stall`, `worker 2 stall` | delays a log, a store or a worker until `resume` |
//! | `migration 2 stall` | delays the end of a migration in the pause of an upgrade, until `resume` |
//! | `worker 2 diverge` | changes the object of one replica |
//! | `run 2s` | lets time pass |
//! | `status` | prints the state of each replica |
//! | `show digests` | also prints the messages of the divergence check, and the digests of stores |
//! | `show all` | also prints heartbeats and other periodic messages |
//!
//! The options are the fields of [`Options`]. In the output, `1 -> 2` is a message from replica 1 to
//! replica 2, printed when it is sent. `5@1` is the entry with index 5 and term 1, and `call 1.2` is
//! call 2 of session 1. A replica that has joined again with a new id is called `2'`.

mod cluster;
mod describe;
mod golden_counter;
mod golden_disk;
mod golden_network;
mod golden_store;
mod scripted_worker;
mod users;

use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use concoord_protocol::message::{AdminRequest, MemberSelector};
use goldenscript::{Argument, Command, Context};

use self::cluster::{Cluster, Options};

/// How long a command runs the cluster.
const COMMAND_TIME: Duration = Duration::from_millis(100);

#[test]
fn scripts() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let files = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<_> = files.collect();
    files.sort();
    assert!(!files.is_empty());
    for file in files {
        if let Err(error) = goldenscript::run(&mut Script::default(), &file) {
            panic!("{}: {error}", file.display());
        }
    }
}

/// Runs the commands of one script.
#[derive(Default)]
struct Script {
    cluster: Cluster,
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let (mut words, mut keys) = (Vec::new(), Vec::new());
        for argument in &command.args {
            match argument {
                Argument::Positional(word) => words.push(word.as_str()),
                Argument::KeyValue(key, value) => keys.push((key.as_str(), value.as_str())),
                _ => return Err("unknown kind of argument".into()),
            }
        }
        let mut take = |key: &str| {
            let at = keys.iter().position(|(known, _)| *known == key)?;
            Some(keys.remove(at).1)
        };
        let default = match (command.name.as_str(), words.as_slice()) {
            ("run", [time]) => parse_time(time)?,
            ("disk" | "store" | "worker" | "migration", [_, "stall" | "diverge"]) => Duration::ZERO,
            ("disconnect" | "partition" | "status" | "show", _) => Duration::ZERO,
            _ => COMMAND_TIME,
        };
        let time = take("for").map_or(Ok(default), parse_time)?;
        let at = take("at").or_else(|| take("join")).map(str::parse).transpose()?;
        match (command.name.as_str(), words.as_slice()) {
            ("call", [client, method]) => self.cluster.call(client, method, &keys, at),
            _ if !keys.is_empty() => return Err("unknown argument".into()),
            (name, words) => self.execute(name, words, at)?,
        }
        self.cluster.run(time);
        Ok(self.cluster.take_output())
    }

    /// Separates the output of several commands in one block.
    fn start_command(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut line = String::new();
        if self.cluster.has_many_commands {
            writeln!(line, "> {command}")?;
        }
        Ok(line)
    }

    fn start_block(&mut self, block: &goldenscript::Block) -> Result<String, Box<dyn Error>> {
        self.cluster.has_many_commands = block.commands.len() > 1;
        Ok(String::new())
    }
}

impl Script {
    /// Executes a command. `at` is the node that a client uses, or that a replica joins.
    fn execute(
        &mut self,
        name: &str,
        words: &[&str],
        at: Option<usize>,
    ) -> Result<(), Box<dyn Error>> {
        let cluster = &mut self.cluster;
        match (name, words) {
            ("cluster", [replicas, options @ ..]) => {
                cluster.form(replicas.parse()?, Options::parse(options)?);
            }
            ("start" | "restart", [node, options @ ..]) => {
                cluster.options.merge(Options::parse(options)?);
                cluster.start(node.parse()?, at);
            }
            ("kill", nodes) => {
                for node in nodes {
                    cluster.kill(node.parse()?);
                }
            }
            ("leave", [node]) => cluster.leave(node.parse()?),
            ("partition", [one, "from", others @ ..]) => {
                for other in others {
                    cluster.cut(one.parse()?, other.parse()?);
                }
            }
            ("heal", []) => cluster.heal(),
            ("open", [client]) => cluster.open(client, at),
            ("keepalive", [client]) => cluster.keep_alive(client, at),
            ("disconnect", [client]) => cluster.disconnect(client),
            ("repeat", [client, sequence]) => cluster.repeat(client, sequence.parse()?, at),
            ("admin", [node, "remove", member]) => {
                let member = MemberSelector::Address(cluster.address(member.parse()?));
                cluster.admin(node.parse()?, AdminRequest::Remove(member));
            }
            ("admin", [node, "force-solo"]) => {
                cluster.admin(node.parse()?, AdminRequest::ForceSolo);
            }
            ("backup", [node]) => cluster.backup(node.parse()?),
            ("disk", [node, state]) => cluster.stall_disk(node.parse()?, *state == "stall"),
            ("store", [node, state]) => cluster.stall_store(node.parse()?, *state == "stall"),
            ("migration", [node, state]) => {
                cluster.stall_migration(node.parse()?, *state == "stall");
            }
            ("worker", [node, "diverge"]) => cluster.diverge(node.parse()?),
            ("worker", [node, state]) => cluster.stall_worker(node.parse()?, *state == "stall"),
            ("show", ["digests"]) => cluster.shows_digests = true,
            ("show", ["all"]) => cluster.shows_all = true,
            ("status", []) => cluster.print_status(),
            ("run", [_]) => {}
            _ => return Err("unknown command".into()),
        }
        Ok(())
    }
}

fn parse_time(text: &str) -> Result<Duration, Box<dyn Error>> {
    Ok(match text.strip_suffix("ms") {
        Some(number) => Duration::from_millis(number.parse()?),
        None => Duration::from_secs(text.strip_suffix('s').ok_or("a time in s or ms")?.parse()?),
    })
}
