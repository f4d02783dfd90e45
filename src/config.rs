//! The options of the long-running roles. One field declares an option's flag, environment variable, TOML
//! key, default and unit. A flag overrides the environment, which overrides the file, which overrides the
//! default.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::builder::FalseyValueParser;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use loggos_runtime::config_file::{self, Error, Node};
use loggos_runtime::telemetry;
use loggos_trust::client::properties::PropertiesError;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use crate::endpoints::{has_no_host, listen};

/// The options that are addresses to listen on, by their keys in the file.
const LISTENERS: [&str; 4] = ["listen", "http-listen", "coordinator-listen", "peer-listen"];

/// Options of `loggos serve`.
#[derive(Args, Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ServeOptions {
    #[command(flatten)]
    #[serde(flatten)]
    pub common: CommonOptions,
    #[command(flatten)]
    #[serde(flatten)]
    pub ensemble: EnsembleOptions,

    /// Where Kafka clients connect, as ADDRESS:PORT; port 0 takes a free one
    #[arg(
        long,
        env = "LOGGOS_LISTEN",
        value_name = "ADDR:PORT",
        default_value = "127.0.0.1:9092",
        value_parser = listen
    )]
    pub listen: SocketAddr,

    /// The HOST:PORT advertised to clients; empty means the listen address
    #[arg(long, env = "LOGGOS_ADVERTISE", value_name = "HOST:PORT", default_value = "")]
    pub advertise: String,

    /// The HOST:PORT advertised to other brokers, if it differs from the clients'; empty means the same
    #[arg(long, env = "LOGGOS_REPLICATION_ADVERTISE", value_name = "HOST:PORT", default_value = "")]
    pub replication_advertise: String,

    /// A second HTTP port with only the schema registry and records over HTTP, which --http-listen has too;
    /// empty means none
    #[arg(long, env = "LOGGOS_API_LISTEN", value_name = "ADDR:PORT", default_value = "")]
    #[serde(default)]
    pub api_listen: String,

    /// Run a broker alone, against this coordinator (Loggos', or ZooKeeper 3.5 or newer), as
    /// HOST:PORT,…[/chroot]
    #[arg(long, env = "LOGGOS_COORDINATOR", value_name = "HOST:PORT,…", default_value = "")]
    pub coordinator: String,

    /// TLS and login for an external ZooKeeper, in a properties file. Loggos' coordinator needs only --secret
    #[arg(long, env = "LOGGOS_COORDINATOR_CONFIG", value_name = "FILE", default_value = "")]
    #[serde(default)]
    pub coordinator_config: String,

    /// This broker's id; with -1 the registry assigns one, which is stored in the data directory
    #[arg(long, env = "LOGGOS_BROKER_ID", value_name = "ID", default_value_t = -1, allow_negative_numbers = true)]
    pub broker_id: i32,

    /// The id of the cluster, if this combined server founds one; empty means a random id
    #[arg(long, env = "LOGGOS_CLUSTER_ID", value_name = "ID", default_value = "")]
    #[serde(default)]
    pub cluster_id: String,

    /// The rack or zone of this machine: replicas are spread over racks, consumers may read from their own
    #[arg(long, env = "LOGGOS_RACK", value_name = "NAME", default_value = "")]
    pub rack: String,

    /// The directories for the logs, one on each disk; by default `broker` in the data directory
    #[arg(long, env = "LOGGOS_LOG_DIRS", value_name = "DIR,…", value_delimiter = ',')]
    #[serde(default)]
    pub log_dirs: Vec<String>,

    /// A directory on a volume of its own for the commit journals; empty keeps each in its log directory
    #[arg(long, env = "LOGGOS_JOURNAL_DIR", value_name = "DIR", default_value = "")]
    #[serde(default)]
    pub journal_dir: String,

    /// The store of tiered topics, the same for all brokers: s3://BUCKET/PREFIX, gs://…, az://… or a
    /// directory. New topics are then tiered by default
    #[arg(long, env = "LOGGOS_TIER", value_name = "URL", default_value = "", hide_env_values = true)]
    #[serde(default)]
    pub tier: String,

    /// The broker's session timeout with the coordinator, in milliseconds: how long a dead broker stays
    /// leader (an external ZooKeeper rounds it up to two of its ticks)
    #[arg(long, env = "LOGGOS_SESSION_TIMEOUT_MS", value_name = "MS", default_value_t = 600)]
    pub session_timeout_ms: u32,

    /// One of Kafka's broker configs, as KEY=VALUE, KEY=@FILE or KEY=env:NAME; may be given many times (env:
    /// separated by ';')
    #[arg(
        long = "set",
        env = "LOGGOS_SET",
        value_name = "KEY=VALUE",
        value_delimiter = ';',
        hide_env_values = true
    )]
    #[serde(default)]
    pub set: Vec<String>,

    /// A file of topics, group configs, users, ACLs and quotas, as for `loggos apply`; at each start, the
    /// server is ready only once it is applied
    #[arg(long, env = "LOGGOS_APPLY", value_name = "FILE", default_value = "")]
    #[serde(default)]
    pub apply: String,

    #[command(flatten)]
    #[serde(flatten)]
    pub console: loggos_console::Options,
}

