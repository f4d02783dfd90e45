//! Short-lived commands: administration, lines in and out, measurements, and a look into segment files.
//!
//! | file | command |
//! |---|---|
//! | `topic`, `reassign`, `reassign_log_dirs`, `topic_delete`, `topic_elect`, `topic_records`, `topic_tier` | `loggos topic create, list, describe, alter, delete, undelete, fork, reassign, elect-leaders, delete-records` |
//! | `apply` | `loggos apply`, and what `serve --apply` and `kubernetes apply` share with it |
//! | `broker` | `loggos broker list, describe, drain, maintenance, retire, drop-strays, log-level`; `loggos config describe, set, reset` |
//! | `balance`, `follower` | `loggos balance`; the progress of the controller's moves |
//! | `produce` | `loggos produce`: lines to records |
//! | `group`, `group_reset`, `group_configure`, `group_delete`, `group_redrive` | `loggos group list, describe, reset-offsets, configure, redrive, delete` |
//! | `group_pause`, `group_offsets_file` | `loggos group pause, resume`; the file of `reset-offsets --from-file` |
//! | `transaction` | `loggos transaction list, describe, abort, find-hanging` |
//! | `consume`, `output`, `template` | `loggos consume`: records to lines; the printing; its templates |
//! | `schema` | `loggos schema list, get, register, check, delete, adopt, import` |
//! | `user` | `loggos user create, renew, refresh, list, describe, delete` |
//! | `http`, `cluster_id` | requests to the HTTP port; whether a port belongs to the chosen cluster |
//! | `perf` | `loggos perf`, `loggos perf produce, consume` |
//! | `registry` | `loggos registry ls, get, set, watch`: the tree as files |
//! | `lock`, `job` | `loggos lock`; running the user's command, also for `serve --temporary` |
//! | `registry_user` | `loggos registry user` |
//! | `security` | `loggos security`, `loggos secret` |
//! | `dump_log` | `loggos dump-log` |
//! | `ensemble` | `loggos coordinator status, members, add, remove, replace, transfer` |
//! | `recover` | `loggos coordinator recover` |
//! | `doctor`, `health` | `loggos doctor`, `loggos health` |
//! | `kubernetes` | `loggos kubernetes`: what the pods of the Helm chart run |
//! | `configs` | requests about the configs of any resource |
//! | `ends` | independent offset lookups in many partitions |
//! | `preview` | dry runs, and what a change deletes, skips or replays |
//!
//! All but `dump-log`, `ensemble`, `recover` and `broker retire` are clients like any other: they see Kafka's
//! wire, or ZooKeeper's, and nothing else.

mod apply;
mod balance;
mod broker;
mod cluster_id;
mod compaction;
mod configs;
mod consume;
mod doctor;
mod dump_log;
mod ends;
pub mod ensemble;
mod follower;
mod group;
mod group_configure;
mod group_delete;
mod group_offsets_file;
mod group_pause;
mod group_redrive;
mod group_reset;
mod health;
mod http;
pub mod job;
mod kubernetes;
mod lock;
mod output;
mod perf;
mod preview;
mod produce;
mod reassign;
mod reassign_log_dirs;
mod recover;
mod registry;
mod registry_user;
mod schema;
mod security;
mod template;
mod topic;
mod topic_delete;
mod topic_elect;
mod topic_records;
mod topic_tier;
mod transaction;
mod user;

use std::process::ExitCode;

use clap::Subcommand;
use loggos_runtime::exit::{self, Failure};
use loggos_runtime::{json, registry_access, table};

pub use self::apply::file::{DeclaredFile, FileError as DeclaredFileError};
pub use self::apply::startup::{Rejected as DeclaredFileRejected, Start};
pub use self::broker::config::Command as BrokerConfigCommand;
pub use self::registry::Command as RegistryCommand;

