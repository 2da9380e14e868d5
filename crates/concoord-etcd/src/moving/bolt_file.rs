//! Writes the file of etcd's snapshots: a database of bbolt, followed by its SHA-256.
//!
//! The database consists of pages. Two equal meta pages name the root, whose entries are *buckets*.
//! Each bucket is a B+ tree. The numbers of bbolt are little-endian, and those in etcd's keys
//! big-endian.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use prost::Message;

use crate::api::KeyValue;

const PAGE_BYTES: usize = 4096;

/// The size of the header of a page, and that of the header of each element.
const HEADER_BYTES: usize = 16;

/// The kinds of pages.
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREE_LIST: u16 = 16;

/// The page with the list of free pages, which is empty. It follows the meta pages.
const FREE_LIST_PAGE: u64 = 2;

/// A lease in the bucket `lease`.
#[derive(prost::Message)]
struct StoredLease {
    #[prost(int64, tag = 1)]
    id: i64,
    #[prost(int64, tag = 2)]
    ttl: i64,
}

/// Returns a snapshot with these keys and leases. It is compacted at its revision.
pub(crate) fn snapshot_file(
    mut kvs: Vec<KeyValue>,
    mut leases: BTreeMap<i64, i64>,
    revision: i64,
) -> Vec<u8> {
    // A lease that has ended since the keys were read ends again at once.
    for kv in kvs.iter().filter(|kv| kv.lease != 0) {
        leases.entry(kv.lease).or_insert(1);
    }
    let leases =
        leases.into_iter().map(|(id, ttl)| (id.to_be_bytes().into(), StoredLease { id, ttl }));
    let leases: BTreeMap<Vec<u8>, _> = leases.map(|(id, it)| (id, it.encode_to_vec())).collect();
    kvs.sort_by_key(|kv| kv.mod_revision);
    let keys =
        (0..).zip(kvs).map(|(nth, kv)| (revision_key(kv.mod_revision, nth), kv.encode_to_vec()));
    let marks = ["finishedCompactRev", "scheduledCompactRev"];

    let mut file = File(vec![0; 2 * PAGE_BYTES]);
    file.page(FREE_LIST, 0, &[]);
    let buckets = [
        ("key", file.tree(keys, false)),
        ("lease", file.tree(leases, false)),
        ("meta", file.tree(marks.map(|name| (name.into(), revision_key(revision, 0))), false)),
    ];
    let bucket = |root: u64| [root, 0].map(u64::to_le_bytes).concat();
    let root = file.tree(buckets.map(|(name, root)| (name.into(), bucket(root))), true);
    file.finish(root)
}

fn revision_key(revision: i64, nth: i64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &nth.to_be_bytes()].concat()
}

/// A key and a value. In a branch, the value is the number of the page that begins with that key.
type Element = (Vec<u8>, Vec<u8>);

struct File(Vec<u8>);

impl File {
    /// Writes sorted entries, level by level. Returns the number of the root page.
    fn tree(&mut self, entries: impl IntoIterator<Item = Element>, has_buckets: bool) -> u64 {
        let mut level = self.level(LEAF, entries, has_buckets);
        while level.len() > 1 {
            level = self.level(BRANCH, level, false);
        }
        let root = level.pop().and_then(|(_, page)| page.try_into().ok());
        root.map_or_else(|| self.page(LEAF, 0, &[]), u64::from_le_bytes)
    }

    /// Fills pages of one kind. Returns the elements of the level above.
    fn level(
        &mut self,
        kind: u16,
        elements: impl IntoIterator<Item = Element>,
        has_buckets: bool,
    ) -> Vec<Element> {
        let size = |(key, value): &Element| HEADER_BYTES + key.len() + value.len();
        let (mut elements, mut above) = (elements.into_iter().peekable(), Vec::new());
        while let Some(first) = elements.next() {
            let (key, mut bytes) = (first.0.clone(), HEADER_BYTES + size(&first));
            let mut node = vec![first];
            // bbolt needs two elements in a branch. So the last one joins its neighbours.
            while let Some(next) = elements.next() {
                bytes += size(&next);
                node.push(next);
                let is_full = elements.peek().is_some_and(|next| bytes + size(next) > PAGE_BYTES);
                if is_full && (kind == LEAF || elements.size_hint().0 > 1) {
                    break;
                }
            }
            above.push((key, self.node(kind, &node, has_buckets).to_le_bytes().into()));
        }
        above
    }

    /// Writes the headers of the elements, and then their keys and values.
    fn node(&mut self, kind: u16, elements: &[Element], has_buckets: bool) -> u64 {
        let (mut headers, mut data) = (Vec::new(), Vec::new());
        let number = |value: usize| (value as u32).to_le_bytes();
        for (key, value) in elements {
            // From this element's header to its key.
            let distance = number(elements.len() * HEADER_BYTES - headers.len() + data.len());
            data.extend_from_slice(key);
            if kind == BRANCH {
                headers.extend([&distance, &number(key.len()), &value[..]].concat());
            } else {
                let flags = number(has_buckets.into());
                headers.extend([flags, distance, number(key.len()), number(value.len())].concat());
                data.extend_from_slice(value);
            }
        }
        self.page(kind, elements.len() as u16, &[headers, data].concat())
    }

    /// Appends a page, and further ones for what does not fit. Returns its number.
    fn page(&mut self, kind: u16, count: u16, content: &[u8]) -> u64 {
        let number = self.pages();
        self.0.extend(page(number, kind, count, content));
        number
    }

    const fn pages(&self) -> u64 {
        (self.0.len() / PAGE_BYTES) as u64
    }

    fn finish(mut self, root: u64) -> Vec<u8> {
        // The magic number, the version of the format, the size of pages, and no flags.
        let format = [0xED0C_DAED, 2, PAGE_BYTES as u32, 0].map(u32::to_le_bytes).concat();
        let metas = [0, 1].map(|number| {
            // The root bucket with its sequence, the free list, the end, and the transaction.
            let fields = [root, 0, FREE_LIST_PAGE, self.pages(), number].map(u64::to_le_bytes);
            let meta = [&format[..], &fields.concat()].concat();
            page(number, META, 0, &[&meta[..], &fnv(&meta).to_le_bytes()].concat())
        });
        self.0.split_at_mut(2 * PAGE_BYTES).0.copy_from_slice(&metas.concat());
        let checksum = digest(&SHA256, &self.0);
        self.0.extend_from_slice(checksum.as_ref());
        self.0
    }
}

fn page(number: u64, kind: u16, count: u16, content: &[u8]) -> Vec<u8> {
    let pages = (HEADER_BYTES + content.len()).div_ceil(PAGE_BYTES);
    let (kind, count, more) = (kind.to_le_bytes(), count.to_le_bytes(), pages as u32 - 1);
    let mut page =
        [&number.to_le_bytes()[..], &kind, &count, &more.to_le_bytes(), content].concat();
    page.resize(pages * PAGE_BYTES, 0);
    page
}

/// The hash FNV-1a with 64 bits.
fn fnv(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
