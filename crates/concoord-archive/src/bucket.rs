//! An archive in a bucket of S3, at Amazon or another provider.

use std::env;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::TryStreamExt;
use ini::Ini;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::runtime::Runtime;

use crate::files::{Files, Interrupt};

/// A request may take so long with its retries, and a further second for each [`SLOWEST_BYTES`].
const TIMEOUT: Duration = Duration::from_secs(20);
const SLOWEST_BYTES: u64 = 64 << 10;

/// How often a request looks for an interrupt.
const POLL: Duration = Duration::from_millis(100);

pub(crate) struct Bucket {
    store: PrefixStore<AmazonS3>,
    runtime: Runtime,
    interrupt: Interrupt,
}

impl Bucket {
    pub(crate) fn open(bucket: &str, prefix: &str, interrupt: Interrupt) -> io::Result<Self> {
        let builder = settings()?
            .with_bucket_name(bucket)
            .with_retry(RetryConfig { max_retries: 3, ..RetryConfig::default() })
            // Only an endpoint that names `http://` is used without TLS.
            .with_allow_http(true)
            // Not all providers have it.
            .with_disable_bulk_delete(true)
            // `run` has a limit that depends on the size.
            .with_config(Setting::Client(ClientConfigKey::Timeout), "86400s");
        let prefix = Path::parse(prefix).map_err(io::Error::other)?;
        Ok(Self {
            store: PrefixStore::new(builder.build().map_err(|error| brief(&error))?, prefix),
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()?,
            interrupt,
        })
    }

    /// Waits for a request that moves so many bytes.
    fn run<T>(
        &self,
        bytes: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        let deadline = Instant::now() + TIMEOUT + Duration::from_secs(bytes / SLOWEST_BYTES);
        self.runtime.block_on(async {
            let mut request = std::pin::pin!(request);
            while Instant::now() < deadline {
                if let Ok(result) = tokio::time::timeout(POLL, &mut request).await {
                    return result.map_err(|error| brief(&error));
                }
                (self.interrupt)()?;
            }
            Err(io::Error::new(ErrorKind::TimedOut, "the server did not answer in time"))
        })
    }
}

impl Files for Bucket {
    fn put(&self, name: &str, content: Bytes) -> io::Result<()> {
        self.run(content.len() as u64, self.store.put(&name.into(), content.into())).map(drop)
    }

    fn get(&self, name: &str, bytes: u64) -> io::Result<Bytes> {
        self.run(bytes, async { self.store.get(&name.into()).await?.bytes().await })
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let (mut found, mut files) = (self.store.list(Some(&folder.into())), Vec::new());
        while let Some(file) = self.run(0, found.try_next())? {
            files.push((file.location.into(), file.size));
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

/// Reads the environment, and then the files of the AWS command line.
fn settings() -> io::Result<AmazonS3Builder> {
    let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
    let mut builder = AmazonS3Builder::new();
    let mut set = |name: &str, value: &str| {
        // Compose passes variables that are not set as empty ones.
        if let Some(setting) =
            name.to_ascii_lowercase().parse().ok().filter(|_| !value.trim().is_empty())
        {
            builder = std::mem::take(&mut builder).with_config(setting, value.trim());
        }
    };
    let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".into());
    for (name, file) in
        [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")]
    {
        let path = variable(name)
            .map(PathBuf::from)
            .or_else(|| Some(env::home_dir()?.join(".aws").join(file)));
        let file =
            path.and_then(|path| Ini::load_from_file_noescape(path).ok()).unwrap_or_default();
        let sections = [format!("profile {profile}"), profile.clone()];
        for (name, value) in
            sections.iter().filter_map(|it| file.section(Some(it))).flat_map(|it| it.iter())
        {
            // The parts of a key must come from one place.
            if !(name.starts_with("aws_") && variable("AWS_ACCESS_KEY_ID").is_some()) {
                set(name, value);
            }
        }
    }
    for (name, value) in
        env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("AWS_"))
    {
        set(&name.to_string_lossy(), &value.to_string_lossy());
    }
    let endpoints =
        [Setting::Endpoint, Setting::S3Endpoint].map(|it| builder.get_config_value(&it));
    let is_url = |it: &String| {
        (it.starts_with("http://") || it.starts_with("https://")) && !it.contains([' ', '@'])
    };
    if !endpoints.iter().flatten().all(is_url) {
        return Err(io::Error::other(
            "write AWS_ENDPOINT_URL as https://HOST, or http://HOST:PORT",
        ));
    }
    let sources = [
        Setting::AccessKeyId,
        Setting::WebIdentityTokenFile,
        Setting::ContainerCredentialsRelativeUri,
        Setting::ContainerCredentialsFullUri,
    ];
    if sources.iter().all(|it| builder.get_config_value(it).is_none())
        && variable("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true"))
    {
        return Err(io::Error::other(NO_CREDENTIALS));
    }
    Ok(builder)
}

const NO_CREDENTIALS: &str =
    "there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";

/// Returns the cause of an error. Of an answer it keeps only the code: the rest may quote the credentials.
fn brief(error: &object_store::Error) -> io::Error {
    let causes = std::iter::successors(Some(error as &dyn Error), |it| (*it).source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    let code = cause.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<'));
    let status = cause.split_once("status code: ").and_then(|(_, rest)| rest.split(':').next());
    let text = match (status, code) {
        // The last place to ask is the metadata service of EC2.
        _ if error.to_string().contains("/latest/") => {
            format!("{NO_CREDENTIALS}, or give this host a role")
        }
        (Some(status), Some((code, _))) => format!("the server answers {status}: {code:.60}"),
        (Some(status), None) => format!("the server answers {status}"),
        (None, _) => cause.split('<').next().unwrap_or_default().into(),
    };
    let is_missing = matches!(error, object_store::Error::NotFound { .. });
    io::Error::new(if is_missing { ErrorKind::NotFound } else { ErrorKind::Other }, text)
}
