//! The threads beside the network threads.

use std::io;
use std::sync::{Arc, LazyLock, OnceLock};

use futures::FutureExt;
use futures::future::{BoxFuture, RemoteHandle};
pub use loggos_platform::process::lower_thread_priority as lower_priority;
use loggos_storage::contention;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinHandle};

use crate::{Device, PerDevice, read_in_background};

/// For the coordinator's snapshots and its other files.
const COORDINATION_BLOCKING_THREADS: usize = 8;
/// The most background threads that read from one device. A hung one leaves the rest of tokio's 512.
const READERS_PER_DEVICE: usize = 32;

static COORDINATION: LazyLock<Handle> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread()
        .max_blocking_threads(COORDINATION_BLOCKING_THREADS)
        .enable_all()
        .build()
        .expect("a runtime for coordination");
    let handle = runtime.handle().clone();

    let thread = std::thread::Builder::new().name("coordination".to_owned());
    thread.spawn(move || runtime.block_on(std::future::pending::<()>())).expect("a thread for coordination");
    handle
});

static BACKGROUND: OnceLock<Runtime> = OnceLock::new();
static READERS: PerDevice<Arc<Semaphore>> = PerDevice::new();

/// Starts the background threads. Without them, as in a limited address space, background work shares the
/// caller's threads and only pauses.
pub fn start_background_threads() -> io::Result<()> {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let runtime = Builder::new_multi_thread()
        .worker_threads(processors.div_ceil(2))
        .thread_name("background")
        .on_thread_start(lower_priority)
        .enable_time()
        .build()?;

    BACKGROUND.get_or_init(|| runtime);
    contention::remove_files_with(crate::reclaim::remove_file);
    Ok(())
}

fn background() -> Handle {
    BACKGROUND.get().map_or_else(Handle::current, |runtime| runtime.handle().clone())
}

fn run_on<T: Send + 'static>(runtime: &Handle, work: BoxFuture<'static, T>) -> RemoteHandle<T> {
    let (task, outcome) = work.remote_handle();
    runtime.spawn(task.boxed());
    outcome
}

/// Runs `work` on the coordination thread, with the tasks and sockets that it creates. It ends when the
/// result is dropped, and its panic is the caller's.
pub fn on_coordination_thread<T: Send + 'static>(work: BoxFuture<'static, T>) -> RemoteHandle<T> {
    run_on(&COORDINATION, work)
}

/// As [`on_coordination_thread`], for background work on sockets that exist already.
pub fn in_background<T: Send + 'static>(work: BoxFuture<'static, T>) -> RemoteHandle<T> {
    run_on(&background(), work)
}

/// Runs background work that may block.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    // Boxed, so that tokio's task is compiled for each result type and not for each closure.
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(move || {
        let done = work();
        contention::read_in_background(None);
        done
    });
    background().spawn_blocking(work)
}

/// As [`spawn_blocking`], for reads from `device` of which clients can cause any number. They take the
/// device's budget, and so need no pauses.
pub fn spawn_reading<T: Send + 'static>(
    device: Device,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let create = || Arc::new(Semaphore::new(READERS_PER_DEVICE));
    let readers = READERS.with(device, create, |readers| Arc::clone(readers));
    let spawn = move |permit| {
        spawn_blocking(move || {
            let _permit = permit;
            read_in_background(device);
            work()
        })
    };

    if let Ok(permit) = Arc::clone(&readers).try_acquire_owned() {
        return spawn(permit);
    }

    let queued = async move {
        let permit = readers.acquire_owned().await.expect("the semaphore is never closed");
        match spawn(permit).await.map_err(JoinError::try_into_panic) {
            Ok(done) => done,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and cancels this task too.
            Err(Err(_)) => std::future::pending().await,
        }
    };
    background().spawn(queued.boxed())
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use rustix::process::getpriority_process;

    use super::*;

    #[test]
    fn a_hung_device_leaves_threads_for_the_others() {
        static DISK: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
        start_background_threads().unwrap();
        let [hung, healthy] = [u64::MAX - 2, u64::MAX - 3].map(Device::numbered);

        let hang = DISK.lock();
        let waiting: Vec<_> = (0..600).map(|_| spawn_reading(hung, || drop(DISK.lock()))).collect();
        block_on(spawn_reading(healthy, || ())).unwrap();

        drop(hang);
        block_on(futures::future::try_join_all(waiting)).unwrap();
    }

    mod on_linux {
        use super::*;

        #[test]
        fn only_background_threads_have_a_lower_priority() {
            start_background_threads().unwrap();
            let niceness = || getpriority_process(None).unwrap();
            let own = niceness();
            let lower = (niceness() + 5).min(19);
            let nested =
                in_background(async move { (niceness(), spawn_blocking(niceness).await.unwrap()) }.boxed());
            assert_eq!(block_on(nested), (lower, lower));
            assert_eq!(
                (block_on(on_coordination_thread(async move { niceness() }.boxed())), niceness()),
                (own, own)
            );
        }
    }
}
