//! `loggos doctor`: what is wrong or risky on this machine and in its cluster, and what to do about it.
//!
//! | file | job |
//! |---|---|
//! | `check` | one result |
//! | `machine` | the server's limits and directories |
//! | `disk` | a directory's free space and latency |
//! | `cluster` | the console's findings, clocks, versions, risky settings |
//! | `configs` | topic defaults that differ, cordons that match nothing |
//! | `bundle` | the file for a bug report |

mod bundle;
mod check;
mod cluster;
mod configs;
mod disk;
mod machine;

use std::cmp::Reverse;
use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use loggos_runtime::exit::Failure;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::terminal;
use serde_json::json;

use self::check::{Check, Status};
use self::cluster::Survey;
use super::http::Server;

/// Options of `loggos doctor`.
#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    bootstrap: Bootstrap,

    /// Also write the findings, configs, metrics and last log lines to this JSON file; never records or
    /// passwords
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,

    /// The HTTP port whose metrics go into the bundle [default: that of the data directory, or
    /// 127.0.0.1:9644]
    #[arg(long, env = "LOGGOS_HTTP", value_name = "HOST:PORT")]
    http: Option<String>,

    /// Print JSON, for scripts
    #[arg(long)]
    json: bool,
}

/// Runs all checks. The exit code is 1 for warnings and 2 for errors.
pub async fn run(options: Options) -> Result<(), Failure> {
    let credentials = options.bootstrap.credentials();
    let mut checks = match credentials.data_dir() {
        Some(directory) => machine::checks(&directory)
            .map_err(|error| Failure::Usage(format!("--data-dir: {}: {error}", directory.display())))?,
        None => {
            vec![Check::ok("machine", "this machine is not checked: it has no known --data-dir".to_owned())]
        }
    };

    let server = Server::new(options.http.clone(), credentials.clone());
    let survey = match Survey::take(&options.bootstrap).await {
        Err(Failure::Failed(why)) => {
            // Only a server that the user has named is known to belong to this cluster.
            let is_named = options.http.is_some()
                || credentials.resolve().is_ok_and(|access| access.local_address("http").is_some());
            let server_state = if is_named { waiting_for(&server).await } else { None };
            checks.push(match server_state {
                Some(state) => Check::error(
                    "cluster",
                    format!("{why}; the server runs, but is {state}"),
                    "see its log; for a quorum, start a majority of the coordination servers",
                ),
                None => {
                    Check::error("cluster", why, "start the server, or give its address with --bootstrap")
                }
            });
            None
        }
        survey => Some(survey?),
    };

    checks.extend(survey.iter().flat_map(Survey::checks));
    checks.sort_by_key(|check| Reverse(check.status));

    if options.json {
        super::json::print(&json!(checks))?;
    } else {
        checks.iter().try_for_each(|check| writeln!(terminal::unescaped_stdout(), "{check}"))?;
    }

    if let Some(file) = &options.bundle {
        bundle::write(file, &checks, survey.as_ref(), &server).await?;
    }

    match checks.first().map(|worst| worst.status) {
        None | Some(Status::Ok) => Ok(()),
        Some(status) => Err(Failure::Reported(status as u8)),
    }
}

/// Why a server that responds on its HTTP port is not ready.
async fn waiting_for(server: &Server) -> Option<String> {
    let response = server.request("GET", "/readyz").await.ok()?;
    (response.status == 503).then(|| response.body.trim().to_owned())
}
