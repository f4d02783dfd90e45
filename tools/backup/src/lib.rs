//! The commands of tiered storage (decision 0049).
//!
//! | file | command |
//! |---|---|
//! | `restore` | `loggos restore` |
//! | `tier` | `loggos tier status, verify, snapshot, reset` |

mod restore;
mod tier;

use std::process::ExitCode;

use clap::Subcommand;

/// A command about the object store of tiered storage.
#[derive(Subcommand)]
pub enum BackupTool {
    /// Show the state of tiered storage, check its objects, or take a snapshot
    #[command(subcommand)]
    Tier(Box<tier::Command>),
    /// Fill an empty cluster from the snapshots in an object store
    Restore(Box<restore::Options>),
}

impl BackupTool {
    pub fn run(self) -> ExitCode {
        loggos_runtime::exit::run_tool(async {
            match self {
                Self::Tier(command) => tier::run(*command).await,
                Self::Restore(options) => restore::run(*options).await,
            }
        })
    }
}
