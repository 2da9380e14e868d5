//! Archives of a store in memory, whose files fail by a seed.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use concoord_auth::{ClusterKey, KeyStore};
use concoord_protocol::view::ClusterId;
use concoord_store::{Checkpoint, Store, Table, Tables};

use crate::{
    ArchiveError, Chain, Files, Listing, Location, Point, Reader, StateFacts, Writer, format,
};

const KEEP_MS: u64 = 70;

type State = (Bytes, BTreeMap<(String, Bytes), Bytes>);

#[derive(Default)]
struct Place {
    files: BTreeMap<String, Bytes>,
    random: u64,
    failing_percent: u64,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Place>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Place> {
        self.0.lock().unwrap()
    }

    fn below(&self, limit: u64) -> u64 {
        let mut place = self.lock();
        place.random = place.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (place.random >> 33) % limit
    }

    /// May fail before the change, or after it.
    fn change(&self, change: impl FnOnce(&mut BTreeMap<String, Bytes>)) -> io::Result<()> {
        let fails = self.below(100) < self.lock().failing_percent;
        if !fails || self.below(2) == 0 {
            change(&mut self.lock().files);
        }
        if fails { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }
}

impl Files for Shared {
    fn put(&self, name: &str, content: Bytes) -> io::Result<()> {
        self.change(|files| {
            assert!(files.insert(name.into(), content).is_none(), "{name} is used twice");
        })
    }

    fn get(&self, name: &str, _: u64) -> io::Result<Bytes> {
        Ok(self.lock().files.get(name).cloned().ok_or(io::ErrorKind::NotFound)?)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let files =
            self.lock().files.clone().into_iter().filter(|(name, _)| name.starts_with(folder));
        Ok(files.map(|(name, content)| (name, content.len() as u64)).collect())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.change(|files| drop(files.remove(name)))
    }
}

/// A store whose checkpoints are one millisecond apart.
struct World {
    files: Shared,
    keys: KeyStore,
    store: Store,
    tables: Tables,
    states: BTreeMap<u64, State>,
    now: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let keys =
            KeyStore::load_or_create(&tempfile::tempdir().unwrap().path().join("key")).unwrap();
        let files = Shared(Arc::new(Place { random: seed, ..Place::default() }.into()));
        Self {
            files,
            keys,
            store: Store::in_memory(),
            tables: Tables::new(),
            states: BTreeMap::new(),
            now: 100,
        }
    }

    fn writer(&self) -> Writer {
        Writer::new(
            Box::new(self.files.clone()),
            Arc::new(|| Ok(())),
            Duration::from_millis(KEEP_MS),
        )
        .with_part_bytes(1 << 10)
    }

    fn change(&mut self) {
        self.now += 1;
        let below = |limit| self.files.below(limit);
        let name = || format!("table{}", below(3));
        match below(20) {
            0 => drop(self.tables.insert(name(), Table::default())),
            1 => drop(self.tables.remove(&name()).map(|table| self.tables.insert(name(), table))),
            _ => {}
        }
        let mut checkpoint = Checkpoint { index: self.now, ..Checkpoint::default() };
        for _ in 0..below(20) {
            let (name, key) = (name(), below(30).to_string());
            self.tables.entry(name.clone()).or_default();
            let changes = checkpoint.changes.of(&name);
            match below(12) {
                0 => changes.clear(key),
                1 | 2 => changes.delete(key),
                _ => changes.put(
                    key,
                    self.now * below(2),
                    vec![below(256) as u8; below(300) as usize],
                ),
            }
        }
        checkpoint.state = (below(40)..300).flat_map(u64::to_le_bytes).collect();
        checkpoint.tables = self.tables.clone();
        self.store.commit(&checkpoint).unwrap();
        self.states.insert(self.now, state_of(&self.store, &self.tables, checkpoint.state));
    }

    fn write(&self, writer: &mut Writer) -> Result<Option<u64>, ArchiveError> {
        self.write_at(writer, self.now, |index| index)
    }

    /// `time_of` gives the cluster's time at an index.
    fn write_at(
        &self,
        writer: &mut Writer,
        now_ms: u64,
        time_of: impl Fn(u64) -> u64,
    ) -> Result<Option<u64>, ArchiveError> {
        writer.write(&self.store, self.keys.ring().primary(), now_ms, |head| StateFacts {
            cluster: ClusterId(7),
            recovery_epoch: 0,
            class: String::new(),
            calls: head.index,
            time_ms: time_of(head.index),
            is_paused: false,
        })
    }

    fn advance(&mut self, writer: &mut Writer, points: u64) {
        for _ in 0..points {
            self.change();
            self.write(writer).unwrap();
        }
    }

    fn listing(&self) -> Listing {
        Listing::read(&self.files, "").unwrap()
    }

    /// Returns whether the point is signed. A wrong state fails the test.
    fn restore(
        &self,
        (chain, point): (&Chain, Point),
        progress: &dyn Fn(u64),
    ) -> Result<bool, ArchiveError> {
        let store = &Store::in_memory();
        let reader = Reader { files: &self.files, keys: Some(self.keys.ring()), store, progress };
        let restored = reader.restore(chain, point).map_err(|(_, error)| error)?;
        assert_eq!(
            Some(&state_of(store, &restored.tables, restored.state)),
            self.states.get(&point.index)
        );
        Ok(restored.signer.is_some())
    }
}

