//! `--json` of the commands that list and describe: one JSON value on stdout, with `null` for what isn't
//! known.

use std::io::Write;

use clap::Args;
use serde_json::Value;

use crate::exit::Failure;
use crate::terminal;

/// A command's options, and the form of its output.
#[derive(Args)]
pub struct Shown<T: Args> {
    #[command(flatten)]
    /// The options of the command.
    pub options: T,

    /// Print JSON, for scripts
    #[arg(long)]
    pub json: bool,
}

pub fn print(value: &Value) -> Result<(), Failure> {
    Ok(writeln!(terminal::unescaped_stdout(), "{value:#}")?)
}
