//! Reads the settings and the credentials ("keys") for S3 from the environment variables and files
//! that the tools of AWS use.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{env, fs, io};

use concoord_aws::{Credential, KeySources, Service, Settings, SystemAccess};
use ini::Ini;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting, AwsCredential};
use object_store::{Certificate, ClientOptions, CredentialProvider};

/// Provides the AWS credentials that sign requests. It caches the credentials, and looks them up
/// again before they expire.
#[derive(Debug)]
pub(super) struct Keys {
    sources: KeySources,
    cached: Mutex<Option<Credential>>,
}

impl Keys {
    pub(super) fn new(system: &SystemAccess) -> Self {
        Self { sources: KeySources::new(system, Service::S3), cached: Mutex::default() }
    }

    /// Clears the cached credentials, so that the next request looks them up again. For example, an
    /// operator may have replaced the credentials in a file.
    pub(super) fn forget(&self) {
        *self.cached() = None;
    }

    fn cached(&self) -> MutexGuard<'_, Option<Credential>> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Keys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let cached = self.cached().clone();
        let keys = self.sources.renew(cached).await;
        let keys = keys.map_err(|text| object_store::Error::Generic {
            store: "S3",
            source: Box::new(NoKeys(text)),
        })?;
        *self.cached() = Some(keys.clone());
        Ok(Arc::new(AwsCredential {
            key_id: keys.access_key_id,
            secret_key: keys.secret_access_key,
            token: keys.session_token,
        }))
    }
}

/// The error when no AWS credentials can be found. The text gives the reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NoKeys(String);

/// Returns a builder of an S3 client with the settings from the AWS profile and from the
/// environment variables. A variable overrides the profile.
pub(super) async fn builder(system: &SystemAccess, bucket: &str) -> io::Result<AmazonS3Builder> {
    let settings = Settings::load(&system.context()).await;
    let mut builder = AmazonS3Builder::new()
        .with_client_options(client_options(system)?)
        .with_virtual_hosted_style_request(is_virtual_hosted(&settings, bucket)?);
    let variables = env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let variables = variables.filter(|(name, _)| name.starts_with("AWS_"));
    for (name, value) in profile_lines(&settings)?.into_iter().chain(variables) {
        // Ignore empty values: Docker Compose passes an unset variable as an empty one.
        if let Ok(setting) = name.to_ascii_lowercase().parse()
            && !value.trim().is_empty()
        {
            builder = builder.with_config(setting, value.trim());
        }
    }
    if let Some(region) = settings.region() {
        builder = builder.with_region(region.trim());
    }
    let has_variable = ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"]
        .iter()
        .any(|name| settings.variable(name).is_some());
    if !has_variable && let Some(endpoint) = endpoint_of_services(&settings)? {
        builder = builder.with_config(Setting::S3Endpoint, endpoint);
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
    Ok(with_bucket(builder, bucket))
}

/// Names the bucket. For virtual-hosted requests, this also puts the bucket before the host of the
/// endpoint, as the tools of AWS do. The S3 library would leave the bucket out of such requests.
fn with_bucket(builder: AmazonS3Builder, bucket: &str) -> AmazonS3Builder {
    let builder = builder.with_bucket_name(bucket);
    let get = |setting| builder.get_config_value(&setting);
    let style = get(Setting::VirtualHostedStyleRequest).unwrap_or_default();
    // These are the spellings that the S3 library takes for true.
    let is_virtual = matches!(&*style.to_ascii_lowercase(), "1" | "true" | "on" | "yes" | "y");
    let endpoint = get(Setting::S3Endpoint).or_else(|| get(Setting::Endpoint)).unwrap_or_default();
    let Some((scheme, rest)) = endpoint.split_once("://") else { return builder };
    let rest = rest.trim_end_matches('/');
    let authority = rest.split('/').next().unwrap_or_default();
    let host = authority.split(':').next().unwrap_or_default().to_ascii_lowercase();
    let has_bucket = format!("{host}.").starts_with(&format!("{}.", bucket.to_ascii_lowercase()))
        || rest.ends_with(&format!("/{bucket}"));
    if !is_virtual || has_bucket {
        builder
    } else if host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok() {
        // An IP address has no subdomains, so the bucket goes into the path.
        builder.with_virtual_hosted_style_request(false)
    } else {
        builder.with_config(Setting::S3Endpoint, format!("{scheme}://{bucket}.{rest}"))
    }
}

fn client_options(system: &SystemAccess) -> io::Result<ClientOptions> {
    system.bundle().iter().try_fold(ClientOptions::new(), |options, authority| {
        let authority = Certificate::from_der(authority).map_err(io::Error::other)?;
        Ok(options.with_root_certificate(authority))
    })
}

/// Whether the profile's `addressing_style` puts the bucket into the host name.
fn is_virtual_hosted(settings: &Settings, bucket: &str) -> io::Result<bool> {
    match settings.of_service("s3", "addressing_style") {
        // A certificate for `*.s3.example.com` does not cover a bucket with a dot in its name.
        Some("virtual") => Ok(!bucket.contains('.')),
        None | Some("path" | "auto") => Ok(false),
        Some(other) => Err(io::Error::other(format!(
            "the AWS profile has the addressing_style {other:?}: write virtual, path or auto"
        ))),
    }
}

/// Returns the text of the AWS configuration file that the environment variable `variable` names,
/// or else of `~/.aws/{name}`. Returns an empty text if the file can't be read, and an error
/// if it can't be decoded.
fn file_text(settings: &Settings, variable: &str, name: &str) -> io::Result<String> {
    let path = settings.variable(variable).map(PathBuf::from);
    let path = path.or_else(|| Some(env::home_dir()?.join(".aws").join(name)));
    let Some(path) = path else { return Ok(String::new()) };
    concoord_os::decode_text(&fs::read(&path).unwrap_or_default())
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

/// Returns the settings of the selected AWS profile as pairs of name and value, from the files
/// `config` and `credentials`.
fn profile_lines(settings: &Settings) -> io::Result<Vec<(String, String)>> {
    let profile = settings.variable("AWS_PROFILE").unwrap_or_else(|| "default".into());
    let sections = [format!("profile {profile}"), profile];
    let mut lines = Vec::new();
    for (variable, name) in
        [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")]
    {
        let file = Ini::load_from_str_noescape(&file_text(settings, variable, name)?);
        let file = file.unwrap_or_default();
        for section in sections.iter().filter_map(|it| file.section(Some(it))) {
            lines.extend(section.iter().map(|(name, value)| (name.into(), value.into())));
        }
    }
    Ok(lines)
}

/// Returns the S3 endpoint from the section `[services NAME]` of the AWS configuration file, if the
/// profile refers to such a section.
fn endpoint_of_services(settings: &Settings) -> io::Result<Option<String>> {
    let Some(services) = settings.get("services") else { return Ok(None) };
    let header = format!("[services {services}]");
    let text = file_text(settings, "AWS_CONFIG_FILE", "config")?;
    let section = text.lines().skip_while(|line| line.trim() != header).skip(1);
    let section = section.take_while(|line| !line.starts_with('['));
    let after_s3 = section.skip_while(|line| value_of("s3", line).is_none()).skip(1);
    let mut indented = after_s3.take_while(|line| line.starts_with([' ', '\t']));
    Ok(indented.find_map(|line| value_of("endpoint_url", line)).map(Into::into))
}

fn value_of<'a>(name: &str, line: &'a str) -> Option<&'a str> {
    let (found, value) = line.split_once('=')?;
    if found.trim() == name { Some(value.trim()) } else { None }
}
