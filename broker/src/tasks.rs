//! Supervises the broker's background tasks by name. A broker that has lost a task would stay registered and
//! look healthy, so the unexpected end of any task is reported as a failure.
//!
//! A panic in work that a task starts through this module counts as that task's failure. The same work on
//! behalf of a client's request fails only that request, so that no client can bring the server down. For the
//! same reason, tasks catch a panic that concerns a single group, transactional id or share partition: see
//! [`loggos_control::quarantine`].

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use loggos_control::quarantine::FailPoints;
use parking_lot::Mutex;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

/// The failure of a background task, after which the broker must not keep running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TaskFailure {
    #[error("the broker's task '{0}' has panicked")]
    Panicked(&'static str),
    #[error("the broker's task '{0}' has ended")]
    Ended(&'static str),
}

#[derive(Clone, Copy)]
enum Phase {
    Running,
    /// The broker is shutting down: a task may return, but a panic is still a failure.
    Stopping,
    /// The broker has stopped: nothing depends on the work that is left on other threads, so no failure is
    /// reported.
    Stopped,
}

struct Supervisor {
    on_failure: Box<dyn Fn(TaskFailure) + Send + Sync>,
    phase: Mutex<Phase>,
}

impl Supervisor {
    fn report(&self, failure: TaskFailure) {
        let phase = *self.phase.lock();
        if matches!((phase, failure), (Phase::Running, _) | (Phase::Stopping, TaskFailure::Panicked(_))) {
            (self.on_failure)(failure);
        }
    }
}

/// The background task on whose behalf some work runs.
#[derive(Clone)]
struct OwningTask {
    name: &'static str,
    supervisor: Arc<Supervisor>,
}

tokio::task_local! {
    static OWNER: Option<OwningTask>;
}

fn current_owner() -> Option<OwningTask> {
    OWNER.try_with(Clone::clone).ok().flatten()
}

/// Reports a panic as the owning task's failure, and then resumes the panic.
fn report_panic<T>(owner: Option<&OwningTask>, outcome: std::thread::Result<T>) -> T {
    outcome.unwrap_or_else(|panic| {
        if let Some(OwningTask { name, supervisor }) = owner {
            supervisor.report(TaskFailure::Panicked(name));
        }
        resume_unwind(panic)
    })
}

async fn run_for<T>(owner: Option<OwningTask>, work: BoxFuture<'static, T>) -> T {
    let outcome = OWNER.scope(owner.clone(), AssertUnwindSafe(work).catch_unwind()).await;
    report_panic(owner.as_ref(), outcome)
}

/// Wraps `work` to be spawned as another task, so that its panic counts as the current task's failure.
pub(crate) fn child<T: 'static>(work: impl Future<Output = T> + Send + 'static) -> BoxFuture<'static, T> {
    Box::pin(run_for(current_owner(), Box::pin(work)))
}

/// Wraps `work` to run on another thread, so that its panic counts as the current task's failure.
pub(crate) fn blocking_child<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let owner = current_owner();
    move || report_panic(owner.as_ref(), catch_unwind(AssertUnwindSafe(work)))
}

/// Runs a part of the current task's work on a thread that may block.
pub(crate) fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    // Box the closure, so that tokio's generic task code is compiled once for each result type, and not for
    // each closure.
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(blocking_child(work))
}

/// Awaits fallible work on a thread that may block. Fails with `interrupted` if the work panics, or if the
/// runtime stops before it begins.
pub(crate) async fn blocking<T: Send + 'static, E: Send + 'static>(
    interrupted: E,
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, E> {
    spawn_blocking(work).await.unwrap_or(Err(interrupted))
}

/// Runs blocking work of the current task on a background thread. For work that no request waits for.
pub(crate) fn spawn_in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    loggos_scheduler::spawn_blocking(blocking_child(work))
}

/// The background tasks of one broker. Dropping this aborts them.
pub(crate) struct SupervisedTasks {
    running: JoinSet<()>,
    supervisor: Arc<Supervisor>,
}

impl SupervisedTasks {
    /// Creates an empty set of tasks. `on_failure` is called when a task panics or ends unexpectedly. It runs
    /// on the thread of the failing task, so it doesn't depend on any other task's progress.
    pub fn new(on_failure: Box<dyn Fn(TaskFailure) + Send + Sync>) -> Self {
        let supervisor = Arc::new(Supervisor { on_failure, phase: Mutex::new(Phase::Running) });
        Self { running: JoinSet::new(), supervisor }
    }

    /// Starts a task that must run until the shutdown.
    pub fn spawn(
        &mut self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        self.spawn_boxed(name, true, Box::pin(work))
    }