/// Options of `loggos coordinator`.
#[derive(Args, Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct CoordinatorRoleOptions {
    #[command(flatten)]
    #[serde(flatten)]
    pub common: CommonOptions,
    #[command(flatten)]
    #[serde(flatten)]
    pub ensemble: EnsembleOptions,

    /// Be a witness: vote and store votes, hold no registry, take no clients. Two full servers and a witness
    /// survive the loss of one. Decided at the first start, with --servers or --join
    #[arg(long, env = "LOGGOS_WITNESS", value_parser = FalseyValueParser::new())]
    #[serde(default)]
    pub witness: bool,
}

/// The options of every long-running role.
#[derive(Args, Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct CommonOptions {
    /// The data directory; created if absent
    #[arg(long, env = "LOGGOS_DATA_DIR", value_name = "DIR", default_value = "./loggos-data")]
    pub data_dir: PathBuf,

    /// Where the web console, its API, /metrics, /healthz and /readyz are served over HTTP
    #[arg(
        long,
        env = "LOGGOS_HTTP_LISTEN",
        value_name = "ADDR:PORT",
        default_value = "127.0.0.1:9644",
        value_parser = listen
    )]
    pub http_listen: SocketAddr,

    /// Extra host names of this server, such as a proxy's. The console, records, schemas and /commands/
    /// accept them in Host and Origin, and a certificate that the server issues itself lists them
    #[arg(long, env = "LOGGOS_HTTP_HOST", value_name = "NAME,…", value_delimiter = ',')]
    #[serde(default)]
    pub http_host: Vec<String>,

    /// Require TLS and a login on every port. Secures a new cluster or a single server. In any other open
    /// cluster the start fails: run `loggos security required` first
    #[arg(long, env = "LOGGOS_SECURE", value_parser = FalseyValueParser::new())]
    #[serde(default)]
    pub secure: bool,

    /// A file with the cluster secret, from `loggos secret new` or another server's data directory; it is
    /// copied into a data directory that has none
    #[arg(long, env = "LOGGOS_SECRET", value_name = "FILE", default_value = "", hide_env_values = true)]
    #[serde(default)]
    pub secret: String,

    /// More host names and addresses by which clients reach this server, for its certificate
    #[arg(long, env = "LOGGOS_NAMES", value_name = "NAME,…", value_delimiter = ',')]
    #[serde(default)]
    pub names: Vec<String>,

    /// The log level on stderr: error, warn, info, debug, or a filter like warn,loggos=debug; add json for
    /// one JSON object per line
    #[arg(long, env = "LOGGOS_LOG", value_name = "FILTER", default_value = telemetry::DEFAULT_FILTER)]
    pub log: String,

    /// The format of log lines
    #[arg(
        long,
        env = "LOGGOS_LOG_FORMAT",
        value_name = "FORMAT",
        default_value = telemetry::TEXT,
        value_parser = [telemetry::TEXT, telemetry::JSON]
    )]
    #[serde(default = "text")]
    pub log_format: String,

    /// Network threads; 0 means one per processor, and one for `loggos coordinator`
    #[arg(long, env = "LOGGOS_THREADS", value_name = "N", default_value_t = 0)]
    pub threads: usize,

    #[arg(skip)]
    #[serde(skip)]
    pub origins: Origins,
}