fn state_of(store: &Store, tables: &Tables, state: Bytes) -> State {
    let (reader, mut records) = (store.reader().unwrap(), BTreeMap::new());
    for (name, table) in tables {
        records.extend(
            reader
                .values(table, b"")
                .map(Result::unwrap)
                .map(|(key, it)| ((name.clone(), key), it)),
        );
    }
    (state, records)
}

#[test]
fn each_kept_point_restores_despite_two_writers_outages_and_interrupted_pruning() {
    check_kept_points(0..4);
}

#[test]
#[ignore = "it belongs to `make test-long`"]
fn each_kept_point_restores_with_more_seeds() {
    check_kept_points(4..20);
}

fn check_kept_points(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let (mut world, mut confirmed) = (World::new(seed), Vec::new());
        let mut writers = [world.writer(), world.writer()];
        for round in 0..200 {
            world.files.lock().failing_percent = if (140..160).contains(&round) { 100 } else { 10 };
            world.change();
            let writer = writers.get_mut(usize::from(world.files.below(4) == 0)).unwrap();
            match world.files.below(20) {
                0 => *writer = world.writer(),
                1..6 => drop(writer.prune(world.now, || world.files.below(30) > 0)),
                _ => confirmed.extend(world.write(writer).unwrap_or_default()),
            }
            assert!(world.listing().points().iter().all(|(_, it)| it.is_complete), "seed {seed}");
        }
        let listing = world.listing();
        let kept = Vec::from_iter(listing.points().iter().map(|(_, it)| it.index));
        let cutoff = world.now - KEEP_MS;
        assert!(
            confirmed.iter().filter(|it| **it > cutoff).all(|it| kept.contains(it)),
            "seed {seed}"
        );
        assert!(
            kept.iter().rfind(|it| **it <= cutoff) >= confirmed.iter().rfind(|it| **it <= cutoff),
            "seed {seed}"
        );
        assert!(kept.first() > confirmed.first(), "seed {seed}");
        for point in listing.points() {
            assert!(world.restore(point, &drop).unwrap(), "seed {seed}");
        }
    }
}

#[test]
fn each_point_restores_although_leaders_continue_the_chains_of_each_other() {
    let mut continued = 0;
    for seed in 0..20 {
        let mut world = World::new(seed);
        let mut writers = [world.writer(), world.writer(), world.writer()];
        world.files.lock().failing_percent = 10;
        for term in 1..12 {
            writers.rotate_left(1);
            let [leader, follower, deposed] = &mut writers;
            leader.take_over(term);
            for _ in 0..world.files.below(6) {
                (0..=world.files.below(3)).for_each(|_| world.change());
                drop(world.write(leader));
                follower.stand_by(&world.store).unwrap();
                // The last leader may not know of its successor yet.
                if world.files.below(4) == 0 {
                    drop(world.write(deposed));
                }
                if world.files.below(8) == 0 {
                    drop(leader.prune(world.now, || true));
                }
            }
        }
        for (chain, point) in world.listing().points() {
            assert!(world.restore((chain, point), &drop).unwrap(), "seed {seed}");
            continued += u64::from(point.parent > 0 && point.number > 1000 + point.parent);
        }
    }
    assert!(continued > 40, "{continued}");
}

#[test]
fn new_leader_continues_only_the_points_of_earlier_terms() {
    let mut world = World::new(5);
    let mut first = world.writer();
    world.advance(&mut first, 3);
    let mut next = world.writer();
    next.stand_by(&world.store).unwrap();
    let mut late = world.writer();
    world.change();
    for (term, writer) in [(2, &mut late), (3, &mut next)] {
        writer.take_over(term);
    }
    world.write(&mut next).unwrap();
    let listing = world.listing();
    let (chain, last) = listing.points().pop().unwrap();
    assert_eq!((listing.0.len(), last.parent), (1, 3));
    assert!(world.restore((chain, last), &drop).unwrap());
    // The writer of term 2 must start a new chain. If it continued the chain of term 3, its points
    // would get lower numbers than the point that they follow.
    world.write(&mut late).unwrap();
    assert_eq!(world.listing().0.len(), 2);
}

#[test]
fn a_missing_cut_changed_or_swapped_file_is_an_error() {
    let mut world = World::new(1);
    world.advance(&mut world.writer(), 6);
    let (listing, files) = (world.listing(), world.files.lock().files.clone());
    assert!(files.keys().any(|name| name.ends_with(".part")));
    for ((name, content), other) in files.iter().zip(files.values().cycle().skip(1)) {
        let mut changed = content.to_vec();
        *changed.get_mut(content.len() / 2).unwrap() ^= 1;
        for bad in [
            None,
            Some(Bytes::new()),
            Some(content.slice(..content.len() - 1)),
            Some(changed.into()),
            Some(other.clone()),
        ] {
            let others = files.clone().into_iter().filter(|(it, _)| it != name);
            world.files.lock().files = others.chain(bad.map(|bad| (name.clone(), bad))).collect();
            let error = world.restore(listing.points().pop().unwrap(), &drop).unwrap_err();
            assert!(error.to_string().contains(name), "{error}");
        }
    }
}

