//! The user for whom a process runs.
//!
//! # The problem
//!
//! Some replicas need root, for example to answer DNS queries on port 53. People start them with
//! `sudo`, beside replicas and clients without it. All of them belong to one cluster and need the
//! same key. So a process that was started by sudo uses the files of the user who called sudo.

use std::env;
use std::path::PathBuf;

use nix::unistd::{Uid, User as Entry, getegid, geteuid};

use crate::identity::is_name;

/// The user for whom this process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The number of the user.
    pub uid: u32,
    /// The number of the user's main group.
    pub gid: u32,
    /// The name, or the number of a user without a name, as in some containers.
    pub name: String,
    /// The home folder, if there is one.
    pub home: Option<PathBuf>,
}

impl User {
    /// Returns the user who called sudo, if this process runs as root, or else its own user.
    #[must_use]
    pub fn current() -> Self {
        Self::of_process(geteuid().as_raw(), sudo_uid())
    }

    /// Returns the number of [`User::current`], without a lookup in the system's list of users.
    #[must_use]
    pub fn current_uid() -> u32 {
        let effective_uid = geteuid().as_raw();
        caller(effective_uid, sudo_uid()).unwrap_or(effective_uid)
    }

    /// Returns whether `uid` is root, this user, or the effective user of this process.
    #[must_use]
    pub fn trusts(&self, uid: u32) -> bool {
        [0, self.uid, geteuid().as_raw()].contains(&uid)
    }

    fn of_process(effective_uid: u32, sudo_uid: Option<u32>) -> Self {
        let caller = caller(effective_uid, sudo_uid);
        let uid = caller.unwrap_or(effective_uid);
        let entry = Entry::from_uid(Uid::from_raw(uid)).ok().flatten();
        let own_home = if caller.is_none() { env::home_dir() } else { None };
        Self {
            uid,
            gid: entry.as_ref().map_or_else(getegid, |entry| entry.gid).as_raw(),
            home: own_home.or_else(|| Some(entry.as_ref()?.dir.clone())),
            // The name becomes part of an operator's token.
            name: entry
                .map(|entry| entry.name)
                .filter(|name| is_name(name))
                .unwrap_or_else(|| uid.to_string()),
        }
    }
}

fn sudo_uid() -> Option<u32> {
    env::var("SUDO_UID").ok()?.parse().ok()
}

/// Returns the user who called sudo, if the process runs for that user.
fn caller(effective_uid: u32, sudo_uid: Option<u32>) -> Option<u32> {
    // A service that was started by `sudo -u SERVICE` has its own files.
    sudo_uid.filter(|uid| effective_uid == 0 && *uid != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_of_sudo_runs_for_the_user_who_called_it() {
        let passwd = std::fs::read_to_string("/etc/passwd").unwrap();
        let line = passwd.lines().find(|line| line.split(':').nth(2) == Some("1")).unwrap();
        let fields: Vec<_> = line.split(':').collect();
        let user = User::of_process(0, Some(1));
        assert_eq!((user.uid, user.gid), (1, fields[3].parse().unwrap()));
        assert_eq!((user.name.as_str(), user.home), (fields[0], Some(fields[5].into())));
    }

    #[test]
    fn other_processes_run_for_their_own_user() {
        assert_eq!(User::of_process(0, None).uid, 0);
        assert_eq!(User::of_process(0, Some(0)).uid, 0);
        assert_eq!(User::of_process(1, Some(2)).uid, 1, "`sudo -u` to a service");
        assert_eq!(User::of_process(4_000_000_000, None).name, "4000000000");
    }
}
