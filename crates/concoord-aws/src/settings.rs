//! The settings of AWS's tools: environment variables, and else the lines of the profile.

use reqsign_aws_v4::{Profile, SharedConfig};
use reqsign_core::Context;

/// The settings of this process.
#[derive(Debug)]
pub struct Settings {
    context: Context,
    /// `None` if its files are invalid. The search for keys then fails.
    profile: Option<Profile>,
}

impl Settings {
    /// Reads the profile.
    pub async fn load(context: &Context) -> Self {
        Self { context: context.clone(), profile: SharedConfig::new().load(context).await.ok() }
    }

    /// Returns the settings of these variables alone, for tests.
    #[must_use]
    pub fn of(variables: &[(&str, &str)]) -> Self {
        let envs = variables.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        let env = reqsign_core::StaticEnv { home_dir: None, envs };
        Self { context: Context::new().with_env(env), profile: None }
    }

    /// Returns an environment variable, unless it is empty.
    #[must_use]
    pub fn variable(&self, name: &str) -> Option<String> {
        self.context.env_var(name)
    }

    /// Returns the setting with this name in a profile. Its variable is `AWS_` and the name in
    /// upper case.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<String> {
        self.variable(&format!("AWS_{}", name.to_uppercase()))
            .or_else(|| Some(self.profile.as_ref()?.get(name)?.to_owned()))
    }

    /// Returns a setting that the profile has for one service, in an indented line below a line such as
    /// `s3 =`.
    #[must_use]
    pub fn of_service(&self, service: &str, name: &str) -> Option<&str> {
        let lines = self.profile.as_ref()?.get(service)?.lines();
        let mut pairs = lines.filter_map(|line| line.split_once('='));
        pairs.rfind(|(found, _)| found.trim() == name).map(|(_, value)| value.trim())
    }

    /// Whether that setting is `true`.
    #[must_use]
    pub fn is_on(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Returns the region, if one is set.
    #[must_use]
    pub fn region(&self) -> Option<String> {
        self.variable("AWS_REGION")
            .or_else(|| self.variable("AWS_DEFAULT_REGION"))
            .or_else(|| self.get("region"))
    }
}
