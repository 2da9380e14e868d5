//! Sends the calls that restore objects from a backup into a running cluster.
//!
//! A small object is restored by one call. A large object is first *staged*: it is uploaded in
//! parts, which the cluster keeps until a final call replaces the object. See [`Phase`].

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use concoord::{Arguments, CallOptions, Client, Error, ObjectName, TransactionError, Value};
use concoord_protocol::limits::ARGUMENT_BYTES_MAX;
use concoord_protocol::operation::Operation;
use concoord_protocol::restore::Phase;
use concoord_protocol::transaction;

use super::selected::{Part, Selected};
use crate::exit::{Failure, unexpected_answer};

/// A large object is uploaded in parts of this size. Parts are kept small, because other calls must
/// wait while the worker checks a part.
const PART_BYTES: usize = 1 << 20;

/// How an object was restored: it replaced an existing object, or it was created again because it
/// had been removed.
#[derive(Clone, Copy)]
pub(super) enum Done {
    Restored,
    CreatedAgain,
}

/// Why an object was not restored.
pub(super) struct NotDone {
    pub(super) failure: Failure,
    /// The names of other objects that now hold keys which this object needs in unique indexes.
    /// Empty if the restore failed for another reason.
    pub(super) owners: Vec<String>,
}

/// The object that made the restore of a whole group fail, and the reason.
pub(super) struct Culprit<'a> {
    pub(super) name: &'a str,
    pub(super) reason: NotDone,
}

pub(super) struct Sender<'a> {
    client: &'a Client,
    timeout: Duration,
    selected: &'a Selected,
    /// The id of this restore, which is its start time. The cluster uses the id to keep the
    /// uploaded parts apart from parts that another restore has sent for the same object.
    number: u64,
    /// The names of the objects whose parts have all been uploaded to the cluster.
    staged: BTreeSet<String>,
}

impl<'a> Sender<'a> {
    pub(super) fn new(client: &'a Client, timeout: Duration, selected: &'a Selected) -> Self {
        let number = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        Self { client, timeout, selected, number, staged: BTreeSet::new() }
    }

    /// Fails if the object can't be read from the backup. Sends nothing.
    pub(super) fn check(&self, name: &str) -> Result<(), Failure> {
        self.whole(name).map(drop)
    }

    pub(super) fn restore(&mut self, name: &str) -> Result<Done, NotDone> {
        let arguments = if let Some(part) = self.whole(name)? {
            self.selected.arguments(Phase::Whole, part)
        } else {
            self.stage(name)?;
            self.selected.arguments(Phase::Finish { restore: self.number }, Part::default())
        };
        Ok(Done::of(&self.call(name, &arguments)?))
    }

    /// Restores the named objects in one transaction, so that either all are restored or none.
    pub(super) fn restore_together<'n>(
        &mut self,
        names: &[&'n str],
    ) -> Result<Vec<Done>, Culprit<'n>> {
        for name in names {
            self.stage(name).map_err(|reason| Culprit { name, reason })?;
        }
        let mut calls = Vec::new();
        for phase in [Phase::Unlist, Phase::Finish { restore: self.number }] {
            let arguments = self.selected.arguments(phase, Part::default());
            let encoded = arguments.encode().expect("they are flat");
            let method = Operation::Restore.method();
            calls.extend(
                names
                    .iter()
                    .map(|it| transaction::argument(&self.object(it), method, &encoded, None)),
            );
        }
        let arguments = Arguments { positional: calls, keyword: Vec::new() };
        let culprit = |call: usize, reason: NotDone| {
            let name = names.get(call % names.len()).expect("a remainder is less than the length");
            Culprit { name, reason }
        };
        let results = self
            .send(ObjectName::default(), Operation::Transaction, &arguments)
            .map_err(|error| {
                let TransactionError { call, error, .. } = error.into();
                culprit(call.unwrap_or(0), NotDone::from(*error))
            })?;
        let Value::List(results) = results else {
            return Err(culprit(0, unexpected_answer().into()));
        };
        Ok(results.iter().skip(names.len()).map(Done::of).collect())
    }

    /// Returns the whole object as one part if it fits into a single call. Returns `None` if the
    /// object must be uploaded in several parts.
    fn whole(&self, name: &str) -> Result<Option<Part>, Failure> {
        let mut count = 0;
        let mut last = None;
        self.selected.each_part::<Failure>(name, ARGUMENT_BYTES_MAX, |part| {
            count += 1;
            last = Some(part);
            Ok(())
        })?;
        Ok(last.filter(|_| count == 1))
    }

    fn stage(&mut self, name: &str) -> Result<(), NotDone> {
        if self.staged.contains(name) {
            return Ok(());
        }
        let mut sent = 0;
        self.selected.each_part::<NotDone>(name, PART_BYTES, |part| {
            let phase = Phase::Stage { restore: self.number, part: sent };
            self.call(name, &self.selected.arguments(phase, part))?;
            sent += 1;
            Ok(())
        })?;
        self.staged.insert(name.into());
        Ok(())
    }

    fn call(&self, name: &str, arguments: &Arguments) -> Result<Value, Error> {
        self.send(self.object(name), Operation::Restore, arguments)
    }

    fn send(
        &self,
        object: ObjectName,
        operation: Operation,
        arguments: &Arguments,
    ) -> Result<Value, Error> {
        let options = CallOptions { object: Some(object), ..CallOptions::default() };
        self.client.call_as(&options, operation.method(), arguments, self.timeout, &mut || false)
    }

    fn object(&self, name: &str) -> ObjectName {
        ObjectName { class: self.selected.class.clone(), name: name.into() }
    }
}

impl Done {
    fn of(existed: &Value) -> Self {
        if *existed == Value::Bool(false) { Self::CreatedAgain } else { Self::Restored }
    }
}

impl From<Failure> for NotDone {
    fn from(failure: Failure) -> Self {
        Self { failure, owners: Vec::new() }
    }
}

impl From<Error> for NotDone {
    fn from(error: Error) -> Self {
        Self { owners: owners_in(&error).unwrap_or_default(), failure: error.into() }
    }
}

fn owners_in(error: &Error) -> Option<Vec<String>> {
    let Error::Raised(exception) = error else { return None };
    let attributes = &exception.details.as_ref()?.attributes;
    let (_, Value::List(names)) = attributes.iter().find(|(name, _)| name == "owners")? else {
        return None;
    };
    names.iter().map(Value::to).collect()
}
