//! `loggos console`: the console alone, for any Loggos or Apache Kafka cluster.

use std::io::Write as _;
use std::net::SocketAddr;
use std::process::ExitCode;

use axum::http::Extensions;
use clap::Args;
use loggos_client::Cluster;
use loggos_runtime::exit::Failure;
use loggos_runtime::http::{self, Names};
use loggos_runtime::options::Bootstrap;
use loggos_runtime::{exit, signals, telemetry, terminal};
use loggos_schema_registry::Store;
use loggos_trust::listen_address;

use crate::routes::routes;
use crate::state::{Backend, BrokerStopping, Console, Ensemble, User, cluster_config};

/// The options of `loggos console`.
#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    bootstrap: Bootstrap,

    /// Where the console listens. It has no login: every visitor acts with this command's credentials
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:9640", value_parser = listen_address::parse)]
    http_listen: SocketAddr,

    /// Host names under which browsers reach it, such as a proxy's
    #[arg(long, env = "LOGGOS_HTTP_HOST", value_name = "NAME,…", value_delimiter = ',')]
    http_host: Vec<String>,

    /// The coordination servers or the ZooKeeper that the Coordinator page shows
    #[arg(long, value_name = "HOST:PORT,…[/CHROOT]")]
    coordinator: Option<String>,

    #[command(flatten)]
    console: super::options::Options,
}

/// The cluster that the options name, in which every user is a guest.
struct Remote(Cluster);

impl Backend for Remote {
    fn user(&self, _request: &Extensions) -> User {
        User::GUEST
    }

    fn connect(&self, _user: &User) -> Result<Cluster, BrokerStopping> {
        // The other brokers too, so that the console outlives the one that it was given.
        let mut bootstrap = self.0.config().bootstrap.clone();
        bootstrap.extend(self.0.known().brokers.values().map(|node| node.address()));
        Ok(Cluster::with_security(cluster_config(bootstrap), self.0.security().clone()))
    }
}

/// Serves until a signal ends it.
pub fn run(options: Options) -> ExitCode {
    exit::run(&mut tokio::runtime::Builder::new_multi_thread(), serve(options))
}

async fn serve(options: Options) -> Result<(), Failure> {
    telemetry::start_for_server(telemetry::DEFAULT_FILTER).map_err(Failure::usage)?;
    let policy = options.console.policy().map_err(Failure::usage)?;
    let cluster = options.bootstrap.cluster().await?;
    cluster.refresh_now(&[]).await?;

    let listener = http::bind(options.http_listen)
        .await
        .map_err(|error| Failure::of_start(&error, error.is_transient()))?;
    let address = listener.local_addr()?;

    let ensemble = Ensemble { connect_string: options.coordinator, ..Ensemble::default() };
    let source = Remote(cluster.clone());
    let schemas = Store::new(move || source.connect(&User::GUEST).ok());
    let routes = routes(Console::new(Box::new(Remote(cluster)), policy, address, ensemble, schemas));
    let names = Names { own: Vec::new(), given: options.http_host };

    writeln!(terminal::unescaped_stdout(), "console at http://{address}/")?;
    tokio::select! {
        served = http::serve_console(listener, routes, names) => served.map_err(Failure::failed),
        () = signals::wait() => Ok(()),
    }
}
