//! `concoord console`: shows the console of a folder or a cluster to the user who runs the command.

use std::time::Duration;

use concoord_gateway::{GatewayConfig, Owner};
use concoord_server::observe::logging;

use crate::commands::gateway;
use crate::exit::{EXIT_CODES, Failure};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::port_or_any;
use crate::output::say;
use crate::replica_connection::{CONNECT_TIMEOUT, ReplicaConnection};
use crate::runtime::runtime;
use crate::signals::stop_request;

/// The timeout of the calls that the console makes.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Loopback port of the console [default: 8140 if it is free]
    #[arg(long, value_parser = port_or_any)]
    port: Option<u16>,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let bootstrap = options.cluster.bootstrap();
    // Report a wrong address or a missing key here, and not in the browser.
    drop(ReplicaConnection::open(&bootstrap, CONNECT_TIMEOUT)?);
    let config = GatewayConfig {
        bootstrap: bootstrap.parse()?,
        certificate: None,
        hosts: Vec::new(),
        origins: Vec::new(),
        timeout: CALL_TIMEOUT,
        idle_timeout: gateway::IDLE_TIMEOUT,
        faults: None,
    };
    let _logging = logging::start(false, None, "console").map_err(Failure::usage)?;
    runtime()?.block_on(async {
        let stop = stop_request()?;
        let listener = gateway::listen_on_loopback(options.port).await?;
        let address = listener.local_addr().map_err(Failure::failed)?;
        let owner = Owner::generate();
        // A browser sends the part after `#` to no server.
        say(format!(
            "Console: http://{address}/#token={}\n\
             Anybody on this host who knows this link has your rights, until you press Ctrl-C.",
            *owner.token().to_text()
        ));
        tokio::select! {
            never = concoord_gateway::serve_owner(listener, config, owner) => match never {},
            () = stop => Ok(()),
        }
    })
}
