//! A server that stops and starts within this process, on the same ports and data. Each run has a thread and
//! a runtime of its own, so a stop leaves no task or connection behind.

use std::process::ExitCode;
use std::time::Duration;

use loggos_runtime::exit::Failure;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::ports::Ports;
use crate::banner::Addresses;
use crate::config::ServeOptions;
use crate::error::StartError;
use crate::roles;

/// As much as the main thread has, on which other servers start.
const STACK_BYTES: usize = 8 << 20;
/// How long a restart waits for threads of the last run, which may still hold a port or a file's lock.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);
const RESTART_PAUSE: Duration = Duration::from_millis(50);

pub struct Server {
    options: ServeOptions,
    ports: Ports,
    run: Option<Run>,
}

struct Run {
    /// Dropping it stops the server.
    keep_running: Option<oneshot::Sender<()>>,
    outcome: oneshot::Receiver<Result<ExitCode, StartError>>,
}

impl Server {
    pub fn new(mut options: ServeOptions) -> Result<Self, Failure> {
        let ports = Ports::choose(&mut options).map_err(start_failure)?;
        Ok(Self { options, ports, run: None })
    }

    pub const fn is_running(&self) -> bool {
        self.run.is_some()
    }

    /// Starts the server, and waits until it is ready.
    pub async fn start(&mut self) -> Result<Addresses, Failure> {
        assert!(!self.is_running(), "one run at a time uses the directory");
        self.ports.before_start();

        let (keep_running, stop) = oneshot::channel();
        let (announce, ready) = oneshot::channel();
        let (report, outcome) = oneshot::channel();
        let options = self.options.clone();
        let thread = std::thread::Builder::new().name("server".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(move || drop(report.send(roles::serve_until(options, announce, stop))))?;
        self.run = Some(Run { keep_running: Some(keep_running), outcome });

        let Ok(addresses) = ready.await else { return Err(self.failure().await) };
        // An outage must not undo what the test has changed since.
        self.options.apply.clear();
        Ok(addresses)
    }

    /// Starts the server after a [`stop`](Self::stop).
    pub async fn restart(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + RESTART_TIMEOUT;
        loop {
            match self.start().await {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(RESTART_PAUSE).await,
                started => return started.map(drop),
            }
        }
    }

    /// Stops the server as SIGTERM would, if it runs.
    pub async fn stop(&mut self) -> Result<(), Failure> {
        let Some(run) = &mut self.run else { return Ok(()) };
        run.keep_running = None;

        let outcome = self.end_of_run().await;
        self.ports.after_stop();
        outcome
    }

    /// Waits until the server ends without a [`stop`](Self::stop).
    pub async fn failure(&mut self) -> Failure {
        self.end_of_run().await.err().unwrap_or_else(|| Failure::failed("the server has stopped"))
    }

    /// Never completes while the server is stopped.
    async fn end_of_run(&mut self) -> Result<(), Failure> {
        let Some(run) = &mut self.run else { return std::future::pending().await };
        let outcome = (&mut run.outcome).await;
        self.run = None;

        match outcome {
            Ok(Ok(code)) if code == ExitCode::SUCCESS => Ok(()),
            Ok(Err(error)) => Err(start_failure(error)),
            Ok(Ok(_)) | Err(_) => Err(Failure::failed("the server has failed; its log says why")),
        }
    }
}

fn start_failure(error: StartError) -> Failure {
    Failure::of_start(&error, error.is_transient())
}
