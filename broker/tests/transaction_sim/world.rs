//! All state of a run, with tasks on one thread and time in virtual milliseconds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::executor::{LocalPool, LocalSpawner};
use futures::future::{Either, select};
use futures::task::LocalSpawnExt;
use loggos_broker::transaction::machine::TransactionTime;
use loggos_protocol::ids::{Timestamp, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::StoredTransaction;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::Bug;
use crate::broker::Broker;
use crate::group::Group;
use crate::history::History;
use crate::partition::Partition;

pub const BROKERS: usize = 3;
pub const PARTITIONS: usize = 2;
/// How long a caller waits for a response.
const CALL_TIMEOUT: u64 = 150;

pub type Sim = Rc<World>;

pub struct World {
    pub brokers: [RefCell<Broker>; BROKERS],
    pub partitions: [RefCell<Partition>; PARTITIONS],
    pub group: RefCell<Group>,
    pub registry: RefCell<BTreeMap<TransactionalId, StoredTransaction>>,
    pub history: RefCell<History>,
    /// The broker that most requests go to.
    pub coordinator: Cell<usize>,
    /// The chance of each fault, in percent.
    pub fault_rate: Cell<u64>,
    bug: Option<Bug>,
    rng: RefCell<SmallRng>,
    start: Instant,
    millis: Cell<u64>,
    serial: Cell<u64>,
    timers: RefCell<BTreeMap<(u64, u64), oneshot::Sender<()>>>,
    spawner: LocalSpawner,
}

impl World {
    /// Runs `scenario` to its end.
    pub fn simulate<F: Future<Output = ()> + 'static>(
        seed: u64,
        bug: Option<Bug>,
        scenario: fn(Sim) -> F,
    ) -> History {
        let mut pool = LocalPool::new();
        let sim = Rc::new(Self {
            brokers: Default::default(),
            partitions: Default::default(),
            group: RefCell::default(),
            registry: RefCell::default(),
            history: RefCell::default(),
            coordinator: Cell::new(0),
            fault_rate: Cell::new(0),
            bug,
            rng: RefCell::new(SmallRng::seed_from_u64(seed)),
            start: Instant::now(),
            millis: Cell::new(0),
            serial: Cell::new(0),
            timers: RefCell::default(),
            spawner: pool.spawner(),
        });
        let (done, mut is_done) = oneshot::channel();
        sim.spawn(move |sim| async move {
            scenario(sim).await;
            let _ = done.send(());
        });
        pool.run_until_stalled();
        while is_done.try_recv() == Ok(None) {
            let ((at, _), timer) =
                sim.timers.borrow_mut().pop_first().expect("the scenario waits for a timer");
            sim.millis.set(at);
            let _ = timer.send(());
            pool.run_until_stalled();
        }
        sim.history.take()
    }

    pub fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    pub fn millis(&self) -> u64 {
        self.millis.get()
    }

    pub fn now(&self) -> TransactionTime {
        TransactionTime {
            instant: self.start + Duration::from_millis(self.millis()),
            wall: Timestamp::new(self.millis() as i64),
        }
    }

    /// A number that was never given out.
    pub fn serial(&self) -> u64 {
        self.serial.replace(self.serial.get() + 1)
    }

    pub fn pick(&self, range: Range<u64>) -> u64 {
        self.rng.borrow_mut().random_range(range)
    }

    pub fn index(&self, count: usize) -> usize {
        self.rng.borrow_mut().random_range(0..count)
    }

    pub fn is_faulty(&self) -> bool {
        self.pick(0..100) < self.fault_rate.get()
    }

    /// Notes that a rare event has occurred.
    pub fn saw(&self, event: &'static str) {
        self.history.borrow_mut().seen.insert(event);
    }

    pub fn spawn<F: Future<Output = ()> + 'static>(self: &Sim, task: impl FnOnce(Sim) -> F) {
        self.spawner.spawn_local(task(Rc::clone(self))).expect("the pool runs");
    }

    pub async fn sleep(&self, millis: u64) {
        let (timer, elapsed) = oneshot::channel();
        self.timers.borrow_mut().insert((self.millis() + millis, self.serial()), timer);
        let _ = elapsed.await;
    }

    /// The time that a message takes.
    pub async fn latency(&self) {
        self.sleep(self.pick(if self.is_faulty() { 1..3 * CALL_TIMEOUT } else { 1..4 })).await;
    }

    /// A call over the network. After `REQUEST_TIMED_OUT`, the handler may have run, or may still run.
    pub async fn call<T: 'static, F: Future<Output = Result<T, ErrorCode>> + 'static>(
        self: &Sim,
        handler: impl FnOnce(Sim) -> F,
    ) -> Result<T, ErrorCode> {
        let (reply, response) = oneshot::channel();
        let handled = Box::pin(handler(Rc::clone(self)));
        self.spawn(|sim| async move {
            sim.latency().await;
            if !sim.is_faulty() {
                let result = handled.await;
                sim.latency().await;
                let _ = reply.send(result);
            }
        });
        match select(response, Box::pin(self.sleep(CALL_TIMEOUT))).await {
            Either::Left((Ok(result), _)) => result,
            _ => Err(ErrorCode::REQUEST_TIMED_OUT),
        }
    }
}
