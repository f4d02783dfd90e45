//! `loggos group redrive`: returns a share group's dead letters to it.

use std::io::Write;

use clap::Args;
use loggos_client::admin::Admin;
use loggos_inspect::redrive::{self, DeadLetters, RedriveOptions};
use loggos_protocol::ids::GroupId;
use loggos_runtime::terminal;

use crate::Failure;

/// How letters are returned.
#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// Produce a record again if it is about to expire, or the dead letter's copy if the record is deleted.
    /// Every group then receives it. Dead letters with neither a record nor a copy are skipped
    #[arg(long)]
    republish: bool,

    /// Only count the dead letters that would be delivered again
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(admin: &Admin, group: &GroupId, options: Options) -> Result<(), Failure> {
    let Options { republish, dry_run } = options;
    let letters = DeadLetters::of(admin, group).await?;
    let producer = redrive::producer(admin.cluster());
    let report = letters.redrive(admin, &producer, RedriveOptions { republish, dry_run }).await?;

    let mut out = terminal::stdout();
    writeln!(out, "{}{} of {}", if dry_run { "would have " } else { "" }, report.summary(), letters.topic)?;
    out.flush()?;
    report.check_complete()
}
