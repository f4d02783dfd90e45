//! `loggos restore`.

use clap::Args;
use loggos_runtime::exit::Failure;

#[derive(Args)]
pub struct Options {
    /// The object store, as given to --tier
    #[arg(value_name = "URL")]
    url: String,
}

pub async fn run(options: Options) -> Result<(), Failure> {
    Err(Failure::Failed(format!("can't restore from {} yet", options.url)))
}
