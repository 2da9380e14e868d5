//! The files of an archive: missing, renamed, cut, changed, or changed with a correct checksum.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use concoord_archive::{Files, Listing, Reader, StateFacts, Writer};
use concoord_auth::KeyRing;
use concoord_protocol::view::ClusterId;
use concoord_store::{Checkpoint, Store, Summary, Tables};

use super::input::Input;
use super::token::KEY;

/// The part that is no record, and the tables.
type State = (Bytes, Vec<(String, Summary)>);

#[derive(Clone, Default)]
struct Memory(Arc<Mutex<BTreeMap<String, Bytes>>>);

/// Each point of an intact archive is restored. After any damage, a point gives exactly its state,
/// is refused, or has no signer. A reader without keys gets forged content, and must not panic.
pub fn run(bytes: &[u8]) {
    let (mut input, files) = (Input::new(bytes), Memory::default());
    let states = write(&mut input, &files);
    let intact = files.lock().clone();
    for _ in 0..input.below(4) {
        damage(&mut input, &mut files.lock());
    }
    let (listing, keys) = (Listing::read(&files, "").unwrap(), KeyRing::new(KEY.clone(), vec![]));
    let mut genuine = 0;
    for (chain, point) in listing.points().into_iter().filter(|it| it.1.is_complete) {
        for keys in [Some(&keys), None] {
            let store = Store::in_memory();
            let reader = Reader { files: &files, keys, store: &store, progress: &drop };
            let checked = reader.check(chain, point);
            let Ok(restored) = reader.restore(chain, point) else { continue };
            assert!(checked.is_ok());
            if restored.signer.is_some() {
                let state = state_of(restored.state, &restored.tables);
                assert_eq!(Some(&state), states.get(&point.index));
                genuine += 1;
            }
        }
    }
    assert!(genuine == states.len() || *files.lock() != intact);
}

/// Archives some checkpoints. Returns their states by their indexes.
fn write(input: &mut Input<'_>, files: &Memory) -> BTreeMap<u64, State> {
    let (store, mut tables, mut states) = (Store::in_memory(), Tables::new(), BTreeMap::new());
    let keep = Duration::from_secs(1);
    let mut writer =
        Writer::new(Box::new(files.clone()), Arc::new(|| Ok(())), keep).with_part_bytes(48);
    for index in (1..).take(1 + input.below(4)) {
        let mut checkpoint = Checkpoint { index, ..Checkpoint::default() };
        tables.remove(&input.below(8).to_string());
        for _ in 0..input.below(6) {
            let (table, key) = (input.below(3).to_string(), input.below(20).to_string());
            tables.entry(table.clone()).or_default();
            let changes = checkpoint.changes.of(&table);
            match input.below(6) {
                0 => changes.clear(key),
                1 => changes.delete(key),
                _ => changes.put(key, index, vec![input.byte(); input.below(16)]),
            }
        }
        checkpoint.state = (u64::from(input.byte())..150).flat_map(u64::to_le_bytes).collect();
        checkpoint.tables = tables.clone();
        store.commit(&checkpoint).unwrap();
        writer.write(&store, &KEY, index, |head| facts_at(head.index)).unwrap();
        states.insert(index, state_of(checkpoint.state, &tables));
    }
    states
}

const fn facts_at(index: u64) -> StateFacts {
    StateFacts {
        cluster: ClusterId(7),
        recovery_epoch: 0,
        class: String::new(),
        calls: index,
        time_ms: index,
        is_paused: false,
    }
}

fn state_of(state: Bytes, tables: &Tables) -> State {
    (state, tables.iter().map(|(name, table)| (name.clone(), table.summary())).collect())
}

fn damage(input: &mut Input<'_>, files: &mut BTreeMap<String, Bytes>) {
    let Some(mut name) = files.keys().nth(input.below(files.len())).cloned() else { return };
    let mut content = files.remove(&name).unwrap().to_vec();
    let at = input.below(content.len());
    match input.below(4) {
        0 => return,
        1 => content.truncate(at),
        2 => {
            content.iter_mut().skip(at).take(input.below(64)).for_each(|byte| *byte = input.byte());
        }
        _ => {
            let (chain, _) = name.rsplit_once('/').unwrap();
            let [number, parent, time, index] = [(); 4].map(|()| input.any_number());
            name = match input.below(2) {
                0 => format!("{chain}/{number:06}-{parent:06}.part"),
                _ => format!(
                    "{chain}/{number:06}-{parent:06}-{time}-{index}-{}.point",
                    content.len()
                ),
            };
        }
    }
    if input.below(2) == 0
        && let Some((covered, checksum)) = content.split_last_chunk_mut()
    {
        let (_, in_cluster) = name.split_once('/').unwrap();
        *checksum = crc32c::crc32c(&[in_cluster.as_bytes(), covered].concat()).to_le_bytes();
    }
    files.insert(name, content.into());
}

impl Memory {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.0.lock().unwrap()
    }
}

impl Files for Memory {
    fn put(&self, name: &str, content: Bytes) -> io::Result<()> {
        self.lock().insert(name.into(), content);
        Ok(())
    }

    fn get(&self, name: &str, _: u64) -> io::Result<Bytes> {
        Ok(self.lock().get(name).cloned().ok_or(io::ErrorKind::NotFound)?)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let files = self.lock().clone().into_iter().filter(|(name, _)| name.starts_with(folder));
        Ok(files.map(|(name, content)| (name, content.len() as u64)).collect())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.lock().remove(name);
        Ok(())
    }
}
