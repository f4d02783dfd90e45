//! The two threads that watch a disk: the sampler reads the disk's status without blocking, and the prober
//! writes to the disk. They run outside the async runtime, because a frozen file system blocks every network
//! thread that appends.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState};
use loggos_registry::clock;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::DiskHealthMonitor;
use crate::log_dirs::{LogDirs, OnlineDirectory, name_of};
use crate::partition::ReplicaManager;

loggos_metrics::declare! {
    pub DISK_FAULT: Gauge(Number) = "loggos_disk_fault",
        "1 while the disk of this role is slow, hung, full or failed";
    LOG_DIR_OFFLINE: Gauge(Number) = "loggos_broker_log_dir_offline",
        "1 when the disk has failed and nothing is written until it works again";
    LOG_DIR_FAULT: Gauge(Number) = "loggos_log_dir_fault",
        "1 while the disk of this log directory is slow, hung, full or failed";
}

const SAMPLE_EVERY: Duration = Duration::from_millis(100);
/// The slower sampling interval for a healthy disk, after `IDLE_SAMPLES` samples without a write to the
/// journal.
const SAMPLE_IDLE_EVERY: Duration = Duration::from_millis(500);
const IDLE_SAMPLES: u32 = 100;
/// The network threads count as blocked when a test task has not run for this many samples in which the disk
/// had a fault. The client connections are then closed.
const BLOCKED_SAMPLES: u32 = 15;

/// The state that a disk's watchdog shares with the task that makes the broker leave the ISRs.
pub(crate) struct WatchdogSignals {
    /// The disk's current fault, sent after each sample while the disk isn't healthy.
    pub(super) fault: watch::Sender<Option<DiskState>>,
    pub(super) others_are_slow: AtomicBool,
    /// Closes all Kafka connections, so that clients whose requests are stuck here look for the new leaders.
    pub(super) disconnect: Box<dyn Fn() + Send + Sync>,
}

/// The handle of a disk's watchdog threads, which end when the handle is dropped.
pub(crate) struct DiskWatchdog {
    pub shared: Arc<WatchdogSignals>,
    stop: mpsc::Sender<()>,
    threads: [JoinHandle<()>; 2],
}

impl DiskWatchdog {
    pub fn start(
        table: &Arc<ReplicaManager>,
        dir: &Arc<OnlineDirectory>,
        disconnect: Box<dyn Fn() + Send + Sync>,
    ) -> io::Result<Self> {
        let fault = watch::Sender::new(None);
        let shared = Arc::new(WatchdogSignals { fault, others_are_slow: AtomicBool::new(false), disconnect });
        let (stop, stopped) = mpsc::channel();
        let (probe, probes) = mpsc::sync_channel(1);

        let probed = Arc::clone(dir);
        let prober = thread::Builder::new()
            .name("disk-probe".to_owned())
            .spawn(move || probes.iter().for_each(|()| probed.probe()))?;

        let sampler = Sampler {
            table: Arc::clone(table),
            dir: Arc::clone(dir),
            shared: Arc::clone(&shared),
            runtime: Handle::current(),
        };
        let sampler = thread::Builder::new()
            .name("disk-watchdog".to_owned())
            .spawn(move || sampler.run(&stopped, &probe))?;
        Ok(Self { shared, stop, threads: [sampler, prober] })
    }

    /// Ends the threads and joins them, which may block on the disk.
    pub fn stop(self) {
        drop(self.stop);
        for thread in self.threads {
            let _ = thread.join();
        }
    }
}

struct Sampler {
    table: Arc<ReplicaManager>,
    dir: Arc<OnlineDirectory>,
    shared: Arc<WatchdogSignals>,
    runtime: Handle,
}