impl CommonOptions {
    /// The log filter, with the format.
    pub fn lines(&self) -> String {
        // A format named in `--log` comes last, and wins.
        if self.log_format == telemetry::TEXT {
            self.log.clone()
        } else {
            format!("{},{}", self.log_format, self.log)
        }
    }
}

fn text() -> String {
    telemetry::TEXT.to_owned()
}

/// The options of a coordination server, combined with a broker or alone.
#[derive(Args, Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct EnsembleOptions {
    /// Where ZooKeeper clients, including brokers, connect
    #[arg(
        long,
        env = "LOGGOS_COORDINATOR_LISTEN",
        value_name = "ADDR:PORT",
        default_value = "127.0.0.1:2181",
        value_parser = listen
    )]
    pub coordinator_listen: SocketAddr,

    /// Where the other coordination servers connect; a standalone server takes the next free port if 2888
    /// is in use
    #[arg(
        long,
        env = "LOGGOS_PEER_LISTEN",
        value_name = "ADDR:PORT",
        default_value = "127.0.0.1:2888",
        value_parser = listen
    )]
    pub peer_listen: SocketAddr,

    /// This server's name, by which the other servers and its clients reach it. Empty takes its entry in
    /// --servers, or the name that it or its predecessor had, or else its host name or IP address
    #[arg(long, env = "LOGGOS_PEER_ADVERTISE", value_name = "HOST[:PORT]", default_value = "")]
    #[serde(default)]
    pub peer_advertise: String,

    /// Where the other servers connect to catch up, which may be --peer-listen; empty takes the port 1000
    /// above that
    #[arg(long, env = "LOGGOS_BULK_LISTEN", value_name = "ADDR:PORT", default_value = "")]
    pub bulk_listen: String,

    /// The peer addresses of all servers of a new coordinator, the same list on each machine: it forms
    /// once, when all of them are up. Without it (and without --join) the server is standalone
    #[arg(long, env = "LOGGOS_SERVERS", value_name = "HOST[:PORT],…", value_delimiter = ',')]
    #[serde(default)]
    pub servers: Vec<String>,

    /// Join a running coordinator as a new server, through the server with this peer address
    #[arg(long, env = "LOGGOS_JOIN", value_name = "HOST[:PORT]", default_value = "")]
    pub join: String,

    /// The zone of this coordination server: votes are spread over zones, so that the loss of one leaves
    /// a majority. Empty means the --rack of a combined server
    #[arg(long, env = "LOGGOS_ZONE", value_name = "NAME", default_value = "")]
    pub zone: String,

    /// How often the coordinator's leader sends heartbeats, in milliseconds
    #[arg(long, env = "LOGGOS_HEARTBEAT_MS", value_name = "MS", default_value_t = 50)]
    pub heartbeat_ms: u64,

    /// The duration of the leader's lease, in milliseconds: the others wait that long before they elect
    /// another
    #[arg(long, env = "LOGGOS_LEASE_MS", value_name = "MS", default_value_t = 300)]
    pub lease_ms: u64,

    /// The number of voters to which the coordinator grows as servers join: 1, 3, 5 or 7; further servers
    /// are spares
    #[arg(long, env = "LOGGOS_GROW_TO", value_name = "N", default_value_t = 5)]
    pub grow_to: usize,

    /// How long a voter may be unreachable before a spare replaces it, in milliseconds
    #[arg(long, env = "LOGGOS_REPLACE_AFTER_MS", value_name = "MS", default_value_t = 10_800_000)]
    pub replace_after_ms: u64,

    /// Serve reads to clients that accept it while the coordinator has no leader
    #[arg(long, env = "LOGGOS_READ_ONLY_MODE", value_parser = FalseyValueParser::new())]
    #[serde(default)]
    pub read_only_mode: bool,

    /// Let ZooKeeper clients change the ensemble by `reconfig`, with WRITE on /zookeeper/config; then only
    /// clients and operators change its voters, and it doesn't grow by itself
    #[arg(long, env = "LOGGOS_RECONFIG_ENABLED", value_parser = FalseyValueParser::new())]
    #[serde(default)]
    pub reconfig_enabled: bool,

    /// Reject writes beyond a hard quota, as ZooKeeper's enforceQuota; without it they are only logged
    #[arg(long, env = "LOGGOS_ENFORCE_QUOTA", value_parser = FalseyValueParser::new())]
    #[serde(default)]
    pub enforce_quota: bool,

    /// The shortest session timeout that a client can request, in milliseconds. The default applies to
    /// Loggos' own clients; others get at least 4000, as from ZooKeeper
    #[arg(long, env = "LOGGOS_SESSION_MIN_MS", value_name = "MS", default_value_t = 500)]
    pub session_min_ms: u32,

    /// The longest session timeout that a client can request, in milliseconds
    #[arg(long, env = "LOGGOS_SESSION_MAX_MS", value_name = "MS", default_value_t = 60_000)]
    pub session_max_ms: u32,

    /// The most client connections to the coordinator from one address; 0 is no limit
    #[arg(long, env = "LOGGOS_CONNECTIONS_PER_ADDRESS", value_name = "N", default_value_t = 0)]
    pub connections_per_address: usize,

    /// The largest request to the coordinator, as ZooKeeper's jute.maxbuffer, up to 8388608; the same on all
    /// servers and brokers
    #[arg(long, env = "LOGGOS_JUTE_MAXBUFFER", value_name = "BYTES", default_value_t = 1_048_575)]
    pub jute_maxbuffer: usize,

    /// How often the coordinator removes unused containers and nodes past their time to live, in milliseconds
    #[arg(long, env = "LOGGOS_UNUSED_CHECK_MS", value_name = "MS", default_value_t = 60_000)]
    pub unused_check_ms: u64,

    /// The superuser of the registry: user:base64(sha1(user:password)), as ZooKeeper's superDigest
    #[arg(
        long,
        env = "LOGGOS_SUPER_DIGEST",
        value_name = "USER:DIGEST",
        default_value = "",
        hide_env_values = true
    )]
    pub super_digest: String,

    /// Whether the ledger's files are only as large as the largest request needs, as for `--temporary`.
    #[arg(skip)]
    #[serde(skip)]
    pub has_small_ledger: bool,
}

