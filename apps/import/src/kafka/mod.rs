//! `loggos import kafka`.

use clap::Args;
use loggos_runtime::exit::Failure;

#[derive(Args)]
pub struct Options {}

pub fn run(_: &Options) -> Result<(), Failure> {
    Err(Failure::failed("not available"))
}
