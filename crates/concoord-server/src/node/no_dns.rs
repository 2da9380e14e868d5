//! Stands in for `dns_publishers` in a build without the feature `dns`: it publishes nothing.

use concoord_protocol::message::Status;

use crate::node::config::ReplicaConfig;

pub(crate) struct DnsPublishers {
    pub(crate) domain: Option<String>,
}

impl DnsPublishers {
    pub(crate) const fn start(_: &mut ReplicaConfig) -> std::io::Result<Self> {
        Ok(Self { domain: None })
    }

    pub(crate) fn publish(&self, _: impl FnOnce() -> Status) {}

    pub(crate) const fn status(&self) -> String {
        String::new()
    }
}
