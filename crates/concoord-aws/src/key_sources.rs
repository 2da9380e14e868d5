//! Looks for AWS keys in the places of AWS's own tools.
//!
//! The first source that is configured decides. If it fails, the search ends with its error: a
//! later source would give another identity, such as the role of the host. The chain of `reqsign`
//! would continue, and drop the error.

use std::collections::HashMap;
use std::time::Duration;

use reqsign_aws_v4::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, DefaultCredentialProvider,
    ECSCredentialProvider, EnvCredentialProvider, IMDSv2CredentialProvider,
    ProcessCredentialProvider, SharedConfig,
};
use reqsign_core::{Context, Error, ProvideCredential, SigningCredential};
use tokio::time::timeout;

use crate::error_text::{excerpt, with_causes};
use crate::keys::{KEY_ID, KeyFile, SECRET_KEY};
use crate::settings::Settings;
use crate::system_access::{SystemAccess, variables};

type Result<T, E = Error> = std::result::Result<T, E>;

const PROFILE: &str = "AWS_PROFILE";

/// How long finding keys may take: by programs, or by several requests.
const TIMEOUT: Duration = Duration::from_secs(60);

/// All sources of keys. Its errors are sentences for operators.
#[derive(Debug)]
pub struct KeySources {
    context: Context,
    /// A context without proxies. A proxy would ask the agent or the metadata service of its own
    /// host.
    direct: Context,
    service: Service,
}

/// What the keys are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// Only this one uses the [`KeyFile`].
    Route53,
    /// The archive.
    S3,
}

#[derive(Clone, Copy)]
enum Source {
    /// Gives no keys, but fails if a file of the profile is invalid. Otherwise keys from the
    /// environment would be used without the profile's region and endpoints.
    ProfileFiles,
    Environment,
    Stored,
    Profile,
    WebIdentity,
    Process,
    /// The profile again, once none of the sources that it can configure has given keys.
    KeylessProfile,
    Container,
    Host,
}

impl ProvideCredential for KeySources {
    type Credential = Credential;

    async fn provide_credential(&self, context: &Context) -> Result<Option<Credential>> {
        self.find(context).await.map(Some).map_err(Error::credential_invalid)
    }
}

impl KeySources {
    /// Returns the sources of this process.
    #[must_use]
    pub fn new(system: &SystemAccess, service: Service) -> Self {
        let variables = match service {
            Service::Route53 => variables(),
            Service::S3 => variables_for_s3(),
        };
        let direct = system.without_proxies().context_with(variables.clone());
        Self { context: system.context_with(variables), direct, service }
    }

    /// Returns the earlier keys, or new ones if those expire soon.
    ///
    /// # Errors
    /// If the first source that is configured fails, or there is none.
    pub async fn renew(&self, earlier: Option<Credential>) -> Result<Credential, String> {
        match earlier {
            Some(keys) if keys.is_valid() => Ok(keys),
            Some(_) | None => self.find(&self.context).await,
        }
    }

    async fn find(&self, context: &Context) -> Result<Credential, String> {
        let found = timeout(TIMEOUT, Box::pin(self.ask_each(context))).await;
        found.map_err(|_| format!("the source of the AWS keys gave none in {TIMEOUT:?}"))?
    }

    async fn ask_each(&self, context: &Context) -> Result<Credential, String> {
        let advice = match self.service {
            Service::Route53 => {
                "store some with `concoord route53id` and `concoord route53key` as this user, or see \
                 what `aws sts get-caller-identity` says"
            }
            Service::S3 => {
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give this host a role"
            }
        };
        for (source, name) in [
            (Source::ProfileFiles, "the AWS profile"),
            (Source::Environment, "the environment"),
            (Source::Stored, "the file of `concoord route53id`"),
            (Source::Profile, "the AWS profile"),
            (Source::WebIdentity, "the web identity"),
            (Source::Process, "the profile's credential_process"),
            (Source::KeylessProfile, "the AWS profile"),
            (Source::Container, "the container's agent"),
            (Source::Host, "the host's metadata service"),
        ] {
            let why = match self.ask(source, context).await {
                Ok(None) => continue,
                Ok(Some(keys)) if self.service == Service::Route53 && is_malformed(&keys) => {
                    "the id or the secret key is empty, or has quotes, blanks or a comment".into()
                }
                Ok(Some(keys)) => return Ok(keys),
                Err(error) => excerpt(&with_causes(&error)),
            };
            // Nothing says whether a host has a metadata service, so its failure is the usual end.
            return Err(if matches!(source, Source::Host) {
                format!("no AWS keys are found ({name}: {why}): {advice}")
            } else {
                format!("{name} gives no AWS keys: {why}")
            });
        }
        Err(format!("no AWS keys are found: {advice}"))
    }

