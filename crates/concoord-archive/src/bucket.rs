//! Stores the files of an archive in an S3 bucket, at Amazon or at another provider.

mod settings;

use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use concoord_aws::SystemAccess;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting, Checksum};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::runtime::Runtime;

use self::settings::{Keys, NoKeys};
use crate::files::{Files, Interrupt, POLL};
use crate::listing::is_folder_of_archive;

/// The time limit of a request, including its retries. The request gets one more second for every
/// [`SLOWEST_BYTES`] bytes that it transfers.
const TIMEOUT: Duration = Duration::from_secs(20);
const SLOWEST_BYTES: u64 = 64 << 10;

const EXPIRED_CODE: &str = "ExpiredToken";

/// The error codes of S3 that mean a temporary failure. Their HTTP status says that the request was
/// wrong, but the same request may succeed later.
const PASSING_CODES: [&str; 3] = [EXPIRED_CODE, "RequestTimeout", "OperationAborted"];

pub(crate) struct Bucket {
    store: PrefixStore<AmazonS3>,
    /// A second client for the same bucket, which sends a checksum with each upload. Buckets with
    /// Object Lock require the checksum, but some providers refuse it. So this client is used only
    /// after the server has rejected an upload without a checksum.
    summing_store: PrefixStore<AmazonS3>,
    needs_checksums: AtomicBool,
    keys: Arc<Keys>,
    runtime: Runtime,
    interrupt: Interrupt,
}

impl Bucket {
    pub(crate) fn open(bucket: &str, prefix: &str, interrupt: Interrupt) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let system = runtime.block_on(SystemAccess::load()).map_err(io::Error::other)?;
        // Continue even if this host has no trusted TLS certificates: a bucket at an `http://`
        // endpoint does not need any.
        let lacks_authorities = !system.has_host_authorities();
        let keys = Arc::new(Keys::new(&system));
        let builder = runtime
            .block_on(settings::builder(&system, bucket))?
            .with_credentials(Arc::<Keys>::clone(&keys))
            .with_config(
                Setting::Client(ClientConfigKey::NoSystemCertificates),
                lacks_authorities.to_string(),
            )
            .with_retry(RetryConfig { max_retries: 3, ..RetryConfig::default() })
            // This permits plain HTTP, but only if the endpoint's URL begins with `http://`.
            .with_allow_http(true)
            // Some providers of S3 can't delete several files with one request.
            .with_disable_bulk_delete(true)
            // Disable the library's timeout in practice. `Self::run` enforces a time limit that
            // grows with the size of the request.
            .with_config(Setting::Client(ClientConfigKey::Timeout), "86400s");
        let prefix = Path::parse(prefix).map_err(io::Error::other)?;
        let build = |builder: AmazonS3Builder| {
            let store = builder.build().map_err(|error| io::Error::other(brief(&error)))?;
            io::Result::Ok(PrefixStore::new(store, prefix.clone()))
        };
        Ok(Self {
            store: build(builder.clone())?,
            summing_store: build(builder.with_checksum_algorithm(Checksum::SHA256))?,
            needs_checksums: AtomicBool::new(false),
            keys,
            runtime,
            interrupt,
        })
    }

    /// Runs a request, and waits until it ends, times out or is interrupted. `bytes` is the size of
    /// the transfer, which extends the time limit.
    fn run<T>(
        &self,
        bytes: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        let deadline = Instant::now() + TIMEOUT + Duration::from_secs(bytes / SLOWEST_BYTES);
        let result = self.runtime.block_on(async {
            let mut request = std::pin::pin!(request);
            while Instant::now() < deadline {
                if let Ok(result) = tokio::time::timeout(POLL, &mut request).await {
                    return result.map_err(|error| brief(&error));
                }
                (self.interrupt)()?;
            }
            Err(io::Error::new(ErrorKind::ResourceBusy, "the server did not answer in time"))
        });
        if result.as_ref().is_err_and(may_be_due_to_keys) {
            self.keys.forget();
        }
        result
    }

    fn list_into(&self, folder: &Path, files: &mut Vec<(String, u64)>) -> io::Result<()> {
        let mut found = self.store.list(Some(folder));
        while let Some(file) = self.run(0, found.try_next())? {
            files.push((file.location.into(), file.size));
        }
        Ok(())
    }
}

