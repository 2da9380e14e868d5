//! Who a client is: the text of its token.
//!
//! # The problem
//!
//! A replica stores no list of clients. So the token itself must say who its holder is and what it
//! may do. Operators see the same text in logs, so it is written for people:
//!
//! ```text
//! replica
//! operator ann
//! client web; read *; call hits.*; issued 2026-12-23T16:04:33Z; until 2027-06-01
//! client web; read *; cluster 00000000c0ffee00; issued 2026-12-23T16:04:33Z
//! ```
//!
//! `cluster` keeps the token out of other clusters that have the same key.
//!
//! `issued` makes it possible to revoke the tokens of a client by its name and the current time. A
//! token that is created later is valid again.
//!
//! Each identity has one text. Any other text is refused, also one with a clause that only newer
//! versions know: it may restrict the client.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use thiserror::Error;

use crate::expiry::Expiry;
use crate::rights::{NamedClass, Right, Rights, Scope, quote};

/// Maximum bytes of the name of a client or operator.
const NAME_BYTES_MAX: usize = 64;

/// The replica, operator or client at the other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// A replica of the same cluster.
    Replica,
    /// A person with the cluster key, who may do everything.
    Operator(String),
    /// A program with a token.
    Client {
        /// The name that the operator has given it, without spaces and semicolons.
        name: String,
        /// What it may do.
        rights: Rights,
        /// The id of the cluster that the token opens. Without it, the token opens each cluster that
        /// has the key.
        cluster: Option<u64>,
        /// When the token was created. Without it, any revocation of the name applies.
        issued: Option<Timestamp>,
        /// When the token expires.
        until: Option<Expiry>,
    },
}

impl Identity {
    /// Returns whether this client may receive the kinds of results that release 2.2 could not
    /// send, such as the view that `dict.items` returns. They need an extra right, because such a
    /// method may reveal data that an older token was never meant to see.
    #[must_use]
    pub fn gets_common_values(&self) -> bool {
        let Self::Client { rights, .. } = self else { return true };
        // Only the pattern for everything matches a class without a name.
        rights.has_any(Right::Attributes)
            || rights.allows(Right::Admin, NamedClass::unique(""), "", "")
    }

    /// Checks whether this identity may call a method of an object.
    ///
    /// # Errors
    /// If a client lacks the right.
    pub fn check(
        &self,
        right: Right,
        class: NamedClass<'_>,
        object: &str,
        method: &str,
    ) -> Result<(), MissingRight> {
        match self {
            Self::Client { name, rights, until, .. }
                if !rights.allows(right, class, object, method) =>
            {
                let object = format!("{}/{}", class.in_pattern(), quote(object));
                Err(MissingRight {
                    missing: format!("{} {object}.{}", right.name(), quote(method)),
                    command: command(name, rights, *until, right, &object),
                    client: name.clone(),
                })
            }
            Self::Replica | Self::Operator(_) | Self::Client { .. } => Ok(()),
        }
    }

    /// Checks whether this identity has a right for several objects or methods at once.
    ///
    /// # Errors
    /// If a client lacks the right.
    pub fn check_scope(&self, right: Right, scope: Scope<'_>) -> Result<(), MissingRight> {
        match self {
            Self::Client { name, rights, until, .. } if !rights.allows_scope(right, scope) => {
                let class = scope.class.in_pattern();
                let objects = format!("{class}/{}", scope.object.map_or_else(|| "*".into(), quote));
                let method = match (scope.object, scope.method) {
                    (_, Some(method)) => format!(".{}", quote(method)),
                    (Some(_), None) => ".*".into(),
                    (None, None) => String::new(),
                };
                Err(MissingRight {
                    missing: format!("{} {objects}{method}", right.name()),
                    command: command(name, rights, *until, right, &objects),
                    client: name.clone(),
                })
            }
            Self::Replica | Self::Operator(_) | Self::Client { .. } => Ok(()),
        }
    }

    /// Checks whether this identity has a right for all objects, as it needs to list all locks.
    ///
    /// # Errors
    /// If a client lacks the right.
    pub fn check_all(&self, right: Right) -> Result<(), MissingRight> {
        match self {
            Self::Client { name, rights, until, .. } if !rights.allows_all(right) => {
                Err(MissingRight {
                    missing: format!("{} *", right.name()),
                    command: command(name, rights, *until, right, "*"),
                    client: name.clone(),
                })
            }
            Self::Replica | Self::Operator(_) | Self::Client { .. } => Ok(()),
        }
    }

    /// Returns the name of a client; `None` for holders of the cluster key.
    #[must_use]
    pub fn client_name(&self) -> Option<&str> {
        match self {
            Self::Client { name, .. } => Some(name),
            Self::Replica | Self::Operator(_) => None,
        }
    }

    /// Returns whether the token has expired.
    #[must_use]
    pub fn has_expired(&self, now: Timestamp) -> bool {
        matches!(self, Self::Client { until: Some(until), .. } if until.has_passed(now))
    }

    /// Returns whether a revocation of the client's name at that time applies to this token.
    #[must_use]
    pub fn is_revoked_at(&self, time: Timestamp) -> bool {
        match self {
            Self::Client { issued, .. } => issued.is_none_or(|issued| issued <= time),
            Self::Replica | Self::Operator(_) => false,
        }
    }
}