    /// Returns `None` if the source is not configured.
    async fn ask(&self, source: Source, context: &Context) -> Result<Option<Credential>> {
        match source {
            Source::ProfileFiles => SharedConfig::new().load(context).await.map(|_| None),
            Source::Environment => {
                check_pair(context, KEY_ID, SECRET_KEY)?;
                EnvCredentialProvider::new().provide_credential(context).await
            }
            Source::Stored if self.service != Service::Route53 => Ok(None),
            Source::Stored if context.env_var(PROFILE).is_some() => Ok(None),
            Source::Stored => KeyFile::of_user().map_or(Ok(None), |file| stored_keys(&file)),
            Source::Profile => Box::pin(keys_of_profile(context)).await,
            Source::WebIdentity => Box::pin(keys_of_web_identity(context)).await,
            Source::Process => ProcessCredentialProvider::new().provide_credential(context).await,
            Source::KeylessProfile => check_keyless_profile(context).await.map(|()| None),
            Source::Container => {
                ECSCredentialProvider::new().provide_credential(&self.direct).await
            }
            Source::Host => IMDSv2CredentialProvider::new().provide_credential(&self.direct).await,
        }
    }
}

/// Returns the environment as the archive reads it.
fn variables_for_s3() -> HashMap<String, String> {
    let mut all = variables();
    // A secret of Kubernetes often ends with a newline.
    all.values_mut().for_each(|value| *value = value.trim().into());
    all.retain(|_, value| !value.is_empty());
    // A general endpoint names the provider of the bucket, which must not get a token for STS.
    if !all.contains_key("AWS_ENDPOINT_URL_STS") {
        all.insert("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS".into(), "true".into());
    }
    if let Some(endpoint) = all.remove("AWS_METADATA_ENDPOINT") {
        all.insert("AWS_EC2_METADATA_SERVICE_ENDPOINT".into(), endpoint);
    }
    all
}

/// Returns whether the keys are empty, or contain characters that keys of AWS never have. The keys
/// of other S3 providers may contain such characters.
fn is_malformed(keys: &Credential) -> bool {
    let is_foreign = |c: char| !c.is_ascii_graphic() || matches!(c, '"' | '\'');
    let parts = [&keys.access_key_id, &keys.secret_access_key];
    parts.iter().any(|part| part.is_empty() || part.contains(is_foreign))
}

/// Fails if the first variable is set without the second.
fn check_pair(context: &Context, first: &str, second: &str) -> Result<()> {
    if context.env_var(first).is_some() && context.env_var(second).is_none() {
        return Err(Error::config_invalid(format!("{first} is set, but {second} is not")));
    }
    Ok(())
}

fn stored_keys(file: &KeyFile) -> Result<Option<Credential>> {
    // A service may have no access to its home folder. Then it has stored nothing.
    if !file.path().exists() {
        return Ok(None);
    }
    let invalid = |why: String| Error::config_invalid(format!("{}: {why}", file.path().display()));
    let get = |name| file.get(name).map_err(|error| invalid(error.to_string()));
    match (get(KEY_ID)?, get(SECRET_KEY)?) {
        (Some(access_key_id), Some(secret_access_key)) => {
            Ok(Some(Credential { access_key_id, secret_access_key, ..Credential::default() }))
        }
        (Some(_), None) => Err(invalid("store the secret key with `concoord route53key -`".into())),
        (None, Some(_)) => Err(invalid("store the id with `concoord route53id`".into())),
        (None, None) => Ok(None),
    }
}