impl EnsembleOptions {
    pub fn server_addresses(&self) -> Vec<String> {
        self.servers.iter().map(|server| with_port(server, PEER_PORT)).collect()
    }

    pub fn join_address(&self) -> Option<String> {
        (!self.join.is_empty()).then(|| with_port(&self.join, PEER_PORT))
    }

    pub fn advertised_address(&self) -> Option<String> {
        (!self.peer_advertise.is_empty()).then(|| with_port(&self.peer_advertise, self.peer_listen.port()))
    }
}

const PEER_PORT: u16 = 2888;

/// Adds a port to a host that has none.
fn with_port(server: &str, port: u16) -> String {
    let server = server.trim();
    let lacks_port = !server.is_empty() && (!server.contains(':') || server.ends_with(']'));
    if lacks_port { format!("{server}:{port}") } else { server.to_owned() }
}

/// The options of a role, which can be read from and written to TOML.
pub trait RoleOptions: Serialize + for<'de> Deserialize<'de> {
    fn common(&mut self) -> &mut CommonOptions;
}

impl RoleOptions for ServeOptions {
    fn common(&mut self) -> &mut CommonOptions {
        &mut self.common
    }
}

impl RoleOptions for CoordinatorRoleOptions {
    fn common(&mut self) -> &mut CommonOptions {
        &mut self.common
    }
}

