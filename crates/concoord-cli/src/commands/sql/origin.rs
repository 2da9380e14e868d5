//! Gets the records that a query needs: from a backup, a closed folder or a running cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use concoord_core::saved_objects::SavedObjects;
use concoord_protocol::message::{Request, TOO_MANY_BACKUPS};

use super::names::Words;
use crate::backup::folder_source::{FolderCopy, FolderOptions};
use crate::backup::source::{AtOption, Source};
use crate::backup::transfer;
use crate::commands::export::saved::{Saved, unread};
use crate::exit::{Exit, Failure};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::seconds;

#[derive(Debug, clap::Args)]
pub(super) struct OriginOptions {
    /// Read a backup, and not a cluster: a file, - for standard input, or the URL of an archive
    #[arg(long, value_name = "FILE", conflicts_with_all = ["boot", "timeout"])]
    backup: Option<PathBuf>,
    #[command(flatten)]
    at: AtOption,
    #[command(flatten)]
    folder: FolderOptions,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// How long the replica may send nothing
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "30s")]
    timeout: Duration,
}

/// The place from which a query gets its records.
pub(super) struct Origin<'a> {
    options: &'a OriginOptions,
    closed_folder: Option<FolderCopy>,
}

impl<'a> Origin<'a> {
    /// Fails if `-b` names a folder that only a replica can read.
    pub(super) fn open(options: &'a OriginOptions) -> Result<Self, Failure> {
        let closed_folder = match options.backup {
            Some(_) => None,
            None => options.folder.copy(options.cluster.folder().as_deref())?,
        };
        Ok(Self { options, closed_folder })
    }

    /// Returns a backup that has at least the classes that the words may name.
    pub(super) fn read(self, words: &Words) -> Result<Saved, Failure> {
        let OriginOptions { backup, at, folder, cluster, timeout } = self.options;
        let key_file = cluster.credentials()?.path();
        if let Some(path) = backup {
            Saved::of(Source::open_with(path, *at, *folder, &key_file)?)
        } else if let Some(copy) = self.closed_folder {
            of_folder(copy, words, &key_file)
        } else {
            of_cluster(cluster, *timeout, words).map_err(|failure| {
                // `db.sql` tries again after this exit code.
                let is_busy = failure.message == TOO_MANY_BACKUPS;
                if is_busy { Failure { exit: Exit::NotReady, ..failure } } else { failure }
            })
        }
    }
}

fn of_folder(mut copy: FolderCopy, words: &Words, key_file: &Path) -> Result<Saved, Failure> {
    let objects = SavedObjects::of(&copy.data.checkpoint, &copy.data.default_class);
    let needed = needed_tables(&objects.map_err(|error| unread("the folder", error))?, words);
    copy.data.checkpoint.content.retain_tables(|table| needed.contains(table));
    Saved::of(Source::of_folder(&copy, key_file)?)
}

fn of_cluster(
    cluster: &ClusterOptions,
    timeout: Duration,
    words: &Words,
) -> Result<Saved, Failure> {
    let mut connection = transfer::connect(cluster, timeout)?;
    let folder = std::env::temp_dir();
    // The first backup has no tables, and only tells the classes. The second one has their records. A
    // third one is needed if an upgrade has added or renamed a class in between.
    let mut requested = BTreeSet::new();
    loop {
        let names = Vec::from_iter(requested.iter().map(String::as_str));
        let request = Request::Tables(names.join(" "));
        let saved =
            Saved::of(Source::request(&mut connection, &request, cluster, timeout, &folder)?)?;
        let needed = needed_tables(&saved.objects, words);
        if needed.is_subset(&requested) {
            return Ok(saved);
        }
        requested = needed;
    }
}

/// Returns the tables of the store that have the classes that the words may name.
fn needed_tables(objects: &SavedObjects, words: &Words) -> BTreeSet<String> {
    let classes = words.classes(&objects.interfaces());
    classes.iter().map(|it| objects.table_of(&it.class).to_owned()).collect()
}
