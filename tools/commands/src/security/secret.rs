//! `loggos secret new, show, rotate, replace`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use loggos_runtime::exit::Failure;
use loggos_runtime::private_file::write_private;
use loggos_runtime::terminal;
use loggos_trust::{ClusterSecret, Mode, Policy};

use super::cluster::Target;
use super::preview::section;
use super::replacement::{REFRESH_CLIENTS, Replacement};

/// The subcommands of `loggos secret`.
#[derive(Subcommand)]
pub enum Command {
    /// Make a secret for the --secret of a new cluster
    New {
        /// Write it to this new file, which only you can read, instead of stdout
        file: Option<PathBuf>,
    },
    /// Print a cluster's secret, for the --secret of a server that joins
    Show {
        /// Print only the part that a witness needs, which gives no access to records
        #[arg(long)]
        witness: bool,
        /// Read this secret instead of a data directory's
        #[arg(conflicts_with = "data_dir")]
        file: Option<PathBuf>,
        #[command(flatten)]
        target: Target,
    },
    /// Give a running cluster a new secret and certificate authority. The old ones are trusted until
    /// --drop-old
    Rotate {
        /// End the rotation: the old secret, ca.pem and certificates stop working
        #[arg(long)]
        drop_old: bool,
        /// Drop the old secret although some servers lack the new one
        #[arg(long, requires = "drop_old")]
        force: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Lock out a removed server: give the running servers a new secret, and reject the old one. Clients keep
    /// working
    Replace {
        /// Make the change. Without this, its effects are only listed
        #[arg(long)]
        yes: bool,
        /// Only list its effects, and exit with 0
        #[arg(long, conflicts_with = "yes")]
        dry_run: bool,
        #[command(flatten)]
        target: Target,
    },
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::New { file: None } => print(&ClusterSecret::generate()),
        Command::New { file: Some(path) } => write_new(&path),
        Command::Show { witness, file, target } => {
            let secret = match file {
                Some(path) => ClusterSecret::read(&path).map_err(Failure::failed)?,
                None => target.read()?.0.secret().clone(),
            };
            print(&if witness { secret.for_witness() } else { secret })
        }
        Command::Rotate { drop_old: false, target, .. } => rotate(&target).await,
        Command::Rotate { drop_old: true, force, target } => drop_old(&target, force).await,
        Command::Replace { yes, dry_run, target } => replace(&target, yes, dry_run).await,
    }
}

fn print(secret: &ClusterSecret) -> Result<(), Failure> {
    Ok(io::stdout().write_all(secret.to_text().as_bytes())?)
}

fn write_new(path: &Path) -> Result<(), Failure> {
    if path.symlink_metadata().is_ok() {
        return Err(Failure::Usage(format!("{} exists, and is not replaced", path.display())));
    }
    write_private(path, ClusterSecret::generate().to_text().as_bytes())
        .map_err(|error| Failure::failed(format!("{}: {error}", path.display())))
}

async fn replace(target: &Target, yes: bool, dry_run: bool) -> Result<(), Failure> {
    let cluster = target.connect().await?;
    if cluster.policy.mode != Mode::Required && !cluster.has_pending_replacement() {
        return Err(Failure::failed(
            "an open cluster accepts every server; secure it with `loggos security required`",
        ));
    }

    let servers = cluster.servers(&cluster.policy).await?;
    let replacement = Replacement::prepare(&cluster, &servers).await?;
    section("Servers", servers.into_iter().map(|server| server.name).collect())?;
    replacement.print()?;

    if !yes {
        return crate::preview::unconfirmed(dry_run);
    }
    replacement.run(cluster, target).await
}

async fn rotate(target: &Target) -> Result<(), Failure> {
    let cluster = target.connect().await?;
    if cluster.policy.secret.is_rotating() {
        return Err(Failure::failed(
            "the last rotation hasn't ended; end it with `loggos secret rotate --drop-old`",
        ));
    }

    // The old secret stays trusted, so this locks out no server that is down. `drop_old` checks for those.
    cluster.change(Policy { secret: cluster.policy.secret.rotated(), ..cluster.policy }).await?;

    let next = [
        "the cluster has a new secret, and still trusts the old one. Next:",
        "  1. update your copies of the secret: loggos secret show",
        REFRESH_CLIENTS,
        "  3. loggos secret rotate --drop-old",
    ];
    Ok(next.iter().try_for_each(|line| writeln!(terminal::unescaped_stdout(), "{line}"))?)
}

async fn drop_old(target: &Target, force: bool) -> Result<(), Failure> {
    let cluster = target.connect().await?;
    if !cluster.policy.secret.is_rotating() && !cluster.policy.secret.has_superseded() {
        return Err(Failure::failed("there is no old secret; `loggos secret rotate` begins a rotation"));
    }

    cluster.ready_servers(force).await?;
    cluster.change(Policy { secret: cluster.policy.secret.without_previous(), ..cluster.policy }).await?;

    writeln!(terminal::unescaped_stdout(), "the old secret and its certificates are no longer trusted")?;
    Ok(writeln!(
        terminal::unescaped_stdout(),
        "a user's file that has only the old authority fails now: `loggos user refresh FILE` updates it, and keeps the password"
    )?)
}
