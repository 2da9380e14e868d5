//! Finds the credentials ("keys") and settings for AWS in the places where the official AWS tools
//! look for them. The publisher for Route 53 and the archive in S3 both use this crate.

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
