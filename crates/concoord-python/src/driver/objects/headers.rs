//! What a worker knows about all objects of a class.

use bytes::Bytes;
use concoord_protocol::unit::Block;
use pyo3::prelude::*;

use super::keys::HEADER;
use super::records::Records;
use super::set_aside::{SetAside, Unloaded};
use crate::driver::classes::{Class, Classes, Key};
use crate::driver::python::Host;

/// So many strikes in a row drop a timer or a part of the sweep.
pub(crate) const STRIKES_MAX: u8 = 3;

/// How version 2 finds out whether a timer or the sweep crashes workers.
///
/// The cluster skips a step at which workers crash. But timers fire before the first step of an
/// entry, so each such skip is a strike against the first timer that is due. A skipped `Wake` is also
/// one against the sweep. After a strike against a timer, the next entry fires timers and does not
/// sweep. So only one of the two collects further strikes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Strikes {
    pub(crate) timers: u8,
    pub(crate) sweep: u8,
}

impl Strikes {
    /// Returns whether the first timer must be dropped.
    pub(crate) const fn blame_timer(&mut self) -> bool {
        self.timers = (self.timers + 1) % STRIKES_MAX;
        if self.timers == 0 {
            self.sweep = 0;
        }
        self.timers == 0
    }

    /// Returns whether the next part of the sweep must be dropped.
    pub(crate) const fn blame_sweep(&mut self) -> bool {
        self.sweep = (self.sweep + 1) % STRIKES_MAX;
        self.sweep == 0
    }
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Header {
    /// The number of objects.
    pub(crate) count: u64,
    /// Sessions that have ended, and still have keys in the index.
    pub(crate) ending: Vec<u64>,
    /// The first of these, if its calls of `call_when_lost` crash workers and are dropped.
    pub(crate) muted: Option<u64>,
    /// How many sessions have ended while the class had `__concoord_lost__`.
    pub(crate) ended: u64,
    /// The last of these sessions, as far as some object has yet to be called for them.
    pub(crate) pending: Vec<u64>,
    /// The walk over all objects: for how many pending sessions it is, and its next key.
    pub(crate) walk: Option<(usize, Vec<u8>)>,
    /// The last fencing token that an object of the class has issued.
    pub(crate) last_token: u64,
    /// The strikes of the whole worker, in the class whose name sorts first.
    pub(crate) strikes: Strikes,
    /// The last number that a timer or a mapping of the class has got, from version 3 on.
    pub(crate) last_number: u64,
    /// The blocked methods, each for one object or for all.
    pub(crate) blocks: Vec<(String, Option<String>)>,
    /// Whether an entry has left due timers of any class. Only the first header holds it.
    pub(crate) has_overdue: bool,
    pub(crate) set_aside: SetAside,
    /// The log time at which the next items of dropped mappings are freed.
    pub(crate) frees_at_ms: Option<u64>,
}

/// The record is the pickle of this tuple, so the order is fixed.
type Stored = (
    u64,
    Vec<u64>,
    Option<u64>,
    u64,
    Vec<u64>,
    Option<(usize, Vec<u8>)>,
    u64,
    (u8, u8),
    Option<Added>,
);

/// The fields from version 3 on.
type Added = (u64, Vec<(String, Option<String>)>, bool, SetAside, Option<u64>);

impl Header {
    pub(crate) fn load(py: Python<'_>, host: &Host, record: Option<&[u8]>) -> PyResult<Self> {
        let Some(record) = record else { return Ok(Self::default()) };
        let (count, ending, muted, ended, pending, walk, last_token, (timers, sweep), added): Stored =
            host.load_header(py, record)?.extract()?;
        let strikes = Strikes { timers, sweep };
        let (last_number, blocks, has_overdue, set_aside, frees_at_ms) = added.unwrap_or_default();
        Ok(Self {
            count,
            ending,
            muted,
            ended,
            pending,
            walk,
            last_token,
            strikes,
            last_number,
            blocks,
            has_overdue,
            set_aside,
            frees_at_ms,
        })
    }