impl Sampler {
    fn run(self, stopped: &mpsc::Receiver<()>, probe: &mpsc::SyncSender<()>) {
        let mut monitor = DiskHealthMonitor::new(clock::moment());
        let mut canary: Option<(tokio::task::JoinHandle<()>, u32)> = None;
        set_gauges(self.table.dirs());
        let mut journal_end = None;
        let mut idle_samples = 0u32;
        let mut pause = SAMPLE_EVERY;

        while stopped.recv_timeout(pause) == Err(mpsc::RecvTimeoutError::Timeout) {
            let timeout = self.table.configs().loggos_disk_timeout;
            let others_are_slow = self.shared.others_are_slow.load(Ordering::Relaxed);
            let status = self.dir.disk_status();
            let seen = monitor.observe(&status, others_are_slow, timeout, clock::moment());

            let previous_end = journal_end.replace(status.journal_end);
            let is_idle = previous_end == Some(status.journal_end)
                && status.waits == [None; 3]
                && seen.health.state == DiskState::Healthy;
            idle_samples = if is_idle { idle_samples.saturating_add(1) } else { 0 };
            pause = if idle_samples < IDLE_SAMPLES { SAMPLE_EVERY } else { SAMPLE_IDLE_EVERY };

            if seen.wants_probe {
                let _ = probe.try_send(());
            }
            self.dir.isolation().set_hung(seen.fault == Some(DiskState::Hung));
            let before = self.table.set_disk_health(&self.dir, seen.health.clone()).state;
            if (before, seen.health.state) != (DiskState::Healthy, DiskState::Healthy) {
                self.shared.fault.send_replace(seen.fault);
            }

            canary.take_if(|(task, _)| task.is_finished());
            if seen.health.state != DiskState::Healthy {
                // An empty task tests whether the runtime still runs. Spawning it also wakes an idle network
                // thread, which takes over the sockets from a blocked thread.
                let (_, samples) = canary.get_or_insert_with(|| (self.runtime.spawn(async {}), 0));
                *samples = samples.saturating_add(u32::from(seen.fault.is_some()));
                if *samples == BLOCKED_SAMPLES {
                    // Move the count past the threshold, so that clients are disconnected only once. A sample
                    // without a fault leaves the count unchanged, and would match the threshold again.
                    *samples += 1;
                    (self.shared.disconnect)();
                }
            }

            // Logging comes last, because the log file may be on the same faulty disk.
            if before != seen.health.state {
                set_gauges(self.table.dirs());
                self.log(before, &seen.health);
            }
        }
    }

    fn log(&self, before: DiskState, DiskHealth { state, cause }: &DiskHealth) {
        let broker = self.table.me();
        let path = self.dir.path().display();
        match state {
            DiskState::Failed => tracing::error!(
                %broker, %path, cause,
                "the disk has failed and the log directory is offline; this broker steps aside, and recovers when the disk works"
            ),
            _ if state.is_sick() => tracing::error!(
                %broker, %path, cause, "the disk is {}; this broker steps aside until it works again", state.name()
            ),
            _ if before.is_sick() => {
                tracing::info!(%broker, %path, "the disk works again; this broker catches up")
            }
            DiskState::Slow => tracing::info!(%broker, %path, cause, "the disk is slow"),
            _ => tracing::debug!(%broker, %path, "the disk is no longer slow"),
        }
    }
}

fn set_gauges(dirs: &LogDirs) {
    // Only one watchdog sets the gauges at a time, so that the last writer has seen the states of all
    // directories.
    static SETTING: Mutex<()> = Mutex::new(());
    let _setting = SETTING.lock();

    let offline = dirs.offline.iter().map(|dir| (name_of(&dir.path), DiskState::Failed));
    let states: Vec<_> = dirs.open.iter().map(|dir| (dir.name.clone(), dir.state())).chain(offline).collect();
    let has = |fault| f64::from(states.iter().any(|(_, state)| *state == fault));

    for fault in [DiskState::Slow, DiskState::Hung, DiskState::Full, DiskState::Failed] {
        DISK_FAULT.with([("role", "broker"), ("cause", fault.name())]).set(has(fault));
        for (dir, state) in &states {
            LOG_DIR_FAULT
                .with([("dir", dir.clone()), ("cause", fault.name().to_owned())])
                .set(u8::from(*state == fault));
        }
    }
    LOG_DIR_OFFLINE.set(has(DiskState::Failed));
}
