//! Short-lived commands: administration, lines in and out, measurements, and a look into segment files.
//!
//! | file | command |
//! |---|---|
//! | `topic`, `reassign` | `loggos topic create, list, describe, alter, delete, reassign` |
//! | `broker` | `loggos broker list, describe, drain` |
//! | `placement` | which brokers are to keep what, for `reassign` and `drain` (pure) |
//! | `produce`, `input_lines` | `loggos produce`: lines to records |
//! | `group` | `loggos group list, describe, reset-offsets, delete` |
//! | `transaction` | `loggos transaction list, describe, abort, find-hanging` |
//! | `consume`, `consume_group`, `output` | `loggos consume`: records to lines; as a member of a group; the printing |
//! | `user` | `loggos user create, renew, refresh, list, describe, delete` |
//! | `credentials`, `http` | who a tool is; requests to the HTTP port |
//! | `acl`, `why`, `quota`, `audit` | `loggos acl`, `loggos why`, `loggos quota`, `loggos audit verify` |
//! | `perf` | `loggos perf`, `loggos perf produce, consume` |
//! | `registry` | `loggos registry ls, get, set, watch`: the tree as files |
//! | `registry_user`, `registry_access` | `loggos registry user`; sessions with TLS and a login |
//! | `security` | `loggos security`, `loggos secret` |
//! | `dump_log` | `loggos dump-log` |
//! | `cell` | `loggos coordinator status, members, add, remove, replace, transfer` |
//! | `recover` | `loggos coordinator recover` |
//! | `doctor`, `health` | `loggos doctor`, `loggos health` |
//! | `ends` | offsets of many partitions, each by itself |
//! | `options`, `instant`, `table`, `json` | what several of them take and print |
//!
//! All but `dump-log`, `cell` and `recover` are clients like any other: they see Kafka's wire, or ZooKeeper's, and nothing else.
//! Called by `main`.

mod acl;
mod audit;
pub mod broker;
pub mod cell;
mod compaction;
mod consume;
mod consume_group;
mod credentials;
mod doctor;
mod dump_log;
mod ends;
mod group;
mod health;
mod http;
mod input_lines;
pub mod instant;
mod json;
pub mod options;
mod output;
mod perf;
mod placement;
mod produce;
mod quota;
pub mod reassign;
mod recover;
mod registry;
mod registry_access;
mod registry_user;
mod security;
mod table;
mod topic;
mod transaction;
mod user;
mod why;

use clap::Subcommand;

use crate::exit::Failure;

/// A short-lived command.
#[derive(Subcommand)]
pub enum Tool {
    /// Create, list, describe, alter and delete topics
    #[command(subcommand)]
    Topic(topic::Command),
    /// List, describe and drain brokers
    #[command(subcommand)]
    Broker(broker::Command),
    /// Send lines of files or of stdin to a topic, one record each
    Produce(Box<produce::Options>),
    /// Print a topic's records, one line each
    Consume(Box<consume::Options>),
    /// List, describe and delete consumer groups, and reset their offsets
    #[command(subcommand)]
    Group(group::Command),
    /// Create, renew, list and delete users, and write the files that their clients need
    #[command(subcommand)]
    User(user::Command),
    /// List, describe and abort transactions
    #[command(subcommand)]
    Transaction(transaction::Command),
    /// Allow and deny operations, and list and delete ACLs
    #[command(subcommand)]
    Acl(acl::Command),
    /// Explain whether a user may do something: why shop write payments
    Why(json::Shown<why::Options>),
    /// Set, list and delete client quotas, and see who is throttled
    #[command(subcommand)]
    Quota(quota::Command),
    /// Verify the audit log
    #[command(subcommand)]
    Audit(audit::Command),
    /// Measure this machine and a broker on it; or, with a subcommand, a running cluster
    Perf(perf::Options),
    /// Look at the coordinator's tree, and change it, as if it were files
    #[command(subcommand)]
    Registry(registry::Command),
    /// Show whether the cluster requires TLS and logins, or change that while it runs
    Security(security::Options),
    /// Make, show and rotate the cluster secret
    #[command(subcommand)]
    Secret(security::secret::Command),
    /// Show the batches in segment files (.log)
    DumpLog(dump_log::Options),
    /// Check this machine and its cluster, and say what to do; exits with 1 for warnings and 2 for errors
    Doctor(doctor::Options),
    /// Exit with 0 if a server is ready, and with 1 otherwise
    Health(health::Options),
    /// Stands below `loggos coordinator`
    #[command(skip)]
    Cell(cell::Command),
}

/// Runs a command to its end.
pub async fn run(tool: Tool) -> Result<(), Failure> {
    match tool {
        Tool::Topic(command) => topic::run(command).await,
        Tool::Broker(command) => broker::run(command).await,
        Tool::Produce(options) => produce::run(*options).await,
        Tool::Consume(options) => consume::run(*options).await,
        Tool::Group(command) => group::run(command).await,
        Tool::User(command) => user::run(command).await,
        Tool::Transaction(command) => transaction::run(command).await,
        Tool::Acl(command) => acl::run(command).await,
        Tool::Why(options) => why::run(options).await,
        Tool::Quota(command) => quota::run(command).await,
        Tool::Audit(command) => audit::run(command).await,
        Tool::Perf(options) => perf::run(options).await,
        Tool::Registry(command) => registry::run(command).await,
        Tool::Security(options) => security::run(options).await,
        Tool::Secret(command) => security::secret::run(command).await,
        Tool::DumpLog(options) => dump_log::run(&options),
        Tool::Doctor(options) => doctor::run(options).await,
        Tool::Health(options) => health::run(&options).await,
        Tool::Cell(command) => cell::run(command).await,
    }
}
