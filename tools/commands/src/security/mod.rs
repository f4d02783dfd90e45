//! `loggos security` and `loggos secret`: show and change a running cluster's mode and secret.
//!
//! | file | job |
//! |---|---|
//! | `cluster` | writes a policy, and waits until every server has applied it |
//! | `preview` | who is rejected, and who keeps access, in mode `required` |
//! | `replacement` | replaces a secret that former servers hold |
//! | `secret` | `loggos secret` |

pub mod cluster;
mod preview;
mod replacement;
pub mod secret;

use std::io::Write;

use clap::{Args, ValueEnum};
use loggos_runtime::telemetry::complain;
use loggos_runtime::terminal;
use loggos_trust::{Mode, Policy};

use self::cluster::{SecuredCluster, Target};
use self::replacement::Replacement;
use super::{Failure, table};

const UNFINISHED: &str =
    "a replacement of the secret was interrupted; finish it with `loggos secret replace --yes`";

/// Options of `loggos security`.
#[derive(Args)]
pub struct Options {
    #[arg(value_enum, ignore_case = true, default_value = "status")]
    action: Action,

    /// Make the change. Without this, its effects are only listed
    #[arg(long)]
    yes: bool,

    /// Only list its effects, and exit with 0
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,

    /// Continue although some servers are down or not ready
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy, ValueEnum)]
enum Action {
    /// Print the mode, the certificate authority and the state of each server
    Status,
    /// Require TLS and a login, enforce ACLs, and replace the secret unless it was supplied
    Required,
    /// Serve anybody who can connect
    Open,
}

pub async fn run(options: Options) -> Result<(), Failure> {
    let cluster = options.target.connect().await?;
    let mode = match options.action {
        Action::Status => return status(&cluster).await,
        Action::Required => Mode::Required,
        Action::Open => Mode::Open,
    };
    if cluster.policy.secret.is_replacing() {
        return Err(Failure::failed(UNFINISHED));
    }
    if mode == cluster.policy.mode {
        return Ok(writeln!(terminal::unescaped_stdout(), "the mode is {mode} already")?);
    }

    let mut replacement = None;
    if mode == Mode::Required {
        let servers = cluster.ready_servers(options.force).await?;
        preview::print(&cluster, &servers).await?;
        if servers.iter().any(|server| server.shares_secret) {
            match replacement::obstacle(&servers) {
                Some(obstacle) if options.force => complain(&format!(
                    "warning: the secret is not replaced, since {obstacle}. Every former server stays an administrator \
                     until you run `loggos secret replace`"
                )),
                _ => {
                    // Without --force, an obstacle makes this fail.
                    let prepared = Replacement::prepare(&cluster, &servers).await?;
                    prepared.print()?;
                    replacement = Some(prepared);
                }
            }
        }
    } else {
        writeln!(
            terminal::unescaped_stdout(),
            "In mode open, anybody who can connect may read, write and delete everything."
        )?;
    }

    if !options.yes {
        return crate::preview::unconfirmed(options.dry_run);
    }
    match replacement {
        Some(replacement) => replacement.run(cluster, &options.target).await?,
        None => {
            let was_opened = cluster.policy.was_opened || mode == Mode::Open;
            cluster.change(Policy { mode, was_opened, ..cluster.policy.clone() }).await?;
        }
    }
    Ok(writeln!(terminal::unescaped_stdout(), "the mode is now {mode}")?)
}

async fn status(cluster: &SecuredCluster) -> Result<(), Failure> {
    let mut rows = vec![
        ["mode".to_owned(), cluster.policy.mode.to_string()],
        ["authority".to_owned(), cluster.credentials.authority().fingerprint().to_owned()],
    ];
    let rotation = match &cluster.policy.secret {
        secret if secret.is_replacing() => Some(UNFINISHED),
        secret if secret.is_rotating() => {
            Some("the old secret is still trusted, until `loggos secret rotate --drop-old`")
        }
        secret if secret.has_superseded() => {
            Some("clients may still use the old ca.pem, until `loggos secret rotate --drop-old`")
        }
        _ => None,
    };
    rows.extend(rotation.map(|state| ["rotation", state].map(str::to_owned)));

    for server in cluster.servers(&cluster.policy).await? {
        rows.push([server.name, server.problem.unwrap_or_else(|| "ready".to_owned())]);
    }
    Ok(table::print(&mut terminal::unescaped_stdout(), &rows)?)
}