/// Returns the command that creates a token with the same rights and one more.
fn command(
    name: &str,
    rights: &Rights,
    until: Option<Expiry>,
    right: Right,
    object: &str,
) -> String {
    let mut command = format!("concoord key client {name}");
    for (right, pattern) in rights.iter() {
        command += &format!(" --{} '{pattern}'", right.name());
    }
    command += &format!(" --{} '{object}.*'", right.name());
    command.extend(until.map(|until| format!(" --expires {until}")));
    command + " -o FILE"
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replica => f.write_str("replica"),
            Self::Operator(name) => write!(f, "operator {name}"),
            Self::Client { name, rights, cluster, issued, until } => {
                write!(f, "client {name}")?;
                for (right, pattern) in rights.iter() {
                    write!(f, "; {} {pattern}", right.name())?;
                }
                cluster.map_or(Ok(()), |cluster| write!(f, "; cluster {cluster:016x}"))?;
                issued.map_or(Ok(()), |issued| write!(f, "; issued {issued}"))?;
                until.map_or(Ok(()), |until| write!(f, "; until {until}"))
            }
        }
    }
}

impl FromStr for Identity {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let error = || IdentityError(text.into());
        let mut clauses = text.split("; ").map(|it| it.split_once(' ').unwrap_or((it, "")));
        let (kind, name) = clauses.next().ok_or_else(error)?;
        let identity = match kind {
            "replica" => Self::Replica,
            "operator" => Self::Operator(name.into()),
            "client" => {
                let mut rights = Rights::default();
                let (mut cluster, mut issued, mut until) = (None, None, None);
                for (key, value) in clauses {
                    match (key, Right::from_name(key)) {
                        ("cluster", _) => {
                            cluster = Some(u64::from_str_radix(value, 16).map_err(|_| error())?);
                        }
                        ("issued", _) => issued = Some(value.parse().map_err(|_| error())?),
                        ("until", _) => until = Some(value.parse().map_err(|_| error())?),
                        (_, Some(right)) => {
                            rights = rights.with(right, value.parse().map_err(|_| error())?);
                        }
                        (_, None) => return Err(error()),
                    }
                }
                Self::Client { name: name.into(), rights, cluster, issued, until }
            }
            _ => return Err(error()),
        };
        let is_valid = identity == Self::Replica || is_name(name);
        if is_valid && identity.to_string() == text { Ok(identity) } else { Err(error()) }
    }
}

/// Returns whether this is a valid name of a client or operator. Few characters are allowed, since
/// names are part of commands that people copy into a shell.
pub(crate) fn is_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_alphanumeric() || "._-+@\\".contains(c);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed)
}

/// The text is not a valid identity.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("not the text of a token, or of a newer version: {0:?}")]
pub struct IdentityError(String);

/// A client has called a method for which its token gives no right.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("client {client} has no right to `{missing}`; a new token with this right: {command}")]
pub struct MissingRight {
    /// The name of the client.
    pub client: String,
    /// The right, as in texts of tokens.
    pub missing: String,
    /// The command with which an operator creates a token that has it.
    pub command: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: &str =
        "client web; read *; call hits.*; issued 2026-12-23T16:04:33Z; until 2027-06-01";

    fn read(text: &str) -> Identity {
        text.parse().unwrap()
    }

    #[test]
    fn identity_is_read_back_from_its_text() {
        let texts = ["replica", "operator ann", "operator CORP\\ann", "client web", WEB];
        let texts = texts.into_iter().chain(["client web; read *; cluster 00000000c0ffee00"]);
        for text in texts.chain(["client web; read *; call hits.*; until 2027-06-01"]) {
            assert_eq!(read(text).to_string(), text);
        }
    }

    #[test]
    fn text_with_unknown_or_repeated_clause_is_refused() {
        for text in [
            "",
            "replica ",
            "replica x",
            "replica; until 2027-06-01",
            "operator",
            "operator ",
            "operator ann; until 2027-06-01",
            "client",
            "client web;",
            "client web; ",
            "client a b",
            "client $(reboot)",
            "client web;admin *",
            "client web; admin",
            "client web; quota 3",
            "client web; cluster c0ffee",
            "client web; cluster 0000000000000001; cluster 0000000000000002",
            "client web; until tomorrow",
            "client web; until 2027-06-01; until 2099-01-01",
            "client web; until 2027-06-01; read *",
            " client web",
            "Client web",
            "guest web",
        ] {
            assert_eq!(text.parse::<Identity>(), Err(IdentityError(text.into())));
        }
    }

    #[test]
    fn refusal_names_missing_right_and_command_that_gives_it() {
        let refused = read(WEB)
            .check(Right::Call, NamedClass::unique("jobs.Jobs"), "eu/1", "submit")
            .unwrap_err();
        assert_eq!(
            refused.to_string(),
            "client web has no right to `call jobs.Jobs/eu%2F1.submit`; a new token with this right: \
             concoord key client web --read '*' --call 'hits.*' --call 'jobs.Jobs/eu%2F1.*' \
             --expires 2027-06-01 -o FILE"
        );
        assert_eq!(
            read(WEB).check(
                Right::Call,
                NamedClass::unique("counter.Counter"),
                "hits",
                "increment"
            ),
            Ok(())
        );
        assert!(
            read(WEB)
                .check(Right::Admin, NamedClass::unique("counter.Counter"), "hits", "increment")
                .is_err()
        );
    }

    #[test]
    fn operators_and_replicas_have_all_rights() {
        for text in ["operator ann", "replica"] {
            assert_eq!(
                read(text).check(Right::Admin, NamedClass::unique("C"), "hits", "__concoordinit__"),
                Ok(())
            );
        }
    }

    #[test]
    fn token_that_is_issued_after_a_revocation_is_valid() {
        let at = |time: &str| time.parse::<Timestamp>().unwrap();
        assert!(read(WEB).is_revoked_at(at("2026-12-24T00:00:00Z")));
        assert!(!read(WEB).is_revoked_at(at("2026-12-23T00:00:00Z")));
        assert!(read("client web").is_revoked_at(at("2000-01-01T00:00:00Z")));
        assert!(!read("operator ann").is_revoked_at(at("2026-12-24T00:00:00Z")));
    }
}
