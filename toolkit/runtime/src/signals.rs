//! The signals that end a process, and SIGHUP, which reloads a service.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The exit codes of a process that a signal ends before it has started: 128 plus the signal's number.
const INTERRUPTED: [i32; 2] = [128 + 15, 128 + 2];

/// Whether a role handles the signals and shuts down in order.
static IS_WAITED_FOR: AtomicBool = AtomicBool::new(false);

/// SIGTERM and SIGINT, received from the moment that this is created.
pub struct Shutdown {
    terminate: Signal,
    interrupt: Signal,
}

impl Shutdown {
    /// Installs the handlers; the caller takes over the shutdown.
    pub fn handle() -> std::io::Result<Self> {
        let shutdown = Self::listen()?;
        IS_WAITED_FOR.store(true, Ordering::Release);
        Ok(shutdown)
    }

    fn listen() -> std::io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for a signal; returns its name.
    pub async fn signal(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

/// Waits for a shutdown signal; returns its name.
pub async fn next() -> std::io::Result<&'static str> {
    Ok(Shutdown::handle()?.signal().await)
}

/// Waits for a shutdown signal; never returns if the handlers can't be installed.
pub async fn wait() {
    if next().await.is_err() {
        std::future::pending().await
    }
}

/// Receives SIGHUP, which from now on never ends the process.
pub fn hangups() -> std::io::Result<Signal> {
    signal(SignalKind::hangup())
}

/// Keeps SIGHUP from ending the process, before it has a runtime.
pub fn survive_hangups() {
    // Tokio never removes a handler. If this fails, so does the start of the command's own runtime.
    if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_io().build() {
        let _ = runtime.block_on(async { hangups() });
    }
}

/// Calls `reload` at each SIGHUP, until the task is aborted.
pub fn on_hangup(reload: impl Fn() + Send + 'static) -> std::io::Result<tokio::task::JoinHandle<()>> {
    let mut hangups = hangups()?;
    Ok(tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            reload();
        }
    }))
}

/// A container's first process receives no signal that it has no handler for. This handler exits, until a
/// role installs its own.
pub fn handle_as_pid_1() {
    if std::process::id() != 1 {
        return;
    }

    let exit_on_signal = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        runtime.block_on(async {
            let name = Shutdown::listen()?.signal().await;
            if !IS_WAITED_FOR.load(Ordering::Acquire) {
                crate::log_queue::drain();
                std::process::exit(INTERRUPTED[usize::from(name == "SIGINT")]);
            }
            Ok::<_, std::io::Error>(())
        })
    };

    // Everything else works without this thread.
    let _ = std::thread::Builder::new().name("signals".to_owned()).spawn(exit_on_signal);
}
