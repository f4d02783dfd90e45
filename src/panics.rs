//! What a panic does to a server. Each is logged. One in a background task or a dedicated thread ends the
//! process; one in a client's connection or request ends only that, because a client could repeat it on every
//! server. The broker's tasks catch a panic in the state of one group, transactional id or share partition.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Display;

use loggos_broker::{CLEANER_THREAD, TaskFailure};
use loggos_runtime::{essential, log_queue, telemetry};
use tracing::Level;

use crate::reload;

/// The threads whose owners handle their panics.
const HANDLED_THREADS: [&str; 2] = [CLEANER_THREAD, reload::THREAD];

/// Logs each panic, and exits after one in a thread that nobody supervises, such as the journal's.
pub fn install_hook() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("unnamed");
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        let message = panic.payload_as_str().unwrap_or_default();
        log(&format_args!("thread '{name}' panicked at {location}: {message}"));

        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            for line in backtrace.to_string().lines() {
                log(&line);
            }
        }

        if let Some(task) = essential::current() {
            exit(&format_args!("the task '{task}' has panicked"));
        } else if is_unsupervised() {
            exit(&format_args!("the thread '{name}' has panicked"));
        }
    }));
}

/// A task's panic goes to whoever has spawned it.
fn is_unsupervised() -> bool {
    tokio::task::try_id().is_none()
        && std::thread::current().name().is_none_or(|name| !HANDLED_THREADS.contains(&name))
}

pub fn on_task_failure(failure: TaskFailure) {
    exit(&failure)
}

/// Exits as if killed: a shutdown would need the part that has failed, and would mark its state as clean.
fn exit(cause: &dyn Display) -> ! {
    log(&format_args!("{cause}; exiting, the next start recovers"));
    log_queue::drain();
    std::process::exit(1)
}

/// No log filter hides these lines.
fn log(line: &dyn Display) {
    if tracing::enabled!(Level::ERROR) {
        tracing::error!(reserved = tracing::field::Empty, "{line}");
    } else {
        telemetry::complain(&line.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dedicated_threads_are_unsupervised() {
        let on_thread = |name: &str| {
            std::thread::Builder::new().name(name.to_owned()).spawn(is_unsupervised).unwrap().join().unwrap()
        };
        assert!(on_thread("journal"));
        assert!(!on_thread(CLEANER_THREAD));
        // `loggos coordinator` serves its clients on the main thread.
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            assert!(is_unsupervised());
            assert!(!tokio::spawn(async { is_unsupervised() }).await.unwrap());
            assert!(!tokio::task::spawn_blocking(is_unsupervised).await.unwrap());
        });
    }
}
