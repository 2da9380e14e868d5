//! The options of `concoord replica` for etcd's API.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

use concoord::Bootstrap;
use concoord_auth::Right;
use concoord_etcd::{AccessConfig, EtcdConfig, FrontEnd, Grant, ServerTls};
use concoord_protocol::address::Address;
use concoord_server::LocalReplica;
use concoord_server::node::config::ReplicaConfig;

use crate::exit::{Exit, Failure};
use crate::options::listen_address::host_and_port;

/// Maximum bytes of the advertised URL.
const URL_BYTES_MAX: usize = 512;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "etcd's API")]
pub(crate) struct EtcdOptions {
    /// Serve etcd's API at this address, such as 127.0.0.1:2379
    #[arg(long, value_parser = host_and_port, value_name = "ADDRESS:PORT", conflicts_with = "witness")]
    etcd: Option<SocketAddr>,
    /// The URL of this replica in the list of members [default: from --etcd]
    #[arg(long, value_parser = url, value_name = "URL", requires = "etcd")]
    etcd_advertise: Option<String>,
    /// Let clients without a token or a certificate use all keys
    #[arg(long, requires = "etcd")]
    etcd_anonymous: bool,
    /// Serve TLS with this certificate chain (PEM)
    #[arg(long, value_name = "FILE", requires_all = ["etcd", "etcd_key_file"])]
    etcd_cert_file: Option<PathBuf>,
    /// Its private key (PEM)
    #[arg(long, value_name = "FILE", requires = "etcd_cert_file")]
    etcd_key_file: Option<PathBuf>,
    /// Accept the client certificates that these authorities have signed (PEM)
    #[arg(long, value_name = "FILE", requires = "etcd_cert_file")]
    etcd_trusted_ca_file: Option<PathBuf>,
    /// Let the certificates with this common name, or * for all, read the keys with a prefix; may be
    /// repeated
    #[arg(long, value_parser = grant, value_name = "NAME=PREFIX", requires = "etcd_trusted_ca_file")]
    etcd_read: Vec<(String, String)>,
    /// Let them read and write these keys; an empty prefix means all keys
    #[arg(long, value_parser = grant, value_name = "NAME=PREFIX", requires = "etcd_trusted_ca_file")]
    etcd_write: Vec<(String, String)>,
}

impl EtcdOptions {
    pub(crate) const fn is_served(&self) -> bool {
        self.etcd.is_some()
    }

    /// Starts the front end, if there is to be one. Its requests wait until the replica runs.
    pub(crate) fn start(
        &self,
        replica: &mut ReplicaConfig,
        listening: SocketAddr,
    ) -> Result<Option<FrontEnd>, Failure> {
        let Some(address) = self.etcd else { return Ok(None) };
        let (tls, access) = (self.tls(address)?, self.access()?);
        let listener = TcpListener::bind(address).map_err(|error| {
            Failure::new(Exit::Bind, format!("Cannot bind to {address}: {error}. Change --etcd"))
        })?;
        listener.set_nonblocking(true).map_err(Failure::failed)?;
        let bound = listener.local_addr().map_err(Failure::failed)?;
        let reached = match &replica.advertise {
            _ if !bound.ip().is_unspecified() => Address::Ip(bound),
            Address::Ip(own) => Address::Ip((own.ip(), bound.port()).into()),
            Address::Name(host, _) => Address::Name(host.clone(), bound.port()),
        };
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = self.etcd_advertise.clone().unwrap_or_else(|| format!("{scheme}://{reached}"));
        tracing::info!("etcd's API is at {url}");
        let (local, link) = LocalReplica::new();
        replica.front_end = Some(link);
        let bootstrap = Bootstrap::local(listening, replica.local_clients.connector());
        concoord_etcd::spawn(EtcdConfig { listener, url, tls, access }, local, bootstrap)
            .map(Some)
            .map_err(Failure::failed)
    }

    fn tls(&self, address: SocketAddr) -> Result<Option<ServerTls>, Failure> {
        match self.etcd_cert_file.as_ref().zip(self.etcd_key_file.as_ref()) {
            Some((chain, key)) => ServerTls::load(chain, key, self.etcd_trusted_ca_file.as_deref())
                .map(Some)
                .map_err(Failure::usage),
            None if address.ip().is_loopback() || self.etcd_anonymous => Ok(None),
            None => Err(Failure::usage(
                "other hosts would send their tokens in clear text: give a certificate with \
                 --etcd-cert-file and --etcd-key-file, or let anybody in with --etcd-anonymous",
            )),
        }
    }

    fn access(&self) -> Result<AccessConfig, Failure> {
        let mut grants = Vec::new();
        for (right, given) in [(Right::Read, &self.etcd_read), (Right::Call, &self.etcd_write)] {
            grants.extend(given.iter().cloned().map(|(name, prefix)| Grant {
                name,
                right,
                prefix,
            }));
        }
        if self.etcd_trusted_ca_file.is_some() && grants.is_empty() {
            return Err(Failure::usage(
                "client certificates have no rights yet: add --etcd-write NAME=PREFIX for each \
                 common name, or --etcd-write '*=' to let all of them use all keys",
            ));
        }
        Ok(AccessConfig { allows_anonymous: self.etcd_anonymous, grants })
    }
}

fn grant(text: &str) -> Result<(String, String), &'static str> {
    match text.trim().split_once('=') {
        Some((name, prefix)) if !name.is_empty() => Ok((name.into(), prefix.into())),
        _ => Err(
            "write a common name and a prefix, such as patroni=/service/, or apiserver= for all keys",
        ),
    }
}

fn url(text: &str) -> Result<String, &'static str> {
    let text = text.trim().trim_end_matches('/');
    match text.split_once("://") {
        Some(("http" | "https", address))
            if text.len() <= URL_BYTES_MAX && address.parse::<Address>().is_ok() =>
        {
            Ok(text.into())
        }
        _ => Err("write one URL with a port, such as https://db1.example.com:2379"),
    }
}
