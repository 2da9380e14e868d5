//! An archive that a command reads: chooses a point, and makes a backup file of it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter};
use std::path::Path;
use std::sync::Arc;

use concoord_archive::{
    ArchiveError, Chain, Interrupt, Listing, Location, Patient, Point, Reader, Restored,
};
use concoord_auth::{KeyRing, KeyStore};
use concoord_core::format::durable::{Content, Snapshot};
use concoord_core::format::snapshot_file;
use concoord_protocol::view::ClusterId;
use concoord_server::date::{timestamp, wall_ms};
use concoord_server::observe::escape;
use concoord_store::Store;

use crate::backup::scratch_store::{no_room, scratch_store};
use crate::backup::transfer::{BUFFER_BYTES, progress};
use crate::exit::{Exit, Failure};
use crate::options::archive::location;
use crate::output::note;
use crate::text::time::ago;
use crate::text::time::utc;

/// How far the clock of a leader may be ahead of this one.
const CLOCK_SKEW_MS: u64 = 300_000;

pub(crate) struct Opened {
    location: Location,
    files: Patient,
    keys: Option<KeyRing>,
    /// It has a point.
    pub(crate) listing: Listing,
}

/// Formats the time of a point, so that `--at` finds it again.
pub(crate) fn time_of(point: Point) -> String {
    format!("{:.3}", timestamp(point.time_ms))
}

fn keys_in(file: &Path) -> Option<KeyRing> {
    Some(KeyStore::load(file).ok()?.ring().clone())
}

fn note_delay(error: Option<&io::Error>) {
    if let Some(error) = error {
        note(format!("Trying again: {}", escape::line(&error.to_string())));
    }
}

impl Opened {
    pub(crate) fn new(url: &Path, key_file: Option<&Path>) -> Result<Self, Failure> {
        let location = location(url)?;
        let unread =
            |error| Failure::failed(format!("the archive {location} can't be read: {error}"));
        let interrupt: Interrupt = Arc::new(|| Ok(()));
        let files = location.open(Arc::clone(&interrupt)).map_err(unread)?;
        // A wrong address must fail at once. So only the later requests are repeated.
        let listing = Listing::read(&*files, "").map_err(unread)?;
        let files = Patient { files, interrupt, report: Box::new(note_delay) };
        if listing.points().is_empty() {
            return Err(Failure::failed(format!(
                "{location} can't be read: it is neither a backup file nor an archive that contains \
                 a backup. Name a file from `concoord snapshot save`, or the replicas' --archive"
            )));
        }
        Ok(Self { location, files, keys: key_file.and_then(keys_in), listing })
    }

    /// Also accepts the signatures of the keys in this file, if it exists.
    pub(crate) fn add_keys(&mut self, file: &Path) {
        let Some(added) = keys_in(file) else { return };
        let all = self.keys.iter().chain([&added]).flat_map(KeyRing::keys);
        self.keys = Some(KeyRing::new(added.primary().clone(), all.cloned().collect()));
    }

    pub(crate) fn unreadable(&self, error: &io::Error) -> Failure {
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        let is_bucket = matches!(self.location, Location::S3(..));
        let advice = if is_denied && is_bucket { ". The keys need s3:GetObject" } else { "" };
        Failure::failed(format!("{} can't be read: {error}{advice}", self.location))
    }