/// Returns the keys for the AWS profile: the keys of the role that it assumes, the keys that are
/// written in the profile, or the keys from its SSO login.
async fn keys_of_profile(context: &Context) -> Result<Option<Credential>> {
    let profile = SharedConfig::new().load(context).await?;
    let name = profile.name();
    if name != "default" && !has_profile(context, name).await {
        return Err(Error::config_invalid(format!("{PROFILE} names {name}, which does not exist")));
    }
    let (id, secret) = ("aws_access_key_id", "aws_secret_access_key");
    for (given, missing) in [(id, secret), (secret, id)] {
        if profile.get(given).is_some() && profile.get(missing).is_none() {
            return Err(Error::config_invalid(format!("{name} lacks {missing}")));
        }
    }
    // Only the library's default provider can assume the role that a profile names. So use that
    // provider, with its other sources disabled.
    let provider = DefaultCredentialProvider::builder().no_env().no_web_identity().no_process();
    provider.no_ecs().no_imds().build().provide_credential(context).await
}

/// Fails if a profile that has given no keys was meant to select an identity. The container and the
/// host would have another identity.
async fn check_keyless_profile(context: &Context) -> Result<()> {
    let profile = SharedConfig::new().load(context).await?;
    let name = profile.name();
    let why = if profile.get("login_session").is_some() {
        format!("{name} needs `aws login`, which is not supported: give it a credential_process")
    } else if name == "default" {
        return Ok(());
    } else {
        format!("{name} has none. To use the role of this host or container, unset {PROFILE}")
    };
    Err(Error::config_invalid(why))
}

/// Whether a file has a section for this profile. For `reqsign`, a missing profile is an empty one.
async fn has_profile(context: &Context, name: &str) -> bool {
    for (variable, default, header) in [
        ("AWS_CONFIG_FILE", "~/.aws/config", format!("profile {name}")),
        ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials", name.into()),
    ] {
        let path = context.env_var(variable).unwrap_or_else(|| default.into());
        let Some(path) = context.expand_home_dir(&path) else { continue };
        let text = context.file_read_as_string(&path).await.unwrap_or_default();
        let mut headers =
            text.lines().filter_map(|it| it.trim().strip_prefix('[')?.split_once(']'));
        if headers.any(|(found, _)| found.trim() == header) {
            return true;
        }
    }
    false
}

async fn keys_of_web_identity(context: &Context) -> Result<Option<Credential>> {
    check_pair(context, "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN")?;
    let settings = Settings::load(context).await;
    let mut provider = AssumeRoleWithWebIdentityCredentialProvider::new();
    if let Some(region) = settings.region() {
        provider = provider.with_region(region);
        // The default of `reqsign` is the global STS, which most partitions lack.
        if settings.get("sts_regional_endpoints").as_deref() != Some("legacy") {
            provider = provider.with_regional_sts_endpoint();
        }
    }
    provider.provide_credential(context).await
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::{Request, Response};
    use reqsign_core::{FileRead, HttpSend, StaticEnv};

    use super::*;

    /// Has a token file, and sends nothing: each request fails with its URL.
    #[derive(Debug)]
    struct Offline;

    impl HttpSend for Offline {
        async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
            Err(Error::unexpected(request.uri().to_string()))
        }
    }

    impl FileRead for Offline {
        async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
            Ok(if path == "config" { "[default]\nregion = eusc-de-east-1" } else { "token" }.into())
        }
    }

    #[tokio::test]
    async fn web_identity_uses_the_sts_of_its_region() {
        let legacy = ("AWS_STS_REGIONAL_ENDPOINTS", "legacy");
        for (variables, expected) in [
            (&[("AWS_REGION", "us-gov-east-1")][..], "sts.us-gov-east-1.amazonaws.com"),
            (&[("AWS_DEFAULT_REGION", "eu-west-1")], "sts.eu-west-1.amazonaws.com"),
            (&[("AWS_CONFIG_FILE", "config")], "sts.eusc-de-east-1.amazonaws.eu"),
            (&[("AWS_REGION", "eu-west-1"), legacy], "sts.amazonaws.com"),
            (&[], "sts.amazonaws.com"),
        ] {
            let identity = [("AWS_WEB_IDENTITY_TOKEN_FILE", "token"), ("AWS_ROLE_ARN", "role")];
            let envs = identity.iter().chain(variables).map(|&(k, v)| (k.into(), v.into()));
            let context = Context::new()
                .with_env(StaticEnv { home_dir: None, envs: envs.collect() })
                .with_file_read(Offline)
                .with_http_send(Offline);
            let error = with_causes(&keys_of_web_identity(&context).await.unwrap_err());
            assert!(error.ends_with(&format!(": https://{expected}/")), "{error}");
        }
    }
}
