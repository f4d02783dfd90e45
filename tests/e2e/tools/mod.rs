//! The command line, the HTTP port, and Kafka's own tools.

mod command_line;
mod config_files;
mod kafka_tools;
mod operations;
mod produce;
