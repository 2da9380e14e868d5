//! The URL of an archive.

use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::{fmt, io};

use crate::files::{Files, Interrupt};
use crate::folder::Folder;
use crate::watched_folder::WatchedFolder;

/// Where an archive is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A folder of this host.
    Folder(PathBuf),
    /// A bucket, and the folder within it.
    S3(String, String),
}

impl FromStr for Location {
    /// It does not quote the text, which may contain a password.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const ADVICE: &str = "write a folder, or s3://BUCKET/PATH";
        let Some((scheme, rest)) = text.split_once("://") else {
            let is_folder = !text.is_empty() && !text.to_ascii_lowercase().starts_with("s3:");
            return if is_folder { Ok(Self::Folder(text.into())) } else { Err(ADVICE) };
        };
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = !bucket.is_empty()
            && bucket.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it));
        match &*scheme.to_ascii_lowercase() {
            "file" if bucket.is_empty() && !path.is_empty() => Ok(Self::Folder(rest.into())),
            "s3" if is_name && !path.contains(['?', '@']) => {
                Ok(Self::S3(bucket.into(), path.trim_matches('/').into()))
            }
            "s3" | "http" | "https" => {
                Err("write s3://BUCKET/PATH. The server and the keys belong in AWS_ENDPOINT_URL, \
                 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
            }
            _ => Err(ADVICE),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(path) => path.components().as_path().display().fmt(f),
            Self::S3(bucket, path) if path.is_empty() => write!(f, "s3://{bucket}"),
            Self::S3(bucket, path) => write!(f, "s3://{bucket}/{path}"),
        }
    }
}

impl Location {
    /// Returns its files, without any request yet.
    ///
    /// # Errors
    /// If the settings for S3 are invalid.
    pub fn open(&self, interrupt: Interrupt) -> io::Result<Arc<dyn Files>> {
        match self {
            Self::Folder(path) => {
                Ok(Arc::new(WatchedFolder::new(Folder::new(path.clone()), interrupt)))
            }
            #[cfg(feature = "s3")]
            Self::S3(bucket, path) => {
                Ok(Arc::new(crate::bucket::Bucket::open(bucket, path, interrupt)?))
            }
            #[cfg(not(feature = "s3"))]
            Self::S3(..) => Err(io::Error::other("this program was built without the feature s3")),
        }
    }
}

pub(crate) fn random() -> io::Result<u64> {
    getrandom::u64().map_err(io::Error::other)
}