    pub(crate) fn reader<'a>(&'a self, store: &'a Store, progress: &'a dyn Fn(u64)) -> Reader<'a> {
        Reader { files: &self.files, keys: self.keys.as_ref(), store, progress }
    }

    /// Returns a temporary backup of the last point at or before a time, and the key that has signed it.
    /// If the cluster `preferred` has such a point, the points of other clusters are ignored.
    pub(crate) fn to_backup(
        &self,
        at_ms: Option<u64>,
        preferred: Option<ClusterId>,
    ) -> Result<(File, Option<String>), Failure> {
        let (chain, point) = self.choose(at_ms, preferred)?;
        note(format!(
            "Using the point of {} ({}), entry {}.",
            time_of(point),
            ago(point.time_ms),
            point.index
        ));
        let (scratch, bar) =
            (scratch_store()?, progress(chain.path_to(point).iter().map(|it| it.bytes).sum()));
        let Restored { metadata, term, state, tables, signer } =
            match self.reader(&scratch, &|it| bar.inc(it)).restore(chain, point) {
                Ok(restored) => restored,
                Err((_, ArchiveError::Store(error))) => return Err(no_room(error)),
                Err((_, ArchiveError::Files(error))) => return Err(self.unreadable(&error)),
                Err((bad, error)) => return Err(self.unusable(bad, &error.to_string())),
            };
        bar.reset();
        bar.set_length(tables.values().map(|table| table.summary().bytes).sum());
        let content = Content::Tables(scratch.view(tables).map_err(no_room)?);
        let snapshot = Snapshot { index: point.index, term, state, content };
        let mut file =
            BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile().map_err(no_room)?);
        snapshot_file::write(&metadata, &snapshot, &mut bar.wrap_write(&mut file))
            .map_err(no_room)?;
        bar.finish_and_clear();
        Ok((file.into_inner().map_err(no_room)?, signer))
    }

    /// It never guesses: the later of two clusters may be a copy for a test.
    fn choose(
        &self,
        at_ms: Option<u64>,
        preferred: Option<ClusterId>,
    ) -> Result<(&Chain, Point), Failure> {
        let mut points = self.listing.points();
        let preferred = preferred.map(|cluster| cluster.to_string());
        let is_preferred = |chain: &Chain| Some(chain.cluster()) == preferred.as_deref();
        let is_early_enough = |point: &Point| at_ms.is_none_or(|at| point.time_ms <= at);
        if points.iter().any(|(chain, point)| is_preferred(chain) && is_early_enough(point)) {
            points.retain(|(chain, _)| is_preferred(chain));
        }
        let mut clusters = BTreeMap::new();
        if let Some(&(chain, point)) = points.iter().rfind(|(_, it)| Some(it.time_ms) == at_ms) {
            // After a `clock reset`, later points of its log have earlier times.
            points.retain(|(other, it)| other.log() != chain.log() || it.index <= point.index);
        } else if let Some(at) = at_ms.filter(|at| *at > wall_ms() + CLOCK_SKEW_MS) {
            return Err(Failure::usage(format!("--at is in the future: {}", utc(at))));
        }
        let at_ms = at_ms.unwrap_or(u64::MAX);
        for (chain, point) in &points {
            clusters.entry(chain.cluster()).or_insert((*point, *point)).1 = *point;
        }
        let lines = clusters.iter().map(|(cluster, (first, last))| {
            format!(
                "\n  {} to {}  {}/{}",
                time_of(*first),
                time_of(*last),
                self.location,
                escape::line(cluster)
            )
        });
        let mut lines = Vec::from_iter(lines);
        lines.sort();
        if clusters.values().filter(|(first, _)| first.time_ms <= at_ms).count() > 1 {
            return Err(Failure::usage(format!(
                "several clusters have used this archive. Name one:{}",
                lines.concat()
            )));
        }
        let mut earlier = points.into_iter().filter(|(_, point)| point.time_ms <= at_ms);
        match earlier.next_back() {
            Some((chain, point))
                if let Some((other, _)) = earlier.find(|(other, it)| {
                    other.recovery_epoch != chain.recovery_epoch && it.time_ms > point.time_ms
                }) =>
            {
                Err(Failure::usage(format!(
                    "both sides of a `force-solo` have used this archive. Move the folders of the \
                     abandoned one away: their names begin with {}- or with {}-",
                    other.recovery_epoch, chain.recovery_epoch
                )))
            }
            Some(found) if found.1.is_complete => Ok(found),
            Some((chain, point)) => {
                Err(self.unusable(point, &format!("a file in {} is missing or cut", chain.folder)))
            }
            None => {
                let text = format!(
                    "the archive has no point up to {:.0}. It covers:{}",
                    timestamp(at_ms),
                    lines.concat()
                );
                Err(Failure::new(Exit::Missing, text))
            }
        }
    }

    fn unusable(&self, bad: Point, reason: &str) -> Failure {
        let earlier = self
            .listing
            .points()
            .into_iter()
            .rfind(|(_, it)| it.is_complete && it.time_ms < bad.time_ms);
        let advice =
            earlier.map(|(_, it)| format!(". Try --at {}", time_of(it))).unwrap_or_default();
        Failure::failed(format!("the point can't be restored: {}{advice}", escape::line(reason)))
    }
}