/// The options that came from a file or from Kafka's variables, for what is reported only when the server
/// starts.
#[derive(Clone, Debug, Default)]
pub struct Origins {
    /// The file and line or the variable of each, by the name that errors use: a flag, or a broker config.
    pub locations: BTreeMap<String, String>,
    /// Settings of Kafka or ZooKeeper that don't apply as they did there.
    pub warnings: Vec<String>,
    /// The broker configs that come from Kafka's file or variables.
    pub translated: Vec<String>,
    /// The directories that `server.properties` names, if that is the file.
    pub kafkas_directories: Option<Vec<PathBuf>>,
    /// The listeners whose address was given without a host, as in `:9092`, by their keys in the file.
    pub wildcards: BTreeSet<String>,
    /// Whether a flag, a variable or the file sets `--listen`, if only to its default.
    pub is_listen_given: bool,
    /// Whether a config file was read.
    pub has_file: bool,
}

impl Origins {
    /// Appends to an error the location of each option that it names.
    pub fn annotate(&self, error: &str) -> String {
        let words: Vec<&str> =
            error.split(|sign: char| !sign.is_alphanumeric() && !"-._".contains(sign)).collect();
        let named = self.locations.iter().filter(|(name, _)| words.contains(&name.as_str()));
        named.fold(error.to_owned(), |text, (name, location)| {
            format!("{text} ({} is set in {location})", name.trim_start_matches('-'))
        })
    }
}