/// A command about topics, brokers, records, groups, users or transactions.
#[derive(Subcommand)]
pub enum ClientTool {
    /// Create, list, describe, alter, fork and delete topics, and elect their leaders
    #[command(subcommand)]
    Topic(topic::Command),
    /// Make topics, group configs, users, ACLs and quotas match a file; it deletes no topic or user
    #[command(after_help = apply::command::EXAMPLES)]
    Apply(Box<json::Shown<apply::command::Options>>),
    /// List, describe, drain and retire brokers, begin maintenance, drop strays, or change log levels
    #[command(subcommand)]
    Broker(broker::Command),
    /// Show or run the moves that even out the brokers, and see what is moving
    #[command(after_help = balance::EXAMPLES)]
    Balance(Box<balance::Options>),
    /// Send lines of files or of stdin to a topic, one record each
    #[command(after_help = produce::EXAMPLES)]
    Produce(Box<produce::Options>),
    /// Print the records of topics, one line each
    #[command(after_help = consume::EXAMPLES)]
    Consume(Box<consume::Options>),
    /// List, describe, configure, pause and delete groups, reset their offsets, and redrive dead letters
    #[command(subcommand)]
    Group(group::Command),
    /// List, print, register, check and delete schemas, and bring those of another schema registry
    #[command(subcommand, after_help = schema::EXAMPLES)]
    Schema(Box<schema::Command>),
    /// Create, renew, list and delete users, and write the files that their clients need
    #[command(subcommand)]
    User(user::Command),
    /// List, describe and abort transactions
    #[command(subcommand)]
    Transaction(transaction::Command),
    /// The subcommands of `loggos config` for a running cluster
    #[command(skip)]
    BrokerConfig(BrokerConfigCommand),
}

/// A command about machines, servers and their files.
#[derive(Subcommand)]
pub enum OperatorTool {
    /// Measure this machine and a broker on it; or, with a subcommand, a running cluster
    Perf(perf::Options),
    /// The subcommands of `loggos registry` for a running coordinator
    #[command(skip)]
    Registry(RegistryCommand),
    /// Run a command while holding a lock of the coordinator, so that one machine runs it at a time
    #[command(after_help = lock::EXAMPLES)]
    Lock(Box<lock::Options>),
    /// Show whether the cluster requires TLS and logins, or change that while it runs
    Security(security::Options),
    /// Make, show and rotate the cluster secret
    #[command(subcommand)]
    Secret(security::secret::Command),
    /// Show the batches in segment files (.log)
    DumpLog(dump_log::Options),
    /// Check this machine and its cluster, and suggest fixes; exits with 1 for warnings and 2 for errors
    Doctor(doctor::Options),
    /// Exit with 0 if a server is ready, and with 1 otherwise
    Health(health::Options),
    /// What the pods and hooks of the Helm chart run
    #[command(subcommand)]
    Kubernetes(kubernetes::Command),
    /// The subcommands of `loggos coordinator`
    #[command(skip)]
    Ensemble(ensemble::Command),
}

impl ClientTool {
    pub fn run(self) -> ExitCode {
        exit::run_tool(async {
            match self {
                Self::Topic(command) => topic::run(command).await,
                Self::Apply(options) => apply::command::run(*options).await,
                Self::Broker(command) => broker::run(command).await,
                Self::BrokerConfig(command) => broker::config::run(command).await,
                Self::Balance(options) => balance::run(*options).await,
                Self::Produce(options) => produce::run(*options).await,
                Self::Consume(options) => consume::run(*options).await,
                Self::Group(command) => group::run(command).await,
                Self::Schema(command) => schema::run(*command).await,
                Self::User(command) => user::run(command).await,
                Self::Transaction(command) => transaction::run(command).await,
            }
        })
    }
}

impl OperatorTool {
    pub fn run(self) -> ExitCode {
        exit::run_tool(async {
            match self {
                Self::Perf(options) => perf::run(options).await,
                Self::Registry(command) => registry::run(command).await,
                Self::Lock(options) => lock::run(*options).await,
                Self::Security(options) => security::run(options).await,
                Self::Secret(command) => security::secret::run(command).await,
                Self::DumpLog(options) => dump_log::run(&options),
                Self::Doctor(options) => doctor::run(options).await,
                Self::Health(options) => health::run(&options).await,
                Self::Kubernetes(command) => kubernetes::run(command).await,
                Self::Ensemble(command) => ensemble::run(command).await,
            }
        })
    }
}
