//! `concoord gateway`: serves a cluster over HTTP, with the console.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use concoord_gateway::{AllowedOrigin, Certificate, GatewayConfig};
use concoord_server::observe::logging;
use tokio::net::TcpListener;

use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::options::cluster::BOOTSTRAP;
use crate::options::listen_address::host_and_port;
use crate::options::parse::seconds;
use crate::output::say;
use crate::runtime::runtime;
use crate::signals::stop_request;

/// The default address of a gateway.
pub(crate) const LISTEN: &str = "127.0.0.1:8140";

/// The default of `--idle-timeout`. Common load balancers reuse an idle connection for 60 s.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The gateway needs no key: each request carries a token of `concoord key client`.",
    after_long_help = EXIT_CODES
)]
pub(crate) struct Options {
    /// address:port of a replica, or several separated by commas, or their domain name
    #[arg(short, long, value_name = "BOOTSTRAP", default_value = BOOTSTRAP)]
    boot: String,
    /// Address to listen on; any other than a loopback address needs --tls-cert
    #[arg(long, value_parser = host_and_port, value_name = "ADDRESS:PORT", default_value = LISTEN)]
    listen: SocketAddr,
    /// Serve HTTPS with this certificate chain (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The private key of the certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// A name under which clients reach the gateway or its proxy, or several separated by commas;
    /// may be repeated [default: only IP addresses and localhost]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    host: Vec<String>,
    /// Let the pages of this site use the gateway, such as `https://app.example.com`; may be repeated
    #[arg(long, value_name = "ORIGIN")]
    allow_origin: Vec<AllowedOrigin>,
    /// Timeout of a call, without the time that it waits for a lock or an item
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "30s")]
    timeout: Duration,
    /// How long a connection may be idle once it has shown a valid token [default: 75s]
    #[arg(long, value_parser = seconds, value_name = "DURATION")]
    idle_timeout: Option<Duration>,
    /// Which replicas run the read-only calls of hosted objects
    #[arg(long, value_enum, default_value_t = Reads::Leader)]
    reads: Reads,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Reads {
    Leader,
    Followers,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let files = options.tls_cert.as_ref().zip(options.tls_key.as_ref());
    let certificate = files.map(|(chain, key)| Certificate::load(chain, key));
    let certificate = certificate.transpose().map_err(Failure::usage)?;
    if certificate.is_none() && !options.listen.ip().is_loopback() {
        return Err(Failure::usage(
            "other hosts would send their tokens in clear text: give a certificate with --tls-cert \
             and --tls-key, or listen on 127.0.0.1",
        ));
    }
    let scheme = if certificate.is_some() { "https" } else { "http" };
    let bootstrap: concoord::Bootstrap = options.boot.parse()?;
    let config = GatewayConfig {
        bootstrap: match options.reads {
            Reads::Leader => bootstrap,
            Reads::Followers => bootstrap.with_reads_at_followers(),
        },
        certificate,
        hosts: options.host.iter().map(|text| host_name(text).into()).collect(),
        origins: options.allow_origin.clone(),
        timeout: options.timeout,
        idle_timeout: options.idle_timeout.unwrap_or(IDLE_TIMEOUT),
        faults: None,
    };
    logging::start(false, None, "gateway").map_err(Failure::usage)?;
    raise_file_limit();
    runtime()?.block_on(async {
        let stop = stop_request()?;
        let listener = listen(options.listen).await?;
        let address = listener.local_addr().map_err(Failure::failed)?;
        say(format!("The gateway and its console are at {scheme}://{address}"));
        let serving = tokio::task::spawn_local(concoord_gateway::serve(listener, config));
        tokio::select! {
            Err(error) = serving => Err(Failure::failed(error)),
            // Run no destructors. They would close the sessions, and so release locks that HTTP
            // clients still rely on.
            () = stop => std::process::exit(0),
        }
    })
}

/// Returns the name in the value of `--host`, which people also write with a port or as a URL.
fn host_name(text: &str) -> &str {
    let text = text.trim();
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    rest.split([':', '/']).next().unwrap_or(rest)
}

async fn listen(address: SocketAddr) -> Result<TcpListener, Failure> {
    TcpListener::bind(address).await.map_err(|error| {
        Failure::new(Exit::Bind, format!("Cannot bind to {address}: {error}. Change --listen"))
    })
}

/// Listens on a loopback port. The default is the usual port of a gateway, or else any free one.
pub(crate) async fn listen_on_loopback(port: Option<u16>) -> Result<TcpListener, Failure> {
    let default: SocketAddr = LISTEN.parse().expect("the default is an address");
    match (TcpListener::bind((default.ip(), port.unwrap_or_else(|| default.port()))).await, port) {
        (Ok(listener), _) => Ok(listener),
        (Err(_), None) => TcpListener::bind((default.ip(), 0)).await.map_err(Failure::failed),
        (Err(error), Some(port)) => {
            Err(Failure::new(Exit::Bind, format!("Cannot bind to port {port}: {error}")))
        }
    }
}

/// Each HTTP connection and each session needs a file descriptor.
pub(crate) fn raise_file_limit() {
    // If this fails, the gateway serves fewer clients.
    concoord_os::raise_file_limit().unwrap_or_default();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_may_have_a_port_or_be_a_url() {
        for text in ["api.example", "api.example:8140", "https://api.example/", "api.example\r"] {
            assert_eq!(host_name(text), "api.example");
        }
    }
}