#[test]
fn one_file_of_another_key_makes_a_point_unsigned() {
    let mut world = World::new(1);
    world.advance(&mut world.writer(), 4);
    let files = world.files.lock().files.clone();
    for (name, content) in &files {
        let encoded = content.slice(..content.len() - format::SEAL_BYTES as usize);
        world.files.lock().files = files.clone();
        world
            .files
            .lock()
            .files
            .insert(name.clone(), format::seal(name, &encoded, &ClusterKey::generate()).unwrap());
        assert!(!world.restore(world.listing().points().pop().unwrap(), &drop).unwrap());
    }
}

#[test]
fn a_changed_file_with_a_right_checksum_is_forged() {
    let world = World::new(1);
    let mut file =
        format::seal("a/b", &format::encode(&7_u8), world.keys.ring().primary()).unwrap().to_vec();
    *file.get_mut(9).unwrap() = 8;
    file.truncate(file.len() - 4);
    file.extend(crc32c::crc32c_append(crc32c::crc32c(b"a/b"), &file).to_le_bytes());
    assert_eq!(format::open::<u8>("a/b", &file, None).unwrap(), (8, None));
    assert!(matches!(
        format::open::<u8>("a/b", &file, Some(world.keys.ring())),
        Err(ArchiveError::Forged(_))
    ));
}

#[test]
fn pruning_during_a_restore_is_an_error() {
    let mut world = World::new(2);
    let mut writer = world.writer();
    world.advance(&mut writer, 100);
    let prune = |_| assert!(writer.prune(world.now, || true).unwrap());
    let restored = world.restore(world.listing().points().remove(5), &prune);
    assert!(matches!(restored, Err(ArchiveError::Missing(_))));
}

#[test]
fn a_gap_starts_a_new_chain_even_without_changes() {
    let mut world = World::new(3);
    let mut writer = world.writer();
    world.advance(&mut writer, 3);
    assert!(writer.check_chain().unwrap());
    world.files.lock().files.pop_first();
    assert!(!writer.check_chain().unwrap());
    world.write(&mut writer).unwrap();
    assert!(world.restore(world.listing().points().pop().unwrap(), &drop).unwrap());
}

#[test]
fn an_idle_archive_shrinks_to_its_last_state_and_keeps_that() {
    let mut world = World::new(4);
    let mut writer = world.writer();
    world.advance(&mut writer, 30);
    let mut idle = || {
        world.now += 10 * KEEP_MS;
        world.write(&mut writer).unwrap();
        writer.prune(world.now, || true).unwrap();
        world.files.lock().files.clone()
    };
    assert_eq!(idle(), idle());
    assert_eq!(
        Vec::from_iter(world.listing().points().iter().map(|(_, it)| (it.index, it.parent))),
        [(130, 0)]
    );
}

#[test]
fn points_from_before_a_reset_of_the_time_are_kept_as_long_as_others() {
    let mut world = World::new(5);
    let mut writer = world.writer();
    let mut advance = |world: &mut World, points: u64, ahead_ms: u64| {
        for _ in 0..points {
            world.change();
            world.write_at(&mut writer, world.now + ahead_ms, |index| index + ahead_ms).unwrap();
            writer.prune(world.now, || true).unwrap();
        }
        Vec::from_iter(world.listing().points().iter().map(|(_, it)| it.index))
    };
    advance(&mut world, 10, 0);
    let before = advance(&mut world, 10, 100 * KEEP_MS);
    let after = advance(&mut world, 10, 0);
    assert!(after.starts_with(&before) && after.is_sorted(), "{after:?}");
    let later = advance(&mut world, 2 * KEEP_MS, 0);
    assert!(later.first() > before.last(), "{later:?}");
}

#[test]
fn points_with_too_early_a_time_make_no_others_expire() {
    let mut world = World::new(6);
    let mut writer = world.writer();
    world.advance(&mut writer, 20);
    let right = world.listing().points().len();
    for _ in 0..20 {
        world.change();
        world.write_at(&mut writer, world.now - 100, |index| index - 100).unwrap();
    }
    world.advance(&mut writer, 1);
    writer.prune(world.now, || true).unwrap();
    assert_eq!(world.listing().points().iter().filter(|(_, it)| it.index <= 120).count(), right);
}

#[test]
fn urls_name_a_folder_or_a_bucket() {
    for (text, shown) in
        [("a/b/", "a/b"), ("file:///a", "/a"), ("S3://a/b/c/", "s3://a/b/c"), ("s3://a", "s3://a")]
    {
        assert_eq!(text.parse::<Location>().unwrap().to_string(), shown);
    }
    for text in [
        "",
        "s3://",
        "s3:/a",
        "s3://id:secret@a",
        "s3://a/b?region=x",
        "gs://a",
        "https://a/b",
        "file://a/b",
    ] {
        assert!(text.parse::<Location>().is_err(), "{text}");
    }
}