/// Why `--config` or `--dump-config` fails.
#[derive(Debug, thiserror::Error)]
pub enum OptionsError {
    #[error("--config: {0}")]
    Merge(#[source] toml::ser::Error),
    #[error(transparent)]
    Dump(#[from] toml::ser::Error),
    #[error("--config: {0}")]
    Translated(#[from] toml::de::Error),
    #[error(transparent)]
    File(#[from] config_file::ReadError),
    #[error("--config: {}: {}", .0.display(), .1)]
    Properties(PathBuf, #[source] PropertiesError),
    #[error(transparent)]
    Setting(#[from] crate::settings::SettingError),
}

/// The listeners that a flag or a variable gives without a host.
pub fn given_wildcards(matches: &ArgMatches) -> impl Iterator<Item = String> {
    let is_wildcard = |key: &&str| {
        let given = matches.try_get_raw(&key.replace('-', "_")).ok().flatten();
        given.and_then(Iterator::last).is_some_and(|text| has_no_host(&text.to_string_lossy()))
    };
    LISTENERS.into_iter().filter(is_wildcard).map(str::to_owned)
}

/// Merges a TOML file into the options: a key applies unless a flag or an environment variable sets it.
pub fn merge_file<O: RoleOptions>(
    options: O,
    matches: &ArgMatches,
    file: &Path,
    bytes: &[u8],
) -> Result<O, OptionsError> {
    let mut merged = Table::try_from(&options).map_err(OptionsError::Merge)?;
    let known: Vec<String> = merged.keys().cloned().collect();
    let known: Vec<&str> = known.iter().map(String::as_str).collect();

    let merge = |root: &Node| -> Result<O, Error> {
        let mut options = options;
        let mut lines = BTreeMap::new();
        let mut wildcards = BTreeSet::new();
        for (key, node) in config_file::match_keys(root, &known)? {
            if key == "set" {
                merged[key] = merge_settings(node, matches, &known, &mut lines)?;
            } else if is_unset(matches, &key.replace('-', "_")) {
                merged[key] = node.locate(convert(key, node, &merged[key]))?;
                lines.insert(format!("--{key}"), node.line);
                if LISTENERS.contains(&key) && String::deserialize(node).is_ok_and(|text| has_no_host(&text))
                {
                    wildcards.insert(key.to_owned());
                }
            }
            // `convert` has checked everything but the range of a number.
            options = O::deserialize(Value::Table(merged.clone()))
                .map_err(|_| node.expected(format!("a whole number from 0 to {}", i32::MAX)))?;
        }

        let locate = |(name, line): (String, usize)| (name, format!("{}, line {line}", file.display()));
        options.common().origins.wildcards = wildcards;
        options.common().origins.locations = lines.into_iter().map(locate).collect();
        Ok(options)
    };

    let merged = Node::parse(bytes).and_then(|root| merge(&root));
    merged.map_err(|error| config_file::ReadError::Invalid(file.to_owned(), error).into())
}

/// A value of the file, converted to the type of the option's default.
fn convert(key: &str, node: &Node, default: &Value) -> Result<Value, Error> {
    Ok(match (key, default) {
        (_, Value::Integer(_)) => i64::deserialize(node)?.into(),
        (_, Value::Boolean(_)) => bool::deserialize(node)?.into(),
        (_, Value::Array(_)) => {
            let list: String = config_file::addresses(node)?;
            list.split(',').map(str::trim).filter(|item| !item.is_empty()).collect::<Vec<_>>().into()
        }
        _ if LISTENERS.contains(&key) => config_file::listen_address(node)?.to_string().into(),
        ("coordinator", _) => config_file::addresses(node)?,
        ("log-format", _) => match String::deserialize(node)?.to_ascii_lowercase().as_str() {
            format @ (telemetry::TEXT | telemetry::JSON) => format.into(),
            _ => return Err(node.expected("text or json")),
        },
        _ => String::deserialize(node)?.into(),
    })
}

/// The options as a TOML file that `--config` reads back.
pub fn dump<O: RoleOptions>(options: &O) -> Result<String, OptionsError> {
    let mut table = Table::try_from(options)?;
    if let Some(Value::Array(settings)) = table.remove("set") {
        let pairs: Vec<String> = settings.iter().filter_map(Value::as_str).map(str::to_owned).collect();
        let pairs = crate::settings::redacted(&pairs)?;
        let pairs = pairs.into_iter().map(|(key, value)| (key, Value::String(value))).collect();
        table.insert("set".to_owned(), Value::Table(pairs));
    }
    if let Some(Value::String(url)) = table.get_mut("tier") {
        *url = loggos_tier::store::without_secrets(url);
    }
    Ok(toml::to_string(&table)?)
}

pub fn is_unset(matches: &ArgMatches, id: &str) -> bool {
    matches!(matches.value_source(id), None | Some(ValueSource::DefaultValue))
}

/// The file's `[set]` table, followed by the pairs of the command line, which override it.
fn merge_settings(
    table: &Node,
    matches: &ArgMatches,
    options: &[&str],
    lines: &mut BTreeMap<String, usize>,
) -> Result<Value, Error> {
    let mut pairs = Vec::new();
    for node in table.leaves() {
        let Some((_, key)) = node.key.split_once('.') else {
            return Err(node.expected("a table of Kafka's broker configs, as in [set]"));
        };
        if options.contains(&key) {
            return Err(node.error("this is not one of Kafka's broker configs; move it above [set]"));
        }
        if let Some(first) = lines.insert(key.to_owned(), node.line) {
            return Err(node.error(format!("this key is already set in line {first}")));
        }

        let value = match &node.value {
            config_file::Value::Integer(number, _) => number.to_string(),
            _ => Vec::<String>::deserialize(node)?.join(","),
        };
        pairs.push(format!("{key}={value}"));
    }

    for pair in matches.get_many::<String>("set").into_iter().flatten() {
        lines.remove(pair.split('=').next().unwrap_or_default().trim());
        pairs.push(pair.clone());
    }
    Ok(pairs.into())
}
