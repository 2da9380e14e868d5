//! Examines the log that follows the last checkpoint of a stopped replica.
//!
//! A data folder is *at rest* if that part of the log has no calls. The checkpoint then has all data,
//! so the folder can be read and converted without the code that has written it.

use std::collections::BTreeSet;

use concoord_protocol::classes::UpgradeRequest;
use concoord_protocol::operation::Operation;
use concoord_protocol::value::Arguments;
use concoord_protocol::view::{Change, ClusterId};

use crate::error::FatalError;
use crate::format::durable::{RecordKind, Recovered};
use crate::format::entry::{Command, unpack};
use crate::raft::Recovery;

/// What the log contains after the last checkpoint, whether it is committed or not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogTail {
    /// The number of commands from which a client may have got an answer that the checkpoint lacks.
    /// These are calls and commits of upgrades. If the checkpoint has sessions, timers and the ends of
    /// sessions count, too, because they can wake a waiting call.
    pub calls: u64,
    /// Whether an entry commits an upgrade. Later calls have then run other code than the checkpoint has.
    pub commits_upgrade: bool,
    /// Whether an entry adds a member, which the view of the checkpoint lacks.
    pub adds_member: bool,
    /// No entry has a higher index.
    pub last_index: u64,
    /// No entry or vote has a higher term.
    pub last_term: u64,
}

impl LogTail {
    /// Examines the persisted data of a replica.
    ///
    /// # Errors
    /// If the records form no valid log.
    pub fn of(recovered: &Recovered) -> Result<Self, FatalError> {
        let checkpoint = &recovered.snapshot;
        let mut tail =
            Self { last_index: checkpoint.index, last_term: checkpoint.term, ..Self::default() };
        for record in &recovered.records {
            tail.last_index = tail.last_index.max(record.index);
            tail.last_term = tail.last_term.max(record.term);
            if record.kind == RecordKind::Change && record.index > checkpoint.index {
                let change = postcard::from_bytes(&record.payload);
                tail.adds_member |= matches!(change, Ok(Change::Add(_)));
            }
        }
        let stored = checkpoint.summary()?;
        // The checkpoint itself holds the calls that wait for the end of an upgrade.
        tail.calls += u64::from(stored.is_paused);
        let has_sessions = stored.sessions > 0;
        let (recovery, _) = Recovery::new(recovered.clone())?;
        for entry in recovery.packed_commands() {
            match unpack(entry) {
                Ok((_, commands)) => {
                    commands.iter().for_each(|command| tail.add(command, has_sessions));
                }
                // A later release has written this entry, and it may contain a call.
                Err(_) => tail.calls += 1,
            }
        }
        Ok(tail)
    }

    fn add(&mut self, command: &Command, has_sessions: bool) {
        // The request for an upgrade changes no object by itself.
        let is_call =
            command.call().is_some_and(|it| Operation::of(&it.method) != Some(Operation::Upgrade));
        let is_commit =
            matches!(command, Command::EndUpgrade(_, Ok(())) | Command::CommitSparing(..));
        let can_wake = matches!(
            command,
            Command::Wake
                | Command::Fire(1..)
                | Command::Close(_)
                | Command::Expire(_)
                | Command::Cancel(_)
        );
        self.calls += u64::from(is_call || is_commit || can_wake && has_sessions);
        self.commits_upgrade |= is_commit;
    }

    /// Whether the checkpoint covers all calls.
    #[must_use]
    pub const fn is_at_rest(&self) -> bool {
        self.calls == 0
    }
}

/// Returns the cluster of a stopped replica, and the names that its hosted classes have, have had, or
/// get from an upgrade in the log.
///
/// # Errors
/// If the data is not valid.
pub fn stored_class_names(
    recovered: &Recovered,
) -> Result<(ClusterId, BTreeSet<String>), FatalError> {
    let stored = recovered.snapshot.summary()?;
    let mut names = BTreeSet::from_iter(stored.code.classes());
    names.extend(stored.renamed.into_keys());
    let (recovery, _) = Recovery::new(recovered.clone())?;
    for (_, commands) in recovery.packed_commands().filter_map(|entry| unpack(entry).ok()) {
        let calls = commands.iter().filter_map(Command::call);
        let upgrades = calls
            .filter(|call| call.method == Operation::Upgrade.method())
            .filter_map(|it| {
                UpgradeRequest::from_arguments(&Arguments::decode(&it.arguments).ok()?)
            })
            .filter(|upgrade| !upgrade.options.is_rehearsal);
        names.extend(upgrades.flat_map(|upgrade| upgrade.code.classes()));
    }
    Ok((stored.view.cluster, names))
}
