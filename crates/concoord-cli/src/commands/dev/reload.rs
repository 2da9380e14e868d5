//! Upgrades the cluster when a Python file changes, and checks the new version.
//!
//! It polls, since a file that a class will import next can't be watched before it exists.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use std::{env, fs};

use concoord_protocol::builtin;
use concoord_protocol::code::UpgradeError;
use serde_json::Value as Json;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::dev_cluster::DevCluster;
use crate::exit::Failure;
use crate::output::note;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Maximum number of files and folders in one scan. The current folder may be a home folder.
const ENTRIES_MAX: usize = 5000;

/// The time at which each file was modified.
pub(super) type FileTimes = BTreeMap<PathBuf, SystemTime>;

/// Runs `concoord upgrade` after each change. That command checks whether the code differs.
pub(super) async fn upgrade_on_change(cluster: &DevCluster, mut known: FileTimes) {
    loop {
        sleep(POLL_INTERVAL).await;
        let files = scan().await;
        if files == known {
            continue;
        }
        match upgrade(cluster).await {
            Ok(Attempt::Overtaken) => continue,
            Ok(Attempt::Ended) => {}
            Err(Failure { message, .. }) => note(format!("can't reload the classes: {message}")),
        }
        known = files;
    }
}

/// Brings a data folder of an earlier start to the present files and classes.
pub(super) async fn install_first_classes(cluster: &DevCluster) -> Result<(), Failure> {
    let mut hosted = cluster.first_classes.clone();
    hosted.retain(|class| builtin::interface(class).is_none());
    if hosted.is_empty() {
        return Ok(());
    }
    let output = cluster.upgrade().args(hosted).output().await.map_err(Failure::failed)?;
    let notes = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        note(format!("{notes}The folder still has the old version of the classes."));
    } else if !notes.is_empty() {
        note(notes.trim_end());
    }
    Ok(())
}

enum Attempt {
    /// The user has been told the result, if there is one.
    Ended,
    /// An upgrade by the user has come first, perhaps with older files.
    Overtaken,
}

/// Upgrades the classes that the cluster has now. The user may have added, renamed or removed some.
async fn upgrade(cluster: &DevCluster) -> Result<Attempt, Failure> {
    let classes = cluster.current_classes().await?;
    // An upgrade always covers all classes, so naming one class is enough. Naming all of them could
    // add a class again that is just being removed.
    let Some(first) = classes.first() else { return Ok(Attempt::Ended) };
    // A module may have a new class. The user may also have renamed the module.
    let is_hosted =
        |module: &&String| classes.iter().any(|it| it.starts_with(&format!("{module}.")));
    let modules = cluster.modules.iter().filter(is_hosted);
    let output = cluster.upgrade().arg(first).args(modules).output().await;
    let output = output.map_err(Failure::failed)?;
    let reason = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        let result: Json = serde_json::from_slice(&output.stdout).unwrap_or_default();
        if result.get("upgraded") == Some(&Json::Bool(true)) {
            let classes = cluster.current_classes().await?;
            note(format!("The replicas now run the new version of {}.", classes.join(", ")));
            cluster.findings(&classes).await.inspect(|text| note(text));
        }
    } else if [UpgradeError::InProgress, UpgradeError::Overtaken]
        .iter()
        .any(|it| reason.contains(&it.to_string()))
        || cluster.current_classes().await? != classes
    {
        return Ok(Attempt::Overtaken);
    } else {
        let advice = if reason.contains("--rename") {
            format!("run `{}` with one of these options", cluster.upgrade_command())
        } else if reason.contains("--force") {
            format!("run `{} {first} --force`", cluster.upgrade_command())
        } else if cluster.data_dir.is_some() {
            "start with another --data-dir".into()
        } else {
            "restart `concoord dev` to begin with new objects".into()
        };
        note(format!(
            "{reason}The replicas still run the old version. Correct the file, or {advice}."
        ));
    }
    Ok(Attempt::Ended)
}

/// Finds the Python files below the current folder and `PYTHONPATH`, the upper folders first.
pub(super) async fn scan() -> FileTimes {
    spawn_blocking(scan_folders).await.expect("a scan does not panic")
}

fn scan_folders() -> FileTimes {
    let mut folders = VecDeque::from([PathBuf::from(".")]);
    folders.extend(env::split_paths(&env::var_os("PYTHONPATH").unwrap_or_default()));
    let mut files = FileTimes::new();
    let mut entries = 0;
    while let Some(folder) = folders.pop_front() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            entries += 1;
            if entries > ENTRIES_MAX {
                return files;
            }
            let path = entry.path();
            if path.extension().is_some_and(|extension| extension == "py") {
                files.extend(path.metadata().and_then(|it| it.modified()).map(|at| (path, at)));
            } else if entry.file_type().is_ok_and(|kind| kind.is_dir())
                // A package has no dot in its name, and is no virtual environment.
                && !entry.file_name().to_string_lossy().contains('.')
                && !path.join("pyvenv.cfg").exists()
            {
                folders.push_back(path);
            }
        }
    }
    files
}
