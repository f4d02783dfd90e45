//! `loggos serve --temporary`: a lone server for a test, which leaves nothing behind.
//!
//! | file | job |
//! |---|---|
//! | `ports` | free ports that stay the same through an outage |
//! | `server` | starts and stops the server within this process |
//! | `stdin` | reads `stop` and `start` |

mod ports;
mod server;
mod stdin;

use std::ffi::OsString;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use loggos_runtime::exit::{self, Failure};
use loggos_runtime::host_address::dialable;
use loggos_runtime::{signals, systemd, telemetry, terminal};
use loggos_tools::job::{self, ChildrenWait, Signals};
use serde_json::{Value, json};
use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};

use self::server::Server;
use self::stdin::Request;
use crate::banner::Addresses;
use crate::config::ServeOptions;
use crate::temporary_dir::TemporaryDir;
use crate::{panics, variables};

/// How long the server may take to stop before its directory is deleted regardless.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a start and the queued requests may go on after stdin has closed.
const CLOSED_TIMEOUT: Duration = Duration::from_secs(10);
/// A test may leave a consumer running in the background, and has passed all the same.
const CHILDREN_WAIT: ChildrenWait = ChildrenWait { timeout: Duration::from_secs(5), must_finish: false };

/// Serves until `command` has exited or, if that is empty, until a signal or the end of stdin.
pub fn serve(options: ServeOptions, command: &[OsString]) -> ExitCode {
    exit::run(&mut Builder::new_current_thread(), serve_in_new_directory(options, command))
}

async fn serve_in_new_directory(mut options: ServeOptions, command: &[OsString]) -> Result<(), Failure> {
    telemetry::start_for_server(&options.common.lines()).map_err(Failure::usage)?;
    panics::install_hook();
    loggos_storage::reserve::disable();
    // An inherited socket is that of the service that runs the tests.
    systemd::disable_notifications();

    // Before the directory exists, so that these signals can't leave it behind.
    let mut shutdown = Signals::handle()?;

    let has_owner = command.is_empty() && stdin::is_pipe();
    if has_owner {
        // Test runners are often killed with their whole process group. The closed pipe then ends the server.
        let _ = rustix::process::setpgid(None, None);
    }

    let parent = std::env::temp_dir();
    let dir = TemporaryDir::create(&parent).map_err(|error| {
        let message =
            format!("--temporary: can't make a directory in {} ($TMPDIR): {error}", parent.display());
        Failure::of_start(message, exit::has_transient_source(&error))
    })?;
    dir.path().clone_into(&mut options.common.data_dir);

    let serving = async {
        let mut server = Server::new(options)?;
        let outcome = if command.is_empty() {
            let mut hangups = signals::hangups()?;
            tokio::select! {
                _ = shutdown.interruption() => Ok(()),
                _ = hangups.recv() => Ok(()),
                outcome = serve_alone(&mut server, dir.path(), has_owner) => outcome,
            }
        } else {
            serve_command(&mut server, dir.path(), command, &mut shutdown).await
        };

        // Nothing will read the data again, so it doesn't matter how the server ends, or what it logs about
        // files that are gone.
        let _ = telemetry::set_filter("off");
        let _ = tokio::time::timeout(EXIT_TIMEOUT, server.stop()).await;
        outcome
    };
    let mut outcome = serving.await;

    if let Err(error) = dir.remove() {
        telemetry::complain(&format!("can't delete {}: {error}", dir.path().display()));
        outcome = outcome.and(Err(Failure::Reported(1)));
    }

    // Without a command, Ctrl-C is the usual way to stop the server.
    if !command.is_empty() {
        shutdown.die_if_interrupted(&outcome);
    }
    outcome
}

/// Serves without a command. With an owner, it returns when stdin has closed.
async fn serve_alone(server: &mut Server, dir: &Path, has_owner: bool) -> Result<(), Failure> {
    if !has_owner {
        print_line(&started_line(&server.start().await?, dir))?;
        return Err(server.failure().await);
    }

    let (requests, closed) = stdin::read()?;
    let abandoned = async {
        let _ = closed.await;
        tokio::time::sleep(CLOSED_TIMEOUT).await;
    };
    tokio::select! {
        outcome = follow_requests(server, dir, requests) => outcome,
        () = abandoned => Err(Failure::failed("stdin has closed, and the server is still starting or stopping")),
    }
}

/// Prints one line for the start and one for each request, so that a test never waits in vain.
async fn follow_requests(
    server: &mut Server,
    dir: &Path,
    mut requests: mpsc::Receiver<Request>,
) -> Result<(), Failure> {
    let started = started_line(&server.start().await?, dir);
    print_line(&started)?;

    loop {
        let request = tokio::select! {
            request = requests.recv() => request,
            failure = server.failure() => return Err(failure),
        };

        match request {
            None => return Ok(()),
            Some(Request::Stop) => {
                server.stop().await?;
                print_line(&json!({ "state": "stopped" }))?;
            }
            Some(Request::Start) => {
                if !server.is_running() {
                    server.restart().await?;
                }
                print_line(&started)?;
            }
            Some(Request::Unknown(line)) => {
                print_line(&json!({ "error": format!("expected stop or start, found '{line}'") }))?;
            }
        }
    }
}

/// The command has stdin and stdout to itself.
async fn serve_command(
    server: &mut Server,
    dir: &Path,
    command: &[OsString],
    shutdown: &mut Signals,
) -> Result<(), Failure> {
    let addresses = tokio::select! {
        interruption = shutdown.interruption() => return Err(interruption),
        started = server.start() => started?,
    };

    let text = |address: SocketAddr| OsString::from(dialable(address).to_string());
    // Inherited settings would lead the command's own calls of `loggos` to a real cluster or real files.
    let inherited = variables::settings();
    let mut variables = Vec::from_iter(inherited.iter().map(|name| (name.as_str(), None)));
    variables.extend([
        ("LOGGOS_BOOTSTRAP", addresses.kafka.map(text)),
        ("LOGGOS_REGISTRY", addresses.coordinator.map(text)),
        ("LOGGOS_HTTP", Some(text(addresses.http))),
        ("LOGGOS_DATA_DIR", Some(dir.into())),
    ]);

    let (_, no_deadlines) = watch::channel(None);
    tokio::select! {
        outcome = job::run(command, &variables, CHILDREN_WAIT, no_deadlines, shutdown) => outcome,
        failure = server.failure() => Err(failure),
    }
}

fn started_line(addresses: &Addresses, dir: &Path) -> Value {
    let mut line = json!(addresses);
    line["state"] = "started".into();
    line["data_dir"] = dir.to_string_lossy().into();
    line
}

fn print_line(line: &Value) -> Result<(), Failure> {
    Ok(writeln!(terminal::unescaped_stdout(), "{line}")?)
}