    /// Starts a task that returns when it has nothing left to do.
    pub fn spawn_finite(&mut self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, false, Box::pin(work));
    }

    /// Spawns `work`, and reports its panic as a failure. With `is_endless`, its return is a failure too.
    /// Takes a boxed future instead of a generic one, so that tokio's task code is compiled only once.
    fn spawn_boxed(
        &mut self,
        name: &'static str,
        is_endless: bool,
        work: BoxFuture<'static, ()>,
    ) -> AbortHandle {
        #[cfg(debug_assertions)]
        let work = plant_panic(name, work);

        let supervisor = Arc::clone(&self.supervisor);
        self.running.spawn(async move {
            run_for(Some(OwningTask { name, supervisor: Arc::clone(&supervisor) }), work).await;
            if is_endless {
                supervisor.report(TaskFailure::Ended(name));
            }
        })
    }

    /// Marks the start of the shutdown: from now on, a task that returns is not reported as a failure. A
    /// panic still is.
    pub fn begin_shutdown(&self) {
        *self.supervisor.phase.lock() = Phase::Stopping;
    }

    /// Aborts the tasks, and waits until they have released their resources.
    pub async fn shutdown(mut self) {
        self.begin_shutdown();
        self.running.shutdown().await;
    }
}

impl Drop for SupervisedTasks {
    fn drop(&mut self) {
        *self.supervisor.phase.lock() = Phase::Stopped;
    }
}

/// For tests, in debug builds only: returns the hook that decides whether a named fail point in the code
/// panics. A fail point panics if the directory in the environment variable `LOGGOS_FAIL_POINTS` has a file
/// of that name. The file is removed, so it causes one panic.
pub(crate) fn fail_points() -> Option<FailPoints> {
    if !cfg!(debug_assertions) {
        return None;
    }

    let directory = std::path::PathBuf::from(std::env::var_os("LOGGOS_FAIL_POINTS")?);
    Some(Box::new(move |name| std::fs::remove_file(directory.join(name)).is_ok()))
}

/// For tests: makes the task named in `LOGGOS_PLANTED_PANIC` panic when the process receives SIGUSR1.
#[cfg(debug_assertions)]
fn plant_panic(name: &str, work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    use tokio::signal::unix::{SignalKind, signal};
    if std::env::var_os("LOGGOS_PLANTED_PANIC").is_none_or(|planted| planted != name) {
        return work;
    }

    let mut trigger = signal(SignalKind::user_defined1()).expect("a handler for SIGUSR1");
    Box::pin(async move {
        tokio::select! {
            () = work => {}
            _ = trigger.recv() => panic!("planted"),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::{mpsc, oneshot};

    use super::*;

    fn tasks() -> (SupervisedTasks, mpsc::UnboundedReceiver<TaskFailure>) {
        let (report, failures) = mpsc::unbounded_channel();
        (
            SupervisedTasks::new(Box::new(move |failure| report.send(failure).expect("the test listens"))),
            failures,
        )
    }

    #[tokio::test]
    async fn a_task_that_ends_or_panics_is_reported_by_name() {
        let (mut tasks, mut failures) = tasks();
        tasks.spawn("returns", async {});
        assert_eq!(failures.recv().await, Some(TaskFailure::Ended("returns")));
        tasks.spawn_finite("panics", async { panic!("planted") });
        assert_eq!(failures.recv().await, Some(TaskFailure::Panicked("panics")));
    }

    #[tokio::test]
    async fn a_panic_in_a_child_is_reported_although_nobody_joins_it() {
        let (mut tasks, mut failures) = tasks();
        tasks.spawn("parent", async {
            tokio::spawn(child(async { drop(spawn_blocking(|| -> u8 { panic!("planted") })) }));
            pending().await
        });
        assert_eq!(failures.recv().await, Some(TaskFailure::Panicked("parent")));
    }

    #[tokio::test]
    async fn finite_tasks_aborts_requests_and_a_shutdown_are_no_failures() {
        let (mut tasks, mut failures) = tasks();
        tasks.spawn_finite("finite", async {});
        tasks.spawn("aborted", pending()).abort();
        tasks.spawn("endless", pending());
        let (stop, stopped) = oneshot::channel::<()>();
        tasks.spawn("stopped", stopped.map(drop));
        let request = spawn_blocking(|| -> u8 { panic!("planted") }).await;
        assert!(request.is_err_and(|error| error.is_panic()));
        for _ in ["finite", "aborted"] {
            tasks.running.join_next().await;
        }
        tasks.begin_shutdown();
        drop(stop);
        tasks.running.join_next().await;
        tasks.shutdown().await;
        assert_eq!(failures.recv().await, None);
    }
}
