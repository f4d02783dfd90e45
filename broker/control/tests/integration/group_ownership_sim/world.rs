//! Two brokers whose views change independently, and whose leases never end. So both may act as a group's
//! coordinator.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use loggos_config::BrokerConfig;
use loggos_control::group::TopicNamePartition;
use loggos_control::group::ownership::group_coordinator::GroupCoordinator;
use loggos_control::metadata::{BrokerView, ClusterView, TopicView};
use loggos_protocol::ids::{BrokerEpoch, BrokerId, Generation, GroupId, Offset, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::path;
use loggos_registry::GroupStore;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::member::Member;
use super::registry::{Session, Tree};
use super::scheduler::{Chance, Tasks};

pub const TOPIC: &str = "orders";
const STEPS: usize = 2000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Faults {
    None,
    /// Takeovers, lost messages and cancelled requests.
    All,
}

#[derive(Default)]
pub struct History {
    pub violations: Vec<String>,
    /// The error codes that members got.
    pub errors: BTreeSet<i16>,
    pub commits: usize,
    pub fenced_writes: usize,
    /// The assignment of each generation.
    pub generations: BTreeMap<(GroupId, Generation), Bytes>,
    pub acknowledged: BTreeMap<(GroupId, TopicNamePartition), Offset>,
}

pub struct World {
    pub chance: Arc<Chance>,
    pub tasks: Tasks,
    pub history: RefCell<History>,
    faults: Faults,
    tree: Arc<Mutex<Tree>>,
    brokers: [(Arc<GroupCoordinator>, watch::Sender<Arc<ClusterView>>); 2],
}

/// A view in which `live` is the only broker.
pub fn view(live: usize) -> Arc<ClusterView> {
    let (host, replication, endpoints, features, held) = Default::default();
    let broker = BrokerView {
        host,
        port: 0,
        replication,
        endpoints,
        rack: None,
        features,
        epoch: BrokerEpoch::new(0),
        continues: None,
        incarnation_count: 1,
        incarnations: held,
    };
    let (configs, partitions) = Default::default();
    let topic = TopicView {
        name: TOPIC.into(),
        id: TopicId::NONE,
        configs,
        partitions,
        placement: Default::default(),
        version: 0,
    };
    let (brokers, topics) =
        ([(BrokerId::new(live as i32), broker)].into(), vec![(topic.name.clone(), Arc::new(topic))].into());
    Arc::new(ClusterView { version: 1, brokers, topics, ..ClusterView::default() })
}

pub fn run(seed: u64, faults: Faults) -> History {
    // Timers need a runtime. It is never driven, so none fires.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let _timers = runtime.enter();
    let world = Rc::new(World::new(seed, faults));
    for (groups, _) in &world.brokers {
        world.tasks.spawn(Arc::clone(groups).run());
    }
    for group in ["first", "second"] {
        (0..3)
            .for_each(|partition| world.tasks.spawn(Member::new(Rc::clone(&world), group, partition).run()));
    }
    for step in 0..STEPS {
        world.tasks.run_until_stalled();
        if step % 8 == 0 {
            world.check_durability();
        }
        if world.is_faulty(300) {
            world.brokers[world.chance.below(2)].1.send_replace(view(world.chance.below(2)));
        }
        world.chance.resume_one();
    }
    world.tasks.cancel_all();
    History { fenced_writes: world.tree.lock().fenced_writes, ..world.history.take() }
}

impl World {
    fn new(seed: u64, faults: Faults) -> Self {
        let (chance, tree) = (Chance::new(seed), Arc::default());
        let configs = [("group.initial.rebalance.delay.ms".to_owned(), "0".to_owned())];
        let configs = Arc::new(BrokerConfig::from_startup(configs.into()).expect("valid configs"));
        let brokers = [0, 1].map(|id| {
            let store =
                GroupStore::new(Session::new(Arc::clone(&tree), Arc::clone(&chance), faults == Faults::All));
            let ((publish, views), configs) = (watch::channel(view(0)), Arc::clone(&configs));
            let groups = GroupCoordinator::new(
                BrokerId::new(id),
                store,
                views.into(),
                Box::new(move || Arc::clone(&configs)),
                Box::new(|| true),
            );
            (Arc::new(groups), publish)
        });
        let (tasks, history) = Default::default();
        Self { chance, tasks, history, faults, tree, brokers }
    }

    fn is_faulty(&self, one_in: usize) -> bool {
        self.faults == Faults::All && self.chance.below(one_in) == 0
    }

    /// Sends a request to the broker that a client has found. A client that disconnects cancels it.
    pub async fn call<T>(
        &self,
        request: impl AsyncFnOnce(&GroupCoordinator) -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        self.chance.pause().await;
        let found = self.brokers[usize::from(self.is_faulty(30))]
            .1
            .borrow()
            .brokers
            .keys()
            .map(|id| id.raw() as usize)
            .sum::<usize>();
        let disconnect = async {
            // Requests that wait at a broker which the others have left time out.
            while !self.is_faulty(40) {
                self.chance.pause().await;
            }
        };
        let result = tokio::select! {
            biased;
            result = request(&self.brokers[found].0) => result,
            () = disconnect, if self.faults == Faults::All => Err(ErrorCode::NETWORK_EXCEPTION),
        };
        self.history.borrow_mut().errors.extend(result.as_ref().err().map(|code| code.raw()));
        result
    }

    pub fn check(&self, holds: bool, violation: impl FnOnce() -> String) {
        if !holds {
            self.history.borrow_mut().violations.push(violation());
        }
    }

    fn check_durability(&self) {
        let acknowledged = self.history.borrow().acknowledged.clone();
        for ((group, (topic, partition)), offset) in acknowledged {
            let stored = self.tree.lock().get(&path::offset(&group, &topic, partition));
            let stored = stored.and_then(|node| OffsetRecord::read(&node.data)).map(|record| record.offset);
            self.check(stored >= Some(offset), || {
                format!("{group} has {stored:?} for partition {partition}, but {offset} was acknowledged")
            });
        }
    }
}
