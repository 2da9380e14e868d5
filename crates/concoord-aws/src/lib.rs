//! Finds the keys and the settings of AWS where its own tools do. Route 53 and the archive both use them.

mod error_text;
mod key_sources;
mod keys;
mod proxy;
mod settings;
mod system_access;

pub use reqsign_aws_v4::Credential;

pub use self::error_text::{excerpt, with_causes};
pub use self::key_sources::{KeySources, Service};
pub use self::keys::{KEY_ID, KeyFile, SECRET_KEY};
pub use self::settings::Settings;
pub use self::system_access::SystemAccess;
