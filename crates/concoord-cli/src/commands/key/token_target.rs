//! Chooses the cluster that a new token opens, and the key file that signs the token.

use std::path::PathBuf;
use std::time::Duration;

use concoord_auth::ClusterNote;
use concoord_protocol::view::ClusterId;

use crate::exit::{Exit, Failure};
use crate::member_statuses;
use crate::options::cluster::{ClusterOptions, KeyOption, with_key};

/// The most clusters that a refusal names.
const LISTED_MAX: usize = 5;

pub(super) struct TokenTarget {
    /// `None` if no cluster uses the key file yet.
    pub(super) cluster: Option<ClusterId>,
    pub(super) key_file: PathBuf,
    /// Where the cluster is, if the user has not named it.
    pub(super) place: Option<String>,
}

impl TokenTarget {
    /// Takes the only cluster that uses the key file.
    pub(super) fn of_key_file(key: &KeyOption) -> Result<Self, Failure> {
        let key_file = key.credentials().path();
        let advice = "name the token's cluster with -b";
        let notes = ClusterNote::all_of(&key_file).map_err(|error| {
            let file = key_file.display();
            Failure::failed(format!("can't read which clusters use {file} ({error}): {advice}"))
        })?;
        match &notes[..] {
            [] => Ok(Self { cluster: None, key_file, place: None }),
            [only] => Ok(Self {
                cluster: Some(ClusterId(only.cluster)),
                key_file: only.signer.clone().unwrap_or(key_file),
                place: Some(describe(only)),
            }),
            several => {
                let mut listed = Vec::from_iter(several.iter().take(LISTED_MAX).map(describe));
                listed.extend((several.len() > LISTED_MAX).then(|| "and others".to_owned()));
                let (file, list) = (key_file.display(), listed.join(", "));
                Err(Failure::usage(format!("several clusters use {file} ({list}): {advice}")))
            }
        }
    }

    /// Takes the cluster that answers at the addresses of `-b`.
    pub(super) fn at(options: &ClusterOptions, timeout: Duration) -> Result<Self, Failure> {
        let ask = |boot: &str| {
            let status = member_statuses::first(boot, timeout)?;
            let cluster = status.view.as_ref().map(|view| view.cluster);
            cluster.ok_or_else(|| Failure::new(Exit::NotReady, member_statuses::reason(&status)))
        };
        let cluster = ask(&options.bootstrap())?;
        let key_file = options.credentials()?.path();
        // If the notes can't be read, the last step still finds a wrong key.
        let notes = ClusterNote::all_of(&key_file).unwrap_or_default();
        let signer = notes.into_iter().find(|it| it.cluster == cluster.0).and_then(|it| it.signer);
        let key_file = signer.unwrap_or(key_file);
        // A local replica answers its user without a key. So check that it has this one.
        ask(&with_key(&options.bootstrap(), &key_file))?;
        Ok(Self { cluster: Some(cluster), key_file, place: None })
    }
}

/// Returns the words by which a user recognizes a cluster.
fn describe(ClusterNote { address, folder, .. }: &ClusterNote) -> String {
    // The replica of `concoord.open` has an address that no user knows.
    let has_port = !address.parse().is_ok_and(concoord::transport::is_folder_address);
    match folder {
        Some(folder) if has_port => format!("{address} in {}", folder.display()),
        Some(folder) => folder.display().to_string(),
        None => address.clone(),
    }
}