impl Files for Bucket {
    fn put(&self, name: &str, content: Bytes) -> io::Result<()> {
        let put_with = |store: &PrefixStore<AmazonS3>| {
            self.run(content.len() as u64, store.put(&name.into(), content.clone().into()))
        };
        if !self.needs_checksums.load(Ordering::Relaxed) {
            match put_with(&self.store) {
                Err(error) if error.kind() == ErrorKind::InvalidInput => {}
                other => return other.map(drop),
            }
        }
        put_with(&self.summing_store)?;
        self.needs_checksums.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn get(&self, name: &str, bytes: u64) -> io::Result<Bytes> {
        self.run(bytes, async { self.store.get(&name.into()).await?.bytes().await })
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        if !folder.is_empty() {
            self.list_into(&folder.into(), &mut files)?;
            return Ok(files);
        }
        // The bucket may also contain files of other programs, and the library aborts a listing at
        // the first name that is not a valid path. So list each top-level folder separately, and
        // ignore that error in folders that don't belong to the archive.
        for folder in self.run(0, self.store.list_with_delimiter(None))?.common_prefixes {
            match self.list_into(&folder, &mut files) {
                Err(error)
                    if error.kind() == ErrorKind::InvalidFilename
                        && !is_folder_of_archive(folder.as_ref()) => {}
                other => other?,
            }
        }
        Ok(files)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        match self.run(0, self.store.delete(&name.into())) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }
}

/// Converts an error of the S3 library to a short I/O error with its root cause.
///
/// If the server has answered, only the HTTP status and the error code are kept, because the rest
/// of the answer may quote the credentials.
fn brief(error: &object_store::Error) -> io::Error {
    let causes = std::iter::successors(Some(error as &dyn Error), |it| (*it).source());
    let cause = causes.last().expect("it begins with the error");
    let text = cause.to_string();
    if cause.is::<NoKeys>() {
        // The credentials may come from a server that is down for a moment, so report the failure
        // as temporary.
        return io::Error::new(ErrorKind::ResourceBusy, text);
    }
    let Some((_, answer)) = text.split_once("status code: ") else {
        let is_foreign = matches!(error, object_store::Error::InvalidPath { .. });
        let kind = if is_foreign { ErrorKind::InvalidFilename } else { kind_without_answer(error) };
        return io::Error::new(kind, text.split('<').next().unwrap_or_default());
    };
    let status = answer.split(':').next().unwrap_or_default();
    let code = answer.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<'));
    match code {
        Some((code, _)) => io::Error::new(
            kind_of(status, code),
            format!("the server answers {status}: {code:.60}"),
        ),
        None => io::Error::new(kind_of(status, ""), format!("the server answers {status}")),
    }
}

fn may_be_due_to_keys(error: &io::Error) -> bool {
    let is_refused = matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput);
    is_refused || error.to_string().ends_with(EXPIRED_CODE)
}

fn kind_of(status: &str, code: &str) -> ErrorKind {
    match status.get(..3).and_then(|digits| digits.parse().ok()) {
        _ if PASSING_CODES.contains(&code) => ErrorKind::ResourceBusy,
        Some(408 | 429 | 500 | 502..=504) => ErrorKind::ResourceBusy,
        Some(400) => ErrorKind::InvalidInput,
        Some(401 | 403) => ErrorKind::PermissionDenied,
        Some(404) => ErrorKind::NotFound,
        Some(_) | None => ErrorKind::Other,
    }
}

/// Classifies an error for which the server has sent no HTTP status. A broken connection counts as
/// temporary (`ResourceBusy`), so the request can be repeated.
fn kind_without_answer(error: &object_store::Error) -> ErrorKind {
    let mut causes = std::iter::successors(Some(error as &dyn Error), |it| (*it).source());
    if causes.any(<dyn Error>::is::<object_store::client::HttpError>) {
        ErrorKind::ResourceBusy
    } else {
        ErrorKind::Other
    }
}
