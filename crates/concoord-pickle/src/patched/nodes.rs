//! Applies the entries of a patched record, which gives the latest definition of each node.
//!
//! Each function returns `None` if the record is invalid.

use std::borrow::Cow;
use std::collections::HashMap;

use foldhash::fast::RandomState;
use indexmap::IndexMap;

use super::{Entry, SPLICES_MAX};
use crate::opcodes;

/// A splice walks over at most this many opcodes to find its position.
const PIECE_OPCODES: usize = 256;

/// The nodes by their numbers, in the order of their first definitions.
pub(super) struct Nodes<'a>(pub(super) IndexMap<u32, Node<'a>, RandomState>);

pub(super) struct Node<'a> {
    pub(super) form: Form<'a>,
    /// The part that splices change: the items of a built node, or the pickle of another one.
    pub(super) body: Cow<'a, [u8]>,
    pub(super) is_released: bool,
}

pub(super) enum Form<'a> {
    Built { head: &'a [u8], tail: &'a [u8] },
    Pickled { links: Vec<u32> },
}

impl<'a> Nodes<'a> {
    pub(super) fn read(mut entries: &'a [u8]) -> Option<Self> {
        let mut nodes = IndexMap::<_, Node<'_>, _>::default();
        let mut spliced = HashMap::new();
        let mut splices = 0;
        while !entries.is_empty() {
            let entry;
            (entry, entries) = postcard::take_from_bytes(entries).ok()?;
            let (number, form, body) = match entry {
                Entry::Built { number, head, items, tail } => {
                    (number, Form::Built { head, tail }, items)
                }
                Entry::Pickled { number, links, pair } => (number, Form::Pickled { links }, pair),
                Entry::Splice { number, at, removed, inserted } => {
                    splices += 1;
                    if splices > SPLICES_MAX {
                        return None;
                    }
                    let node = nodes.get(&number)?;
                    let pieces = match spliced.remove(&number) {
                        Some(pieces) => pieces,
                        None => Pieces::of(node)?,
                    };
                    spliced.insert(number, pieces.splice(at, removed, inserted)?);
                    continue;
                }
                Entry::Released { number } => {
                    nodes.get_mut(&number)?.is_released = true;
                    continue;
                }
            };
            spliced.remove(&number);
            nodes.insert(number, Node { form, body: body.into(), is_released: false });
        }
        for (number, Pieces { list, .. }) in spliced {
            let body = list.iter().map(|piece| piece.bytes).collect::<Vec<_>>().concat();
            nodes.get_mut(&number)?.body = body.into();
        }
        Some(Self(nodes))
    }
}

/// The body of a node as slices of the record, so that a splice moves none of its bytes.
struct Pieces<'a> {
    list: Vec<Piece<'a>>,
    /// Whether positions count opcodes. Otherwise they count bytes.
    counts_opcodes: bool,
}

#[derive(Clone, Copy)]
struct Piece<'a> {
    bytes: &'a [u8],
    count: usize,
}

impl<'a> Pieces<'a> {
    fn of(node: &Node<'a>) -> Option<Self> {
        let Cow::Borrowed(body) = node.body else { return None };
        let counts_opcodes = matches!(node.form, Form::Built { .. });
        Self { list: Vec::new(), counts_opcodes }.splice(0, 0, body)
    }

    fn splice(mut self, at: usize, removed: usize, mut inserted: &'a [u8]) -> Option<Self> {
        let start = self.split(at)?;
        let end = self.split(at.checked_add(removed)?)?;
        let mut new = Vec::new();
        while !inserted.is_empty() {
            let count_max = if self.counts_opcodes { PIECE_OPCODES } else { usize::MAX };
            new.push(self.take(&mut inserted, count_max)?);
        }
        self.list.splice(start..end, new);
        Some(self)
    }

    /// Makes a piece begin at this position, and returns the place of that piece in the list.
    fn split(&mut self, mut position: usize) -> Option<usize> {
        let mut place = 0;
        while position > 0 {
            let Piece { mut bytes, count } = *self.list.get(place)?;
            if position < count {
                let first = self.take(&mut bytes, position)?;
                self.list.splice(place..=place, [first, Piece { bytes, count: count - position }]);
            }
            position = position.saturating_sub(count);
            place += 1;
        }
        Some(place)
    }

    /// Removes up to `count_max` opcodes or bytes from the beginning of `bytes`.
    fn take(&self, bytes: &mut &'a [u8], count_max: usize) -> Option<Piece<'a>> {
        if !self.counts_opcodes {
            let count = count_max.min(bytes.len());
            return Some(Piece { bytes: bytes.split_off(..count)?, count });
        }
        let mut rest = *bytes;
        let mut count = 0;
        while count < count_max && !rest.is_empty() {
            opcodes::take(&mut rest)?;
            count += 1;
        }
        Some(Piece { bytes: bytes.split_off(..bytes.len() - rest.len())?, count })
    }
}
