//! `concoord etcd`: copies the keys of a running etcd.

use std::path::PathBuf;
use std::time::Duration;

use concoord::Options as ClientOptions;
use concoord::tokio::Client;
use concoord_core::builtin::keyspace::CLASS;
use concoord_etcd::{ClientError, Connection, ImportError, Imported, OBJECT, client_tls, import};
use tokio::time::timeout;

use crate::exit::Failure;
use crate::options::cluster::ClusterOptions;
use crate::output::{grouped, note, say};
use crate::runtime::runtime;

/// Other users can see arguments, so the password is in the variable that etcdctl reads.
const PASSWORD_VARIABLE: &str = "ETCDCTL_PASSWORD";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Copy the keys and leases of a running etcd, with their revisions. Stop its writers first
    Import(Import),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Import {
    /// One member of etcd, such as `http://127.0.0.1:2379`
    url: String,
    /// First delete the keys and leases that the cluster has
    #[arg(long)]
    replace: bool,
    /// For https: the authorities that have signed etcd's certificate (PEM)
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// A client certificate for etcd (PEM)
    #[arg(long, value_name = "FILE", requires_all = ["cacert", "key_file"])]
    cert: Option<PathBuf>,
    /// Its private key (PEM)
    #[arg(long, value_name = "FILE", requires = "cert")]
    key_file: Option<PathBuf>,
    /// A user of etcd, whose password is in $ETCDCTL_PASSWORD
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    #[command(flatten)]
    cluster: ClusterOptions,
}

pub(crate) fn run(Command::Import(options): &Command) -> Result<(), Failure> {
    let imported = runtime()?.block_on(async {
        let source = connect(options).await?;
        let object =
            ClientOptions { class: Some(CLASS.into()), name: OBJECT.into(), ..Default::default() };
        let object = ClientOptions { timeout: CONNECT_TIMEOUT * 3, ..object };
        let target = Client::connect(&options.cluster.bootstrap(), object).await?;
        let imported = import(&source, &target, options.replace).await;
        target.close().await;
        imported.map_err(|error| {
            if let ImportError::Target(error) = error {
                error.into()
            } else {
                Failure::failed(error)
            }
        })
    })?;
    let Imported { keys, expired_keys, leases, copied_revision, source_revision, revision } =
        imported;
    say(format!(
        "copied {} and {} of revision {copied_revision}; the cluster continues at \
         revision {revision}",
        counted(keys, "key"),
        counted(leases, "lease")
    ));
    if expired_keys > 0 {
        note(format!("Left out {} whose lease had ended.", counted(expired_keys, "key")));
    }
    if source_revision > copied_revision {
        return Err(Failure::failed(format!(
            "etcd has changed meanwhile, up to revision {source_revision}, and the copy \
             lacks these changes. Stop its writers, and import again with --replace."
        )));
    }
    Ok(())
}

fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(count), if count == 1 { "" } else { "s" })
}

async fn connect(options: &Import) -> Result<Connection, Failure> {
    let own = options.cert.as_deref().zip(options.key_file.as_deref());
    let tls = options.cacert.as_deref().map(|authorities| client_tls(authorities, own));
    let tls = tls.transpose().map_err(Failure::usage)?;
    let user = options.user.as_ref().map(|name| {
        let password = std::env::var(PASSWORD_VARIABLE).ok().filter(|_| !name.contains(':'));
        let advice = format!("--user takes only the name: set {PASSWORD_VARIABLE} to the password");
        password.map(|password| (name, password)).ok_or_else(|| Failure::usage(advice))
    });
    let user = user.transpose()?;
    let url = options.url.trim();
    let connecting = async {
        let mut connection = Connection::open(url, tls).await?;
        if let Some((name, password)) = user {
            connection.authenticate(name, &password).await?;
        }
        Ok(connection)
    };
    match timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(connection)) => Ok(connection),
        Ok(Err(ClientError::Url(advice))) => Err(Failure::usage(advice)),
        Ok(Err(error)) => Err(Failure::failed(format!("{url}: {error}"))),
        Err(_) => Err(Failure::failed(format!("{url} does not answer"))),
    }
}
