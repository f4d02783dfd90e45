//! The task that renews a lock service's lease and publishes its state.

use std::sync::Arc;
use std::time::Duration;

use loggos_registry::keep_alive::KeepAlive;
use loggos_registry::lease::Moment;
use loggos_registry::{RegistryError, Session, clock};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::jeopardy::{GracedLease, LeaseState, LeaseView, Probes, ZOOKEEPER_REPORTS};

/// The shortest pause between probes. A Loggos follower has reported the previous probe to its leader by
/// then.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// The task's handle. Dropping it stops the task.
pub(super) struct Monitor {
    current: Arc<Mutex<Current>>,
    _task: JoinSet<()>,
}

/// The lease of the current session.
struct Current {
    generation: u64,
    lease: GracedLease,
    view: watch::Sender<LeaseView>,
}

impl Monitor {
    /// Starts the task for a session that was just established.
    pub async fn start(session: Session, grace: Duration, linger: Duration) -> Self {
        let mut generation = *session.generation().borrow();
        let mut began = clock::moment();
        let mut delay = configure(&session, linger).await;
        let view = watch::Sender::new(LeaseView { generation, state: LeaseState::Safe });
        let lease = GracedLease::new(session.timeout(), grace, began);
        let current = Arc::new(Mutex::new(Current { generation, lease, view }));

        let shared = Arc::clone(&current);
        let mut task = JoinSet::new();
        let mut id = session.id();
        task.spawn(async move {
            let mut keep_alive = KeepAlive::new(session.clone());
            let mut generations = session.generation();
            loop {
                tokio::select! {
                    biased;
                    _ = generations.wait_for(|newest| *newest != generation) => {}
                    () = renew(&shared, &mut keep_alive, id, Probes::since(began), delay) => {}
                }

                // The old session's locks are lost. Their holders learn that before the new session is
                // configured, which may take long.
                shared.lock().lease.expire();
                shared.lock().publish();

                generation = *generations.borrow();
                id = session.id();
                began = clock::moment();
                keep_alive.restart();
                delay = configure(&session, linger).await;

                let mut current = shared.lock();
                current.generation += 1;
                current.lease = GracedLease::new(session.timeout(), grace, began);
            }
        });
        Self { current, _task: task }
    }

    /// Subscribes to the state. It is checked against the clock first: the task may not have run since a
    /// suspension.
    pub fn subscribe(&self) -> watch::Receiver<LeaseView> {
        let mut current = self.current.lock();
        current.publish();
        current.view.subscribe()
    }

    /// The state by the clock. Every cached read calls this.
    pub fn view(&self) -> LeaseView {
        let mut current = self.current.lock();
        LeaseView { generation: current.generation, state: current.lease.state(clock::moment()).0 }
    }

    /// When the lease of `generation` ends without a renewal; `None` unless it is safe now.
    pub fn lease_end(&self, generation: u64) -> Option<Moment> {
        let mut current = self.current.lock();
        let (state, until) = current.lease.state(clock::moment());
        if current.generation == generation && state == LeaseState::Safe { until } else { None }
    }
}

impl Current {
    /// A session that has outlived its grace period begins a new generation, or it could never hold a lock
    /// again.
    fn renew(&mut self, heard: Moment) {
        self.lease.renew(heard);
        let has_restarted = self.lease.restart(clock::moment());
        if has_restarted {
            self.generation += 1;
        }
    }

    /// Publishes the present state, and returns how long it lasts without a renewal.
    fn publish(&mut self) -> Duration {
        let now = clock::moment();
        let generation = self.generation;
        let (state, until) = self.lease.state(now);
        let view = LeaseView { generation, state };

        let has_changed = self.view.send_if_modified(|published| {
            let differs = *published != view;
            *published = view;
            differs
        });
        if has_changed {
            tracing::info!(?state, generation, "the lock service's lease changed state");
        }

        until.map_or(Duration::MAX, |until| Duration::from_millis(until.since(now).unsigned_abs()))
    }
}

/// Renews the lease of session `id` until the future is dropped.
async fn renew(
    current: &Mutex<Current>,
    keep_alive: &mut KeepAlive,
    id: i64,
    mut probes: Probes,
    delay: Duration,
) {
    loop {
        // A failed probe renews nothing, so the lease runs out by itself.
        if let Ok(Some((sent, _))) = publishing(current, keep_alive.probe(id)).await {
            current.lock().renew(probes.succeeded(sent, delay));
        }
        publishing(current, keep_alive.pause(PAUSE_MIN)).await;
    }
}

/// Waits for `work`, and meanwhile publishes each change of state on time.
async fn publishing<T>(current: &Mutex<Current>, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        let unchanged = current.lock().publish();
        if let Ok(output) = tokio::time::timeout(unchanged, &mut work).await {
            return output;
        }
    }
}

/// Sets the lock-delay, which only Loggos' coordinator has. Returns how late this kind of ensemble reports a
/// probe to its leader, beyond `PAUSE_MIN`.
async fn configure(session: &Session, linger: Duration) -> Duration {
    match session.set_linger(linger).await {
        Ok(()) => return Duration::ZERO,
        Err(_) if linger.is_zero() => {}
        Err(RegistryError::Absent) => {
            tracing::warn!("the coordinator does not support lock-delay; continuing without it")
        }
        Err(error) => tracing::warn!(%error, "failed to set the session's lock-delay; continuing without it"),
    }
    session.timeout() / ZOOKEEPER_REPORTS
}
