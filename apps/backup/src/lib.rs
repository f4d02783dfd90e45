//! The commands of tiered storage (docs/decisions/0049).
//!
//! | file | command |
//! |---|---|
//! | `restore` | `loggos restore` |

mod restore;

use std::process::ExitCode;

use clap::Subcommand;

/// A command about the object store of tiered storage.
#[derive(Subcommand)]
pub enum BackupTool {
    /// Fill an empty cluster from the snapshots in an object store
    Restore(Box<restore::Options>),
}

impl BackupTool {
    pub fn run(self) -> ExitCode {
        loggos_tools::run(async {
            match self {
                Self::Restore(options) => restore::run(*options).await,
            }
        })
    }
}
