//! `loggos import`: turns the files of a stopped Kafka or ZooKeeper into a data directory. The originals are
//! only read.

pub mod fingerprint;
pub mod foreign_data;
pub mod kafka;
pub mod seed;
pub mod staging;
pub mod start_refusal;
pub mod zookeeper;

use std::process::ExitCode;

use clap::Subcommand;
use loggos_runtime::exit;

/// What to import.
#[derive(Subcommand)]
pub enum Command {
    /// Import the log directories of a stopped Kafka
    Kafka(kafka::Options),
    /// Import the dataDir of a stopped ZooKeeper
    Zookeeper(zookeeper::Options),
}

pub fn run(command: &Command, read_settings: kafka::ReadSettings) -> ExitCode {
    exit::code(match command {
        Command::Kafka(options) => kafka::run(options, read_settings),
        Command::Zookeeper(options) => zookeeper::run(options),
    })
}
