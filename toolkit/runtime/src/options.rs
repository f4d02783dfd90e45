//! Options that several commands share, and their translation into client configs.

use std::time::Duration;

use clap::builder::Resettable;
use clap::{Arg, Args, FromArgMatches, ValueEnum};
use loggos_boxed::boxed;
use loggos_client::{Acks, Admin, ClientError, Cluster, OffsetSpec, ProducerConfig};
use loggos_protocol::acl::{Acl, AclFilter, PatternFilter};
use loggos_protocol::address::host_and_port;
use loggos_protocol::batch::Compression;
use loggos_protocol::ids::{PartitionId, TopicName};
pub use loggos_registry::clock::local as now;

use crate::client_config::Target;
use crate::credentials::{Access, Credentials};
use crate::exit::Failure;
use crate::instant::{self, ParseError};
use crate::size;

/// How long `send` waits for metadata or buffer space; short, so that a tool reports problems soon.
const MAX_BLOCK: Duration = Duration::from_secs(30);

/// Why a tool has no connection to its cluster.
#[derive(Debug)]
pub enum BootstrapError {
    /// The options, or the files that they name, can't be used.
    Settings(Failure),
    /// The cluster requires a login, and the tool has none.
    LoginRequired(ClientError),
    Cluster(ClientError),
}

impl From<BootstrapError> for Failure {
    fn from(error: BootstrapError) -> Self {
        match error {
            BootstrapError::Settings(failure) => failure,
            BootstrapError::LoginRequired(error) => Self::Failed(format!(
                "{error}; pass it with --client-config FILE or --profile NAME, or use --data-dir DIR on a server"
            )),
            BootstrapError::Cluster(error) => error.into(),
        }
    }
}

/// Where the cluster is, and how to log in.
#[derive(Args, Clone, Debug)]
pub struct Bootstrap {
    /// The bootstrap brokers; one that responds is enough [default: those of the client config or the data
    /// directory, or 127.0.0.1:9092]
    #[arg(
        long,
        short = 'b',
        visible_alias = "bootstrap-server",
        aliases = ["bootstrap-servers", "broker-list"],
        env = "LOGGOS_BOOTSTRAP",
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        value_parser = address
    )]
    bootstrap: Vec<String>,

    #[command(flatten)]
    credentials: Credentials,

    /// Whether the brokers are known from the local coordinator. In an open cluster they may lack its secret.
    #[arg(skip)]
    is_from_registry: bool,
}

/// `HOST:PORT`, also as Kafka's listeners have it.
fn address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let text = text.trim_prefix("PLAINTEXT://");
    if text.contains('/') || text.contains(char::is_whitespace) {
        return Err("it must be HOST:PORT, without a protocol or a path".to_owned());
    }

    match host_and_port(text) {
        Some((_, 1..)) => Ok(text.to_owned()),
        _ => Err("it must be HOST:PORT".to_owned()),
    }
}

impl Bootstrap {
    /// The cluster that a variable or the default profile names, for a command that lacks these options.
    pub fn of_environment() -> Option<Self> {
        // As for all commands, an empty variable is unset.
        let unless_empty = |argument: Arg| {
            let is_empty =
                argument.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
            if is_empty { argument.env(Resettable::Reset) } else { argument }
        };
        let command = Self::augment_args(clap::Command::new("loggos")).mut_args(unless_empty);
        let bootstrap = Self::from_arg_matches(&command.try_get_matches_from(["loggos"]).ok()?).ok()?;

        let access = bootstrap.access().ok()?;
        bootstrap.names_cluster(&access).then_some(bootstrap)
    }

    /// The client config or the server's identity that these options select.
    pub fn access(&self) -> Result<Access, Failure> {
        self.credentials.resolve_for(&self.bootstrap)
    }

    /// As [`access`](Self::access), for the HTTP port that `--http` names, if any.
    pub fn http_access(&self, http: Option<&str>) -> Result<Access, Failure> {
        let Some(address) = http else { return self.access() };
        let host = host_and_port(address).map_or(address, |(host, _)| host);
        self.credentials.resolve_for_host(&self.bootstrap, host)
    }

    /// Whether `--bootstrap` or the client config of `access` names the brokers. Otherwise they are local.
    pub fn names_cluster(&self, access: &Access) -> bool {
        self.is_given() || (!access.is_guess && access.file.bootstrap().is_some())
    }

    /// These options, for the brokers that the local coordinator's registry has.
    #[must_use]
    pub fn with_brokers(&self, brokers: Vec<String>) -> Self {
        Self { bootstrap: brokers, credentials: self.credentials.clone(), is_from_registry: true }
    }

    pub const fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Whether the user has named the brokers.
    pub fn is_given(&self) -> bool {
        !self.bootstrap.is_empty()
    }

    /// Connects to the cluster, and fails if no broker responds.
    #[boxed]
    pub async fn cluster(&self) -> Result<Cluster, Failure> {
        Ok(self.connect().await?.0)
    }

    #[boxed]
    pub async fn admin(&self) -> Result<Admin, Failure> {
        self.cluster().await.map(Admin::new)
    }

