//! `loggos acl`, `why`, `quota` and `audit`. They use the control plane's authorizer and audit chain, and
//! are a crate of their own so that a change there doesn't recompile the other commands.

mod acl;
mod audit;
mod quota;
mod why;

use std::process::ExitCode;

use clap::Subcommand;
use loggos_runtime::exit::Failure;
use loggos_runtime::{json, table};

/// A command about access control.
#[derive(Subcommand)]
pub enum AccessTool {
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
}

impl AccessTool {
    pub fn run(self) -> ExitCode {
        loggos_runtime::exit::run_tool(async {
            match self {
                Self::Acl(command) => acl::run(command).await,
                Self::Why(options) => why::run(options).await,
                Self::Quota(command) => quota::run(command).await,
                Self::Audit(command) => audit::run(command).await,
            }
        })
    }
}
