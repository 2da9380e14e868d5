//! The settings and the keys for S3, from the places where the tools of AWS have them.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{env, fs, io};

use concoord_aws::{Credential, KeySources, Service, Settings, SystemAccess};
use ini::Ini;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting, AwsCredential};
use object_store::{Certificate, ClientOptions, CredentialProvider};

/// The keys for requests. They are sought again before they expire.
#[derive(Debug)]
pub(super) struct Keys {
    sources: KeySources,
    cached: Mutex<Option<Credential>>,
}

impl Keys {
    pub(super) fn new(system: &SystemAccess) -> Self {
        Self { sources: KeySources::new(system, Service::S3), cached: Mutex::default() }
    }

    /// Makes the next request seek them again. Those in a file may have changed.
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

/// Why no source gives keys.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NoKeys(String);

/// Returns a builder with the settings of the profile and the environment, which wins.
pub(super) async fn builder(system: &SystemAccess) -> io::Result<AmazonS3Builder> {
    let settings = Settings::load(&system.context()).await;
    let mut builder = AmazonS3Builder::new().with_client_options(client_options(&settings)?);
    let variables = env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let variables = variables.filter(|(name, _)| name.starts_with("AWS_"));
    for (name, value) in profile_lines(&settings).into_iter().chain(variables) {
        // Compose passes variables that are not set as empty ones.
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
    if !has_variable && let Some(endpoint) = endpoint_of_services(&settings) {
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
    Ok(builder)
}

fn client_options(settings: &Settings) -> io::Result<ClientOptions> {
    let Some(path) = settings.variable("AWS_CA_BUNDLE") else { return Ok(ClientOptions::new()) };
    let certificates = Certificate::from_pem_bundle(&fs::read(path)?).map_err(io::Error::other)?;
    Ok(certificates.into_iter().fold(ClientOptions::new(), ClientOptions::with_root_certificate))
}

/// Returns the text of a file of the AWS command line. A missing file is empty.
fn file_text(settings: &Settings, variable: &str, name: &str) -> String {
    let path = settings.variable(variable).map(PathBuf::from);
    let path = path.or_else(|| Some(env::home_dir()?.join(".aws").join(name)));
    let bytes = path.and_then(|path| fs::read(path).ok()).unwrap_or_default();
    concoord_os::decode_text(&bytes)
}

/// Returns the names and the values in the profile.
fn profile_lines(settings: &Settings) -> Vec<(String, String)> {
    let profile = settings.variable("AWS_PROFILE").unwrap_or_else(|| "default".into());
    let sections = [format!("profile {profile}"), profile];
    let mut lines = Vec::new();
    for (variable, name) in
        [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")]
    {
        let file = Ini::load_from_str_noescape(&file_text(settings, variable, name));
        let file = file.unwrap_or_default();
        for section in sections.iter().filter_map(|it| file.section(Some(it))) {
            lines.extend(section.iter().map(|(name, value)| (name.into(), value.into())));
        }
    }
    lines
}

/// Returns the endpoint of S3 in the section `[services NAME]` that the profile names.
fn endpoint_of_services(settings: &Settings) -> Option<String> {
    let header = format!("[services {}]", settings.get("services")?);
    let text = file_text(settings, "AWS_CONFIG_FILE", "config");
    let section = text.lines().skip_while(|line| line.trim() != header).skip(1);
    let section = section.take_while(|line| !line.starts_with('['));
    let after_s3 = section.skip_while(|line| value_of("s3", line).is_none()).skip(1);
    let mut indented = after_s3.take_while(|line| line.starts_with([' ', '\t']));
    indented.find_map(|line| value_of("endpoint_url", line)).map(Into::into)
}

fn value_of<'a>(name: &str, line: &'a str) -> Option<&'a str> {
    let (found, value) = line.split_once('=')?;
    if found.trim() == name { Some(value.trim()) } else { None }
}