    /// Returns whether that object was set aside. If so, the sweep has work for it.
    pub(crate) fn take_back(&mut self, name: &str) -> bool {
        let Some(unloaded) = self.set_aside.objects.remove(name) else { return false };
        self.ending.extend(unloaded.ended);
        self.pending.splice(..0, self.set_aside.swept.drain(..));
        self.walk = None;
        true
    }

    /// Returns the record; `None` if a new header needs none.
    fn dump(self, py: Python<'_>, host: &Host) -> PyResult<Option<Bytes>> {
        if self == Self::default() {
            return Ok(None);
        }
        let Self { count, ending, muted, ended, pending, walk, last_token, .. } = self;
        let added = Some((
            self.last_number,
            self.blocks,
            self.has_overdue,
            self.set_aside,
            self.frees_at_ms,
        ));
        let added = added.filter(|it| *it != Added::default());
        let strikes = (self.strikes.timers, self.strikes.sweep);
        let stored: Stored =
            (count, ending, muted, ended, pending, walk, last_token, strikes, added);
        Ok(Some(Bytes::from_owner(host.dump_header(py, stored)?)))
    }
}

/// The headers by the numbers of their classes.
pub(crate) struct Headers {
    /// As they are, and as of the last checkpoint.
    all: Vec<(Header, Header)>,
    first: usize,
}

impl Headers {
    pub(super) fn load(
        py: Python<'_>,
        host: &Host,
        classes: &Classes,
        records: &mut Records,
    ) -> PyResult<Self> {
        // Without classes, one header that is never stored has the strikes.
        let mut all = vec![<(Header, Header)>::default(); classes.as_loaded.len().max(1)];
        for (class, (header, saved)) in classes.as_loaded.iter().zip(&mut all) {
            let record = records.get(class, HEADER.into()).map(|it| it.value);
            *header = Header::load(py, host, record.as_deref())?;
            saved.clone_from(header);
        }
        Ok(Self { all, first: classes.by_name.first().map_or(0, |class| class.number) })
    }

    pub(super) fn save(
        &mut self,
        py: Python<'_>,
        host: &Host,
        classes: &Classes,
        records: &mut Records,
    ) -> PyResult<()> {
        for (class, (header, saved)) in classes.as_loaded.iter().zip(&mut self.all) {
            if header != saved {
                records.set(class, HEADER.into(), 0, header.clone().dump(py, host)?);
                saved.clone_from(header);
            }
        }
        Ok(())
    }

    pub(crate) fn of(&mut self, class: &Class) -> &mut Header {
        &mut self.all.get_mut(class.number).expect("each class has a header").0
    }

    /// Returns the header that has the fields of the whole worker.
    pub(crate) fn first(&mut self) -> &mut Header {
        &mut self.all.get_mut(self.first).expect("there is a header").0
    }

    pub(crate) fn strikes(&mut self) -> &mut Strikes {
        &mut self.first().strikes
    }

    pub(crate) fn set_blocks(&mut self, classes: &Classes, blocks: &[Block]) {
        for class in &classes.as_loaded {
            let own = blocks.iter().filter(|block| block.method.class == class.name);
            self.of(class).blocks =
                own.map(|it| (it.method.method.clone(), it.name.clone())).collect();
        }
    }

    pub(crate) fn is_blocked(&mut self, key: &Key, method: &str) -> bool {
        let mut blocks = self.of(&key.class).blocks.iter().filter(|block| block.0 == method);
        blocks.any(|(_, name)| name.as_ref().is_none_or(|name| **name == *key.name))
    }

    /// Returns what is known of an object that is set aside.
    pub(crate) fn unloaded(&mut self, key: &Key) -> Option<&mut Unloaded> {
        self.of(&key.class).set_aside.objects.get_mut(&*key.name)
    }

    pub(crate) fn frees_at_ms(&self) -> Option<u64> {
        self.all.iter().filter_map(|(header, _)| header.frees_at_ms).min()
    }

    pub(crate) fn last_number(&self) -> u64 {
        self.all.iter().map(|(header, _)| header.last_number).max().unwrap_or(0)
    }

    /// Returns by how much the numbers of objects differ from those of the last checkpoint.
    pub(super) fn count_change(&self) -> u64 {
        self.all.iter().map(|(header, saved)| header.count.abs_diff(saved.count)).sum()
    }
}