    /// Like [`cluster`](Self::cluster), with the identity that was accepted.
    #[boxed]
    pub async fn connect(&self) -> Result<(Cluster, Access), BootstrapError> {
        let mut access = self.access().map_err(BootstrapError::Settings)?;
        let mut cluster = self.reach(&access).await;

        // No option named this identity: it comes from a data directory that was found on this machine, and
        // may be another cluster's. The second attempt is anonymous, so it exposes no credentials.
        if cluster.is_err() && (access.is_guess || (self.is_from_registry && access.is_cluster_open)) {
            access = Access::default();
            cluster = self.reach(&access).await;
        }

        match cluster {
            Err(error) if error.is_login_failure() && access.file.security.settings().sasl.is_none() => {
                Err(BootstrapError::LoginRequired(error))
            }
            Err(error) => Err(BootstrapError::Cluster(error)),
            Ok(cluster) => Ok((cluster, access)),
        }
    }

    /// A client without TLS or a login, if the user has named the brokers. It has not connected yet.
    pub fn anonymous(&self) -> Option<Cluster> {
        self.is_given().then(|| self.client(&Access::default()))
    }

    async fn reach(&self, access: &Access) -> Result<Cluster, ClientError> {
        let cluster = self.client(access);
        cluster.any().await?;
        Ok(cluster)
    }

    fn client(&self, access: &Access) -> Cluster {
        let given = (!self.bootstrap.is_empty()).then(|| self.bootstrap.join(","));
        let target = Target::new(&access.file, given.or_else(|| access.local_address("kafka")).as_deref());
        Cluster::with_security(target.cluster, target.security)
    }
}

/// When a record counts as written.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum AcksOption {
    /// When it is sent
    #[value(name = "0")]
    None,
    /// When the leader has it
    #[value(name = "1")]
    Leader,
    /// When all in-sync replicas have it
    #[value(name = "all", alias = "-1")]
    All,
}

/// The producer's options.
#[derive(Args, Clone, Debug)]
pub struct ProducerOptions {
    /// When a record counts as written
    #[arg(long, value_enum, default_value = "all")]
    acks: AcksOption,

    /// How batches are compressed: none, gzip, snappy, lz4 or zstd
    #[arg(long, short = 'z', value_name = "CODEC", default_value = "none", value_parser = compression)]
    compression: Compression,

    /// How long a batch waits to be filled
    #[arg(long, value_name = "MS", default_value_t = 5, value_parser = clap::value_parser!(u64).range(..=60_000))]
    linger_ms: u64,

    /// Size at which a batch is full, such as 64KiB
    #[arg(long, value_name = "BYTES", default_value_t = 64 * 1024, value_parser = size::between::<u32, 1, { 100 << 20 }>)]
    batch_bytes: u32,
}

fn compression(name: &str) -> Result<Compression, String> {
    Compression::from_name(name).ok_or_else(|| "it must be none, gzip, snappy, lz4 or zstd".to_owned())
}

impl ProducerOptions {
    pub fn config(&self, cluster: &Cluster) -> ProducerConfig {
        let defaults = ProducerConfig::default().with_cluster(cluster.config().clone());
        let batch_bytes = self.batch_bytes as usize;
        ProducerConfig {
            acks: match self.acks {
                AcksOption::None => Acks::None,
                AcksOption::Leader => Acks::Leader,
                AcksOption::All => Acks::All,
            },
            compression: self.compression,
            linger: Duration::from_millis(self.linger_ms),
            batch_bytes,
            max_request_bytes: defaults.max_request_bytes.max(batch_bytes),
            buffer_bytes: defaults.buffer_bytes.max(batch_bytes.saturating_mul(4)),
            max_block: MAX_BLOCK,
            ..defaults
        }
    }
}

/// Parses a topic name, by Kafka's rules.
pub fn topic_name(text: &str) -> Result<TopicName, String> {
    if TopicName::is_valid(text) {
        Ok(TopicName::from(text))
    } else {
        Err("a topic's name is 1 to 249 of a-z A-Z 0-9 . _ -".to_owned())
    }
}

pub fn partition(text: &str) -> Result<PartitionId, &'static str> {
    text.trim()
        .parse()
        .ok()
        .filter(|raw| *raw >= 0)
        .map(PartitionId::new)
        .ok_or("it must be a number from 0 up")
}

/// [`instant::position`] by this machine's clock.
pub fn position(text: &str) -> Result<OffsetSpec, ParseError> {
    instant::position(text, now())
}

/// The filter that selects only this ACL.
pub fn acl_filter(Acl { pattern, entry }: Acl) -> AclFilter {
    AclFilter {
        resource_type: Some(pattern.resource_type),
        name: Some(pattern.name),
        pattern_type: PatternFilter::from_code(pattern.pattern_type.code()).ok(),
        principal: Some(entry.principal),
        host: Some(entry.host),
        operation: Some(entry.operation),
        permission: Some(entry.permission),
    }
}

/// `KEY=VALUE`.
pub fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("it must be KEY=VALUE".to_owned()),
    }
}
