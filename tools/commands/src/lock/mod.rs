//! `loggos lock`: runs a command under an exclusive lock of the coordinator, or of any ZooKeeper.
//!
//! | file | job |
//! |---|---|
//! | `holder` | acquires the lock, and turns its lease into the command's deadlines |
//! | `once_per` | records each start, and skips the command within a period of the last |

mod holder;
mod once_per;

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use loggos_client::lock::{LockError, LockOptions, LockService};
use loggos_runtime::{instant, telemetry};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::holder::{Holder, LOCK_DELAY};
use crate::Failure;
use crate::job::{self, ChildrenWait, Signals};
use crate::registry::{self, Connection};

pub const EXAMPLES: &str = "Examples:
  loggos lock /locks/migrate -- ./migrate.sh                waits for the lock
  loggos lock /locks/migrate --timeout 0s -- ./migrate.sh   runs only if the lock is free
  loggos lock /locks/bill --once-per 50m -- ./bill.sh       hourly, in every machine's crontab

The command gets LOGGOS_SEQUENCER and LOGGOS_GENERATION.
The exit code is the command's, or 124 after --timeout, or 125 if the lock was lost or children were ended.";

/// The exit code if the lock was not free in time, as that of timeout(1).
const TIMED_OUT: u8 = 124;

/// How long the coordinator may take to respond beyond `--timeout`, so that even 0 makes one attempt.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A longer timeout would overflow an `Instant`.
const TIMEOUT_MAX: Duration = Duration::from_secs(30 * 365 * 86_400);
/// How long an exit waits for the end of the session, which otherwise expires.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before a request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Options of `loggos lock`.
#[derive(Args)]
pub struct Options {
    /// The lock's path in the registry; its node is created if absent
    #[arg(value_name = "PATH", value_parser = registry::path)]
    path: String,

    /// Give up if the lock is not free within this time, such as 30s [default: wait]
    #[arg(long, value_name = "DURATION", value_parser = instant::duration)]
    timeout: Option<Duration>,

    /// Exit with 0 and run nothing if a command with this option has started under the lock within this time,
    /// such as 50m, even if it has failed
    #[arg(long, value_name = "DURATION", value_parser = instant::duration)]
    once_per: Option<Duration>,

    /// Keep the lock for up to this long after the command has exited, so that its children can finish. Then
    /// they are ended, which is a failure
    #[arg(long, value_name = "DURATION", value_parser = instant::duration, default_value = "60s")]
    children_timeout: Duration,

    #[command(flatten)]
    connection: Connection,

    /// The program and its arguments, which pass through no shell
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<OsString>,
}

pub async fn run(options: Options) -> Result<(), Failure> {
    if options.path.len() <= 1 {
        return Err(Failure::usage("the root can't be a lock; name a node below it, as in /locks/migrate"));
    }

    let mut signals = Signals::handle()?;
    let outcome = run_in_session(&options, &mut signals).await;
    signals.die_if_interrupted(&outcome);
    outcome
}

async fn run_in_session(options: &Options, signals: &mut Signals) -> Result<(), Failure> {
    let timeout = options.timeout.unwrap_or(TIMEOUT_MAX).min(TIMEOUT_MAX);
    let deadline = Instant::now() + timeout;

    let lock_options = LockOptions { linger: LOCK_DELAY, ..LockOptions::default() };
    let connecting = options.connection.lock_service(&lock_options);
    let service = tokio::select! {
        interruption = signals.interruption() => return Err(interruption),
        connected = loggos_dial::timeout(timeout + RESPONSE_TIMEOUT, connecting) => {
            connected.map_err(|_| Failure::failed("the coordinator can't be reached within --timeout"))??
        }
    };

    // A slow DNS lookup may have outlasted `--timeout`, and the one attempt still gets its response.
    let deadline = deadline.max(Instant::now());
    let outcome = run_with_lock(options, &service, deadline, signals).await;

    // No process of the command is left, so the session may end. That also removes a waiter from the queue.
    let session = service.session().clone();
    drop(service);
    session.end(CLOSE_TIMEOUT).await;
    outcome
}

async fn run_with_lock(
    options: &Options,
    service: &LockService,
    deadline: Instant,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let acquiring =
        timeout_at(deadline + RESPONSE_TIMEOUT, Holder::acquire(service, &options.path, deadline));
    let acquired = tokio::select! {
        interruption = signals.interruption() => return Err(interruption),
        acquired = acquiring => acquired.unwrap_or(Err(LockError::Timeout)),
    };

    let holder = match acquired {
        Ok(holder) => holder,
        Err(error @ LockError::Timeout) => {
            telemetry::complain(&format!("{}: {error}", options.path));
            return Err(Failure::Reported(TIMED_OUT));
        }
        Err(error @ LockError::PathTooLong { .. }) => return Err(Failure::usage(error)),
        Err(error) => return Err(Failure::Failed(format!("{}: {error}", options.path))),
    };

    let outcome = run_as_holder(options, service, &holder, signals).await;
    holder.release().await;
    outcome
}

async fn run_as_holder(
    options: &Options,
    service: &LockService,
    holder: &Holder,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let first_deadlines = tokio::select! {
        biased;
        interruption = signals.interruption() => return Err(interruption),
        prepared = prepare_start(options, service, holder) => prepared?,
    };
    let Some(first_deadlines) = first_deadlines else {
        // Cron mails any output, and a skipped run is the usual case there.
        if io::stderr().is_terminal() {
            telemetry::complain(&format!("{}: skipped, the last start is within --once-per", options.path));
        }
        return Ok(());
    };

    let sequencer = holder.held.sequencer();
    let variables = [
        ("LOGGOS_SEQUENCER", Some(sequencer.to_string().into())),
        ("LOGGOS_GENERATION", Some(sequencer.generation.raw().to_string().into())),
    ];

    let children = ChildrenWait { timeout: options.children_timeout, must_finish: true };
    let (renewals, deadlines) = watch::channel(Some(first_deadlines));
    tokio::select! {
        outcome = job::run(&options.command, &variables, children, deadlines, signals) => outcome,
        never = holder.publish_deadlines(&renewals) => match never {},
    }
}

/// The command's first deadlines, or `None` if `--once-per` skips it.
async fn prepare_start(
    options: &Options,
    service: &LockService,
    holder: &Holder,
) -> Result<Option<job::Deadlines>, Failure> {
    let path = &options.path;
    let lost = || Failure::Failed(format!("{path}: the lock was lost before the command could start"));

    if let Some(period) = options.once_per {
        let recorded = tokio::select! {
            recorded = once_per::record_start(service.session(), holder.held.sequencer(), period) => recorded,
            () = holder.held.lost() => return Err(lost()),
        };
        let is_due =
            recorded.map_err(|error| Failure::Failed(format!("{path}: can't record the start: {error}")))?;
        if !is_due {
            return Ok(None);
        }
    }

    holder.wait_for_lease().await.map(Some).ok_or_else(lost)
}
