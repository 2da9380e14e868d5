//! The options of `concoord replica` for the archive.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use concoord_archive::{Listing, Location};
use concoord_server::node::config::{ArchiveSpec, ReplicaConfig};
use concoord_server::storage::stored_class;
use percent_encoding::percent_decode;

use crate::exit::{Exit, Failure};
use crate::options::parse::seconds;
use crate::options::units::retention;
use crate::output::note;

const INTERVAL: Duration = Duration::from_mins(1);
const KEEP: Duration = Duration::from_hours(7 * 24);
const INTERVAL_MAX: Duration = Duration::from_hours(24);

#[derive(Debug, clap::Args)]
pub(crate) struct ArchiveOptions {
    /// Keep a continuous backup in this folder, or in s3://BUCKET/PATH. Give all replicas the same one
    ///
    /// A new replica does not start while it can't use the archive. The archive leaves 1GiB of a
    /// folder's disk free, or a tenth of the disk if that is less.
    ///
    /// For a bucket, AWS_REGION sets the region, AWS_ENDPOINT_URL another provider, and AWS_CA_BUNDLE
    /// further certificate authorities. AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true puts the bucket into the
    /// host name. These four settings may also come from the profile in `~/.aws/config`, the last one as
    /// `addressing_style`. AWS_SERVER_SIDE_ENCRYPTION and AWS_SSE_KMS_KEY_ID let the provider encrypt
    /// the files. The keys that `concoord route53id` has stored are not used.
    #[arg(long, value_name = "URL", conflicts_with = "witness")]
    archive: Option<PathBuf>,
    /// The time between two points of the archive [default: 1m]
    #[arg(long, value_parser = seconds, value_name = "DURATION", requires = "archive")]
    archive_interval: Option<Duration>,
    /// How long the archive keeps each point [default: 7d]
    #[arg(long, value_parser = retention, value_name = "DURATION", requires = "archive")]
    archive_keep: Option<Duration>,
}

impl ArchiveOptions {
    /// A new replica fails unless it can use the archive. A member must start despite an outage, so it
    /// only reports that.
    pub(crate) fn check(&self, data_dir: Option<&Path>) -> Result<Option<ArchiveSpec>, Failure> {
        let Some(location) = self.archive.as_deref().map(location).transpose()? else {
            return Ok(None);
        };
        let interval = self.archive_interval.unwrap_or(INTERVAL);
        let keep = self.archive_keep.unwrap_or(KEEP);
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
        if let Location::Folder(folder) = &location
            && folder.is_relative()
        {
            note(format!("The archive is the folder {}.", absolute(folder)?.display()));
        }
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
        "Only if all replicas of that cluster have lost their data: stop one replica, and run \
         `concoord snapshot restore {location} --pause-jobs --no-serve` with its address and data \
         folder. To start a new cluster instead, give it an empty archive"
    );
    if !config.founders.is_empty() {
        note(format!(
            "The archive has the data of an existing cluster, so this replica waits to join that \
             cluster. This is normal for a new or replaced host. {advice}."
        ));
    } else if config.restore.is_none() && config.bootstrap.is_empty() && config.join_names.is_none()
    {
        return Err(Failure::usage(format!(
            "this archive has the data of an existing cluster. To join that cluster, pass its \
             addresses with -b. {advice}"
        )));
    }
    Ok(())
}

/// Parses a URL. An error of clap would quote it, with any password in it.
pub(crate) fn location(url: &Path) -> Result<Location, Failure> {
    let Some(text) = url.to_str() else { return Ok(Location::Folder(url.into())) };
    let parsed = match text.parse() {
        Ok(Location::Folder(_)) if is_remote(text) => {
            Err("it looks like a folder of another host. Mount that, or begin a local name with ./")
        }
        Ok(Location::Folder(folder)) if text.contains("://") && text.contains('%') => {
            let decoded = percent_decode(folder.as_os_str().as_bytes()).collect();
            Ok(Location::Folder(OsString::from_vec(decoded).into()))
        }
        other => other,
    };
    parsed.map_err(|advice| Failure::usage(format!("the URL of the archive is invalid: {advice}")))
}

/// Whether a text has a form that `scp` takes for another host: `user@host:path`, or `host:/path`.
fn is_remote(text: &str) -> bool {
    let Some((host, path)) = text.split_once(':') else { return false };
    let is_url = path.starts_with("//");
    !is_url && !host.contains('/') && (host.contains('@') || path.starts_with(['/', '~']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_of_a_folder_is_decoded_and_another_host_is_refused() {
        let folder = |text: &str| location(Path::new(text)).ok().map(|it| it.to_string());
        assert_eq!(folder("file:///x/new%20archive").unwrap(), "/x/new archive");
        for text in ["/x/new%20archive", "./backup@nas:archive", "backup-12:00"] {
            assert_eq!(folder(text).unwrap(), text);
        }
        assert_eq!(["backup@nas:archive", "nas:/archive"].map(folder), [None, None]);
    }
}
