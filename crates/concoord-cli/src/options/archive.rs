//! The options of `concoord replica` for the archive.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use concoord_archive::{Listing, Location};
use concoord_server::node::config::{ArchiveSpec, ReplicaConfig};
use concoord_server::storage::stored_class;

use crate::exit::{Exit, Failure};
use crate::options::parse::seconds;
use crate::output::note;

const INTERVAL: Duration = Duration::from_mins(1);
const KEEP: Duration = Duration::from_hours(7 * 24);
const INTERVAL_MAX: Duration = Duration::from_hours(24);

#[derive(Debug, clap::Args)]
pub(crate) struct ArchiveOptions {
    /// Keep a continuous backup in this folder, or in s3://BUCKET/PATH. Give all replicas the same one
    #[arg(long, value_name = "URL", conflicts_with = "witness")]
    archive: Option<PathBuf>,
    /// The time between two points of the archive [default: 1m]
    #[arg(long, value_parser = seconds, value_name = "DURATION", requires = "archive")]
    archive_interval: Option<Duration>,
    /// How long the archive keeps each point [default: 7d]
    #[arg(long, value_parser = seconds, value_name = "DURATION", requires = "archive")]
    archive_keep: Option<Duration>,
}

impl ArchiveOptions {
    /// A new replica fails unless it can use the archive. A member must start despite an outage, so it
    /// only reports that.
    pub(crate) fn check(&self, data_dir: Option<&Path>) -> Result<Option<ArchiveSpec>, Failure> {
        let Some(location) = self.archive.as_deref().map(location).transpose()? else {
            return Ok(None);
        };
        let (interval, keep) =
            (self.archive_interval.unwrap_or(INTERVAL), self.archive_keep.unwrap_or(KEEP));
        if interval > INTERVAL_MAX || keep < interval {
            let text = "--archive-interval is at most 1d, and at most --archive-keep. A number without a unit is seconds";
            return Err(Failure::usage(text));
        }
        let is_id = |name: &str| name.len() == 16 && name.bytes().all(|it| it.is_ascii_hexdigit());
        if location.to_string().rsplit('/').next().is_some_and(is_id) {
            return Err(Failure::usage(
                "--archive ends with the id of a cluster: name the folder above it",
            ));
        }
        let absolute = |path: &Path| std::path::absolute(path).map_err(Failure::failed);
        if let (Location::Folder(folder), Some(data)) = (&location, data_dir)
            && absolute(folder)?.starts_with(absolute(data)?)
        {
            return Err(Failure::usage("the archive must be outside of the data folder"));
        }
        let unusable = |error| {
            Failure::new(Exit::Storage, format!("the archive {location} can't be used: {error}"))
        };
        let has_cluster =
            data_dir.and_then(stored_class).is_none() && probe(&location).map_err(unusable)?;
        Ok(Some(ArchiveSpec { location, interval, keep, has_cluster }))
    }
}

/// Tries to write to an archive. Returns whether it has a point.
fn probe(location: &Location) -> io::Result<bool> {
    let files = location.open(Arc::new(|| Ok(())))?;
    concoord_archive::probe(&*files)?;
    Ok(!Listing::read(&*files, "")?.points().is_empty())
}

/// After the loss of all disks, an empty cluster would pass for the service that is in the archive.
pub(crate) fn refuse_empty_cluster(config: &ReplicaConfig) -> Result<(), Failure> {
    let Some(ArchiveSpec { location, has_cluster: true, .. }) = &config.archive else {
        return Ok(());
    };
    let advice = format!(
        "If all replicas have lost their data, stop one, and run `concoord snapshot restore \
         {location} --pause-jobs --no-serve` with its address and data folder. A new cluster needs \
         another archive"
    );
    if !config.founders.is_empty() {
        note(format!(
            "The archive belongs to a cluster, so this replica waits to join it. {advice}."
        ));
    } else if config.restore.is_none() && config.bootstrap.is_empty() && config.join_names.is_none()
    {
        return Err(Failure::usage(format!(
            "the archive belongs to a cluster: join it with -b. {advice}"
        )));
    }
    Ok(())
}

/// Parses a URL. An error of clap would quote it, with any password in it.
pub(crate) fn location(url: &Path) -> Result<Location, Failure> {
    let parsed = url.to_str().map_or_else(|| Ok(Location::Folder(url.into())), str::parse);
    parsed.map_err(|advice| Failure::usage(format!("the URL of the archive is invalid: {advice}")))
}
