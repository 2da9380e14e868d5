//! Finds the places at which two long sequences differ, such as the bytes of two pickles, or the
//! addresses of the items of a list before and after a write.
//!
//! After a difference, the search looks for the nearest run of items that both sequences have. It
//! gives up if there is none nearby, so its result is always right, but not always the shortest.

use std::collections::HashMap;
use std::hash::Hash;
use std::ops::Range;

/// How far the search for a common run looks, in items. Each further attempt looks farther.
const WINDOWS: [usize; 4] = [16, 256, 4096, 65_536];

/// Equal items are skipped in chunks of this size, which compile to `memcmp`.
const CHUNK: usize = 256;

/// A range of the old sequence, and the range of the new sequence that takes its place.
#[derive(Debug, PartialEq, Eq)]
pub struct Splice {
    /// The items that go.
    pub old: Range<usize>,
    /// The items that come. Once all earlier splices are applied, this is also their position.
    pub new: Range<usize>,
}

/// Returns the splices that turn `old` into `new`, in the order of their positions. Fewer than
/// `run` equal items don't separate two splices. `run` must not be 0.
#[must_use]
pub fn splices<T: Eq + Hash>(old: &[T], new: &[T], run: usize) -> Vec<Splice> {
    let prefix = common_prefix(old, new);
    let mut old = old.split_at(prefix).1;
    let mut new = new.split_at(prefix).1;
    let suffix = common_suffix(old, new);
    old = old.split_at(old.len() - suffix).0;
    new = new.split_at(new.len() - suffix).0;
    let mut old_at = prefix;
    let mut new_at = prefix;
    let mut found = Vec::new();
    while !old.is_empty() || !new.is_empty() {
        let (removed, inserted) = next_run(old, new, run).unwrap_or((old.len(), new.len()));
        found.push(Splice { old: old_at..old_at + removed, new: new_at..new_at + inserted });
        old = old.split_at(removed).1;
        new = new.split_at(inserted).1;
        let equal = common_prefix(old, new);
        old = old.split_at(equal).1;
        new = new.split_at(equal).1;
        old_at += removed + equal;
        new_at += inserted + equal;
    }
    found
}

/// Returns where a near run of `run` equal items begins in each sequence.
fn next_run<T: Eq + Hash>(old: &[T], new: &[T], run: usize) -> Option<(usize, usize)> {
    WINDOWS.into_iter().find_map(|window| {
        let old_runs = old.windows(run).take(window);
        let new_runs = new.windows(run).take(window);
        // Values are replaced more often than they move. This also keeps the sequences in step
        // where they repeat themselves, as an array of zeros does.
        let in_place = old_runs.clone().zip(new_runs.clone()).position(|(old, new)| old == new);
        if let Some(at) = in_place {
            return Some((at, at));
        }
        if new_runs.len() == 0 {
            return None;
        }
        let starts: HashMap<_, _> = old_runs.enumerate().rev().map(|(at, it)| (it, at)).collect();
        let common = new_runs.enumerate().filter_map(|(at, it)| Some((*starts.get(it)?, at)));
        common.min_by_key(|(removed, inserted)| removed + inserted)
    })
}

fn common_prefix<T: Eq>(old: &[T], new: &[T]) -> usize {
    let chunks = old.as_chunks::<CHUNK>().0.iter().zip(new.as_chunks::<CHUNK>().0);
    let skipped = chunks.take_while(|(old, new)| old == new).count() * CHUNK;
    let rest = old.iter().skip(skipped).zip(new.iter().skip(skipped));
    skipped + rest.take_while(|(old, new)| old == new).count()
}

fn common_suffix<T: Eq>(old: &[T], new: &[T]) -> usize {
    let chunks = old.rchunks_exact(CHUNK).zip(new.rchunks_exact(CHUNK));
    let skipped = chunks.take_while(|(old, new)| old == new).count() * CHUNK;
    let rest = old.iter().rev().skip(skipped).zip(new.iter().rev().skip(skipped));
    skipped + rest.take_while(|(old, new)| old == new).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the splices lead to `new`, and returns how many items they insert.
    fn inserted(old: &[u32], new: &[u32]) -> usize {
        let found = splices(old, new, 3);
        let mut patched = old.to_vec();
        for Splice { old, new: at } in &found {
            patched.splice(at.start..at.start + old.len(), new[at.clone()].iter().copied());
        }
        assert_eq!(patched, new);
        found.iter().map(|splice| splice.new.len()).sum()
    }

    #[test]
    fn all_short_sequences_are_turned_into_each_other() {
        let all =
            (1..256_u32).map(|bits| Vec::from_iter((0..bits.ilog2()).map(|at| bits >> at & 1)));
        for old in all.clone() {
            for new in all.clone() {
                inserted(&old, &new);
            }
        }
    }

    #[test]
    fn distant_changes_insert_only_the_new_items() {
        let old = Vec::from_iter(0..100_000);
        let mut new = old.clone();
        new.drain(..700);
        new[20_000] = 1;
        new.remove(50_000);
        new.insert(70_000, 2);
        new.push(3);
        assert!(inserted(&old, &new) <= 3);
    }

    #[test]
    fn cells_of_an_array_of_zeros_are_replaced_in_place() {
        let old = vec![0; 100_000];
        let mut new = old.clone();
        (new[10], new[90_000]) = (1, 2);
        assert_eq!(inserted(&old, &new), 2);
    }

    #[test]
    fn wholly_different_sequences_take_one_splice() {
        let old = Vec::from_iter(0..100_000);
        let new = Vec::from_iter(100_000..200_001);
        assert_eq!(splices(&old, &new, 3), [Splice { old: 0..100_000, new: 0..100_001 }]);
    }
}
