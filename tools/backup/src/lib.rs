//! The commands of tiered storage (decision 0049), and the way back from a lost registry.
//!
//! | file | command |
//! |---|---|
//! | `rebuild` | `loggos registry rebuild` |
//! | `restore` | `loggos restore` |
//! | `tier` | `loggos tier status, verify, snapshot, reset` |

mod rebuild;
mod restore;
mod tier;

use std::process::ExitCode;

use clap::Subcommand;

pub use rebuild::Options as RebuildOptions;

/// A command about backups, and the ways back from a loss.
#[derive(Subcommand)]
pub enum BackupTool {
    /// Show the state of tiered storage, check its objects, or take a snapshot
    #[command(subcommand)]
    Tier(Box<tier::Command>),
    /// Fill an empty cluster from the snapshots in an object store
    Restore(Box<restore::Options>),
    /// `loggos registry rebuild`
    #[command(skip)]
    Rebuild(Box<RebuildOptions>),
}

impl BackupTool {
    pub fn run(self) -> ExitCode {
        loggos_runtime::exit::run_tool(async {
            match self {
                Self::Tier(command) => tier::run(*command).await,
                Self::Restore(options) => restore::run(*options).await,
                Self::Rebuild(options) => rebuild::run(&options).await,
            }
        })
    }
}
