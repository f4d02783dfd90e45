//! `loggos kubernetes`: what the Helm chart would do in scripts if the image had a shell
//! (decision 0067). Nothing here calls the API of Kubernetes.
//!
//! | file | job |
//! |---|---|
//! | `pod` | a server's options from its pod's ordinal |
//! | `scaling` | drains the brokers that a lower `replicas` removes |
//! | `secure_check` | refuses `secure=true` while the cluster is open |
//! | `declared` | topics, users and ACLs from the values, for the mechanism of `loggos apply` |

mod declared;
mod pod;
mod scaling;
mod secure_check;

use std::io::Write;
use std::path::PathBuf;

use clap::Subcommand;
use loggos_runtime::credentials::Credentials;
use loggos_runtime::exit::Failure;
use loggos_runtime::terminal;

/// The subcommands of `loggos kubernetes`.
#[derive(Subcommand)]
pub enum Command {
    /// Run `loggos serve` with the role, the broker id and the addresses of a StatefulSet's pod
    Serve(pod::Options),
    /// Check an upgrade, and move all replicas off the brokers that a lower number of pods removes
    Drain(scaling::Drain),
    /// Wait for the brokers, then create or update the declared topics, users and ACLs
    Apply {
        /// The declarations, as JSON
        file: PathBuf,
        #[command(flatten)]
        target: scaling::Target,
    },
    /// Print the cluster's certificate authority
    Authority {
        /// A server's data directory
        #[arg(long, env = "LOGGOS_DATA_DIR", value_name = "DIR")]
        data_dir: PathBuf,
    },
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Serve(options) => pod::serve(&options),
        Command::Drain(options) => options.run().await,
        Command::Apply { file, target } => {
            let declared = declared::Declared::read(&file)?;
            // Neither a broker that is down nor a mistake in a topic holds up a revocation.
            declared.apply_access(&target.reach().await?).await?;
            declared.apply_topics(&target.settle().await?).await
        }
        Command::Authority { data_dir } => {
            let server = Credentials::of_data_dir(Some(data_dir)).resolve()?.server;
            let server = server.ok_or_else(|| Failure::Failed("this server has no secret".to_owned()))?;
            let pem = server.authority().pem().to_owned();
            Ok(pem.lines().try_for_each(|line| writeln!(terminal::stdout(), "{line}"))?)
        }
    }
}
