//! The flag `--temporary`, and the defaults that it changes.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use clap::{ArgMatches, Args};

use crate::config::{self, OptionsError, ServeOptions};
use crate::settings;

/// The options with which a server could join a cluster, or use data that isn't its own. A file may hold any.
const REFUSED: [&str; 11] = [
    "data_dir",
    "log_dirs",
    "journal_dir",
    "tier",
    "servers",
    "join",
    "peer_advertise",
    "coordinator",
    "coordinator_config",
    "config",
    "dump_config",
];

const FREE_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
/// Nobody can take over from this broker, and a machine that runs many tests is slow.
const SESSION_TIMEOUT_MS: u32 = 30_000;
const SMALLEST_JOURNAL: &str = "loggos.journal.bytes=8388608";
/// Its log shares stderr with a test's output.
const LOG_FILTER: &str = "warn";

/// The arguments of `loggos serve` that no file or variable can give.
#[derive(Args)]
pub struct TemporaryArgs {
    /// Be a server for tests: alone, on free ports, in a new directory that is deleted at the end, and
    /// without settings from the environment. It prints its addresses as a line of JSON. If stdin is a pipe,
    /// the lines `stop` and `start` make an outage, and the end of the pipe ends the server
    #[arg(long, conflicts_with_all = REFUSED)]
    pub temporary: bool,

    /// With --temporary: run this program with LOGGOS_BOOTSTRAP, and then exit with its code
    #[arg(value_name = "COMMAND", last = true, requires = "temporary")]
    pub command: Vec<OsString>,
}

/// Gives the options that the command line doesn't set the values that suit tests.
pub fn with_defaults(mut options: ServeOptions, matches: &ArgMatches) -> Result<ServeOptions, OptionsError> {
    let is_unset = |id: &str| config::is_unset(matches, id);

    if is_unset("listen") && !settings::parse(&options.set)?.contains_key("listeners") {
        options.listen = FREE_PORT;
    }
    if is_unset("http_listen") {
        options.common.http_listen = FREE_PORT;
    }
    if is_unset("coordinator_listen") {
        options.ensemble.coordinator_listen = FREE_PORT;
    }
    if is_unset("peer_listen") {
        options.ensemble.peer_listen = FREE_PORT;
    }
    if is_unset("bulk_listen") {
        options.ensemble.bulk_listen = FREE_PORT.to_string();
    }
    options.common.origins.wildcards.extend(config::given_wildcards(matches));

    if is_unset("session_timeout_ms") {
        options.session_timeout_ms = SESSION_TIMEOUT_MS;
    }
    if is_unset("log") {
        LOG_FILTER.clone_into(&mut options.common.log);
    }

    // A later pair wins.
    options.set.insert(0, SMALLEST_JOURNAL.to_owned());
    options.ensemble.has_small_ledger = true;
    Ok(options)
}
