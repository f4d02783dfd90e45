//! Runs tasks on one thread. Whenever all of them wait, the seed picks the one that goes on.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Wake, Waker};

use futures::channel::oneshot;
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// The source of all choices.
pub struct Chance {
    rng: Mutex<SmallRng>,
    paused: Mutex<Vec<oneshot::Sender<()>>>,
}

impl Chance {
    pub fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self { rng: Mutex::new(SmallRng::seed_from_u64(seed)), paused: Mutex::default() })
    }

    pub fn below(&self, count: usize) -> usize {
        self.rng.lock().random_range(0..count)
    }

    /// Lets any amount of other work happen first.
    pub async fn pause(&self) {
        let (resume, resumed) = oneshot::channel();
        self.paused.lock().push(resume);
        let _ = resumed.await;
    }

    /// Ends one pause.
    pub fn resume_one(&self) {
        let mut paused = self.paused.lock();
        let index = self.below(paused.len());
        let _ = paused.swap_remove(index).send(());
    }
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// Tasks are polled in the order of their start, because the order in which tokio wakes them is random.
#[derive(Default)]
pub struct Tasks(RefCell<Vec<(Arc<Woken>, LocalBoxFuture<'static, ()>)>>);

impl Tasks {
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.0.borrow_mut().push((Arc::new(Woken(AtomicBool::new(true))), Box::pin(task)));
    }

    pub fn run_until_stalled(&self) {
        while self.0.borrow().iter().any(|(woken, _)| woken.0.load(Relaxed)) {
            let mut tasks = self.0.take();
            tasks.retain_mut(|(woken, task)| {
                !woken.0.swap(false, Relaxed)
                    || task
                        .as_mut()
                        .poll(&mut Context::from_waker(&Waker::from(Arc::clone(woken))))
                        .is_pending()
            });
            self.0.borrow_mut().splice(..0, tasks);
        }
    }

    pub fn cancel_all(&self) {
        self.0.take();
    }
}
