//! The names of the files, and what they tell about chains and points. Other names are ignored.

use std::collections::BTreeMap;
use std::io;

use concoord_protocol::view::ClusterId;

use crate::files::Files;

/// The chains in an archive, the oldest first.
#[derive(Debug)]
pub struct Listing(pub Vec<Chain>);

/// A full point, and the points that continue it.
#[derive(Debug, Default)]
pub struct Chain {
    /// Its folder within the archive.
    pub folder: String,
    /// The points, by their numbers.
    pub points: BTreeMap<u64, Point>,
    /// The size of each file by its name, also of those that belong to no point.
    pub files: BTreeMap<String, u64>,
    /// The recovery epoch of its writer.
    pub recovery_epoch: u64,
    pub(crate) start_ms: u64,
}

/// The state at one checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Point {
    /// Its number in its chain. Each attempt to upload takes one.
    pub number: u64,
    /// The number of the point that it continues; 0 for a full one.
    pub parent: u64,
    /// The time of its entry, milliseconds since 1970.
    pub time_ms: u64,
    /// The index of that entry.
    pub index: u64,
    /// The bytes of its files.
    pub bytes: u64,
    /// Whether all files that it needs are there, with their sizes.
    pub is_complete: bool,
}

pub(crate) fn chain_folder(
    cluster: ClusterId,
    recovery_epoch: u64,
    start_ms: u64,
    random: u64,
) -> String {
    format!("{cluster}/{recovery_epoch}-{start_ms}-{random}")
}

impl Point {
    pub(crate) fn file(&self, chain: &str) -> String {
        let Self { number, parent, time_ms, index, bytes, .. } = self;
        format!("{chain}/{number:06}-{parent:06}-{time_ms}-{index}-{bytes}.point")
    }

    pub(crate) fn part_file(&self, chain: &str, part: usize) -> String {
        format!("{chain}/{:06}-{part:06}.part", self.number)
    }
}

/// Whether a folder has the name of a cluster or of a chain.
#[cfg(feature = "s3")]
pub(crate) fn is_folder_of_archive(name: &str) -> bool {
    let is_cluster = name.len() == 16 && name.bytes().all(|it| it.is_ascii_hexdigit());
    is_cluster || numbers::<3>(name, "").is_some()
}

/// Parses the last part of a name.
fn numbers<const N: usize>(name: &str, suffix: &str) -> Option<[u64; N]> {
    let parts = name.rsplit('/').next()?.strip_suffix(suffix)?.split('-');
    parts.map(|part| part.parse().ok()).collect::<Option<Vec<_>>>()?.try_into().ok()
}

impl Chain {
    /// Returns the cluster and the recovery epoch, within which indexes only grow.
    #[must_use]
    pub fn log(&self) -> (&str, u64) {
        (self.cluster(), self.recovery_epoch)
    }

    /// Returns the folder of its cluster. It is empty if that is the root.
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.folder.split_once('/').map_or("", |(cluster, _)| cluster)
    }

    /// Returns the points that a complete point needs, from the full one to itself.
    #[must_use]
    pub fn path_to(&self, point: Point) -> Vec<Point> {
        let parent = |it: &Point| self.points.get(&it.parent).copied();
        let mut path = Vec::from_iter(std::iter::successors(Some(point), parent));
        path.reverse();
        path
    }

    fn find_points(&mut self) {
        let (mut found, mut points) = (BTreeMap::<u64, u64>::new(), BTreeMap::new());
        for (name, size) in &self.files {
            if let Some([number, _]) = numbers(name, ".part") {
                *found.entry(number).or_default() += size;
            } else if let Some([number, parent, time_ms, index, bytes]) = numbers(name, ".point")
                && parent < number
            {
                *found.entry(number).or_default() += size;
                points.insert(
                    number,
                    Point { number, parent, time_ms, index, bytes, is_complete: false },
                );
            }
        }
        for (number, point) in points {
            let has_parent = point.parent == 0
                || self.points.get(&point.parent).is_some_and(|it| it.is_complete);
            let is_complete = has_parent && found.get(&number) == Some(&point.bytes);
            self.points.insert(number, Point { is_complete, ..point });
        }
    }
}

/// A point with the time that orders it. That is no later than the time of any later point: an operator may
/// have set the cluster's time back.
struct Dated<'a> {
    chain: &'a Chain,
    point: Point,
    time_ms: u64,
}

impl Listing {
    /// Lists the folder of a cluster. The empty name lists all.
    ///
    /// # Errors
    /// If the files can't be listed.
    pub fn read(files: &dyn Files, folder: &str) -> io::Result<Self> {
        let mut chains = BTreeMap::<_, Chain>::new();
        for (name, size) in files.list(folder)? {
            if let Some((folder, _)) = name.rsplit_once('/')
                && folder.split('/').count() <= 2
                && let Some([recovery_epoch, start_ms, _]) = numbers(folder, "")
            {
                let new = || Chain {
                    folder: folder.into(),
                    recovery_epoch,
                    start_ms,
                    ..Chain::default()
                };
                chains
                    .entry((start_ms, folder.to_owned()))
                    .or_insert_with(new)
                    .files
                    .insert(name, size);
            }
        }
        chains.values_mut().for_each(Chain::find_points);
        Ok(Self(chains.into_values().collect()))
    }

    /// Returns all points, the oldest first. Of those with one state, the best comes last. After `force-solo`,
    /// the abandoned replicas may write on, so the later recovery epoch always counts as newer.
    #[must_use]
    pub fn points(&self) -> Vec<(&Chain, Point)> {
        self.timeline().into_iter().map(|it| (it.chain, it.point)).collect()
    }

    fn timeline(&self) -> Vec<Dated<'_>> {
        let dated = |chain, point: &Point| Dated { chain, point: *point, time_ms: point.time_ms };
        let all =
            self.0.iter().flat_map(|chain| chain.points.values().map(move |it| dated(chain, it)));
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|it| (it.chain.log(), it.point.index, it.time_ms));
        for of_log in all.chunk_by_mut(|one, other| one.chain.log() == other.chain.log()) {
            let mut next_ms = u64::MAX;
            for dated in of_log.iter_mut().rev() {
                dated.time_ms = dated.time_ms.min(next_ms);
                next_ms = dated.time_ms;
            }
        }
        all.sort_by_key(|it| {
            (it.chain.recovery_epoch, it.time_ms, it.point.index, it.point.is_complete)
        });
        all
    }

    /// Returns the chains of one cluster that no restore to the time `keep_ms` ago, or to a later one, needs.
    pub(crate) fn expired(&self, now_ms: u64, keep_ms: u64) -> Vec<&Chain> {
        let timeline = self.timeline();
        let cutoff_ms = now_ms.saturating_sub(keep_ms);
        let last_before =
            timeline.iter().rfind(|it| it.point.is_complete && it.point.time_ms <= cutoff_ms);
        let Some(Dated { chain: kept, .. }) = last_before else { return Vec::new() };
        // If a later point has an earlier time, either may be wrong. So the earlier time counts only while
        // the point's own is in the future.
        let is_old_point = |it: &Dated<'_>| {
            it.point.time_ms <= cutoff_ms || it.point.time_ms > now_ms && it.time_ms <= cutoff_ms
        };
        let is_old = |chain: &&Chain| {
            let mut own = timeline.iter().filter(|it| it.chain.folder == chain.folder);
            let is_from_future = chain.start_ms > now_ms && !chain.points.is_empty();
            (chain.start_ms <= cutoff_ms || is_from_future) && own.all(is_old_point)
        };
        self.0.iter().filter(is_old).filter(|chain| chain.folder != kept.folder).collect()
    }
}
