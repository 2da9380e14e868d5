//! `concoord archive`: lists and verifies the points of an archive.

use std::path::PathBuf;

use concoord_archive::{ArchiveError, Chain, Point};
use concoord_protocol::quota::Size;
use serde_json::{Value as Json, json};

use crate::backup::opened_archive::{Opened, time_of};
use crate::backup::scratch_store::{no_room, scratch_store};
use crate::exit::{EXIT_CODES, Failure};
use crate::options::cluster::{KeyOption, file_of_removed_keys};
use crate::output::{grouped, say_result, table};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show the times that an archive covers, with a line for each full backup and its increments
    #[command(after_long_help = EXIT_CODES)]
    List {
        #[command(flatten)]
        source: Source,
        /// Show each point. JSON always has them
        #[arg(long)]
        points: bool,
    },
    /// Read all files, check their signatures, and build the states
    #[command(after_long_help = EXIT_CODES)]
    Verify {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        key: KeyOption,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Source {
    /// The value of --archive: a folder, or s3://BUCKET/PATH
    url: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::List { source, points } => {
            list(&Opened::new(&source.url, None)?, *points, source.json);
            Ok(())
        }
        Command::Verify { source, key } => {
            let key_file = key.credentials().path();
            let mut archive = Opened::new(&source.url, Some(&key_file))?;
            // This runs no code of a backup, so it may trust more keys than a restore does.
            archive.add_keys(&file_of_removed_keys(&key_file));
            verify(&archive, source.json)
        }
    }
}

fn list(archive: &Opened, shows_points: bool, as_json: bool) {
    let points = archive.listing.points();
    let json = points.iter().map(|(chain, point)| {
        json!({
            "time": time_of(*point),
            "index": point.index,
            "full": point.parent == 0,
            "bytes": point.bytes,
            "complete": point.is_complete,
            "chain": chain.folder,
        })
    });
    let of_point = |(chain, it): &(&Chain, Point)| {
        let kind = if !it.is_complete {
            "INCOMPLETE"
        } else if it.parent == 0 {
            "full"
        } else {
            "increment"
        };
        [
            time_of(*it),
            it.index.to_string(),
            kind.into(),
            Size(it.bytes).to_string(),
            chain.cluster().into(),
        ]
    };
    let of_chain = |chain: &Chain| {
        let points = || chain.points.values().copied();
        let count = match points().filter(|it| !it.is_complete).count() {
            0 => grouped(points().len() as u64),
            bad => format!("{}, {bad} INCOMPLETE", points().len()),
        };
        let size = Size(chain.files.values().sum()).to_string();
        Some([
            time_of(points().next()?),
            time_of(points().next_back()?),
            count,
            size,
            chain.cluster().into(),
        ])
    };
    let (head, rows): (_, Vec<_>) = if shows_points {
        (["TIME", "ENTRY", "KIND", "SIZE", "CLUSTER"], points.iter().map(of_point).collect())
    } else {
        (
            ["FROM", "TO", "POINTS", "SIZE", "CLUSTER"],
            archive.listing.0.iter().filter_map(of_chain).collect(),
        )
    };
    let rows = Vec::from_iter([head.map(String::from)].into_iter().chain(rows).map(Vec::from));
    say_result(as_json, &Json::from_iter(json), &table(&rows));
}

fn verify(archive: &Opened, as_json: bool) -> Result<(), Failure> {
    let points = archive.listing.points();
    let (progress, mut problems) =
        (crate::backup::transfer::progress(points.iter().map(|it| it.1.bytes).sum()), Vec::new());
    let mut unsigned = 0;
    for chain in &archive.listing.0 {
        let (complete, others): (Vec<Point>, _) =
            chain.points.values().partition(|it| it.is_complete);
        let mut report = |point, text: &str| {
            let last = chain.points.values().next_back().copied().unwrap_or(point);
            problems.push(format!("{} to {}: {text}", time_of(point), time_of(last)));
        };
        if let Some(&first) = others.first() {
            report(first, &format!("a file in {} is missing or cut", chain.folder));
        }
        let (Some(&first), Some(&last)) = (complete.first(), complete.last()) else { continue };
        let (scratch, advance, path) =
            (scratch_store()?, |bytes| progress.inc(bytes), chain.path_to(last));
        let reader = archive.reader(&scratch, &advance);
        // A point has no successor if its upload seemed to fail.
        let ends = complete
            .iter()
            .filter(|it| path.binary_search_by_key(&it.number, |it| it.number).is_err());
        for &end in ends {
            match reader.check(chain, end) {
                Ok(()) => {}
                Err(ArchiveError::Store(error)) => return Err(no_room(error)),
                Err(ArchiveError::Files(error)) => return Err(archive.unreadable(&error)),
                Err(error) => report(end, &error.to_string()),
            }
        }
        match reader.restore(chain, last) {
            Ok(restored) if restored.signer.is_some() => {}
            Ok(_) => {
                unsigned += 1;
                report(first, &format!("none of your keys has signed {}: use --key", chain.folder));
            }
            Err((_, ArchiveError::Store(error))) => return Err(no_room(error)),
            Err((_, ArchiveError::Files(error))) => return Err(archive.unreadable(&error)),
            Err((point, error)) => report(point, &error.to_string()),
        }
    }
    progress.finish_and_clear();
    let text = if problems.is_empty() {
        format!("all {} points can be restored", points.len())
    } else {
        problems.join("\n")
    };
    say_result(as_json, &json!({ "points": points.len(), "problems": problems }), &text);
    if problems.is_empty() {
        Ok(())
    } else if problems.len() == unsigned {
        Err(Failure::failed("no point is damaged, but those in these ranges may be forged"))
    } else {
        Err(Failure::failed(
            "these ranges have damaged points; all points outside them can be restored",
        ))
    }
}
