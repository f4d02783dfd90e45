//! Clients commit for ever new groups, while a broker with little memory is restarted.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use loggos_config::BrokerConfig;
use loggos_config::offset_usage::{OffsetTally, OffsetUsage};
use loggos_config::offsets_limit::{AvailableMemory, CoordinatorMemory};
use loggos_control::group::CommittingClient;
use loggos_control::group::event::CallingMember;
use loggos_control::group::ownership::group_coordinator::GroupCoordinator;
use loggos_protocol::ids::{
    BrokerId, Generation, GroupId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicId,
};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::path;
use loggos_registry::GroupStore;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::registry::{Session, Tree};
use super::scheduler::{Chance, Tasks};
use super::world::{TOPIC, view};

const MEMORY: u64 = 4 << 20;
/// So tiny a server gives its offsets a sixteenth.
const LIMIT: OffsetUsage = OffsetUsage { count: usize::MAX, bytes: MEMORY as usize / 16 };
const CLIENTS: usize = 8;

/// A broker's successive processes, and the registry that outlives them.
struct Flood {
    chance: Arc<Chance>,
    tree: Arc<Mutex<Tree>>,
    name_length: usize,
    metadata_length: usize,
    groups_tried: Cell<usize>,
    /// The number of a group that has an offset.
    existing: Cell<usize>,
}

impl Flood {
    fn group(&self, number: usize) -> GroupId {
        GroupId::new(format!("{number:0width$}", width = self.name_length))
    }

    fn next_group(&self) -> usize {
        self.groups_tried.replace(self.groups_tried.get() + 1)
    }

    async fn commit(&self, broker: &GroupCoordinator, number: usize, offset: i64) -> Result<(), ErrorCode> {
        let position = (Offset::new(offset), LeaderEpoch::NONE);
        let metadata = "m".repeat(self.metadata_length);
        let record = OffsetRecord::new(TopicId::NONE, position, metadata, Timestamp::new(0));
        let offsets = [((TOPIC.into(), PartitionId::new(0)), record)].into();
        let outsider = CallingMember { member: "".into(), instance: None, generation: Generation::new(-1) };

        let group = self.group(number);
        let rejected = broker.commit(&group, &outsider, CommittingClient::default(), offsets).await?;
        rejected.into_values().next().map_or(Ok(()), Err)
    }

    /// Commits for new groups until the broker is full, and then `offset` for an existing group.
    async fn run_client(&self, broker: &GroupCoordinator, offset: i64) {
        let mut number = self.next_group();
        loop {
            self.chance.pause().await;
            match self.commit(broker, number, 0).await {
                Ok(()) => {
                    self.existing.set(number);
                    number = self.next_group();
                }
                Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) => {}
                Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE) => break,
                Err(code) => panic!("{code:?}"),
            }
        }
        assert_eq!(
            self.commit(broker, self.existing.get(), offset).await,
            Ok(()),
            "an existing offset advances"
        );
    }

    /// Runs one process of the broker, until each client was refused.
    fn run_broker(self: &Rc<Self>, start: usize) {
        let store = GroupStore::new(Session::new(Arc::clone(&self.tree), Arc::clone(&self.chance), false));
        let (_publish, views) = watch::channel(view(0));
        let configs = Arc::new(BrokerConfig::from_startup(Default::default()).expect("valid configs"));
        let configs = Box::new(move || Arc::clone(&configs));
        let broker = GroupCoordinator::new(BrokerId::new(0), store, views.into(), configs, Box::new(|| true));
        broker.set_memory(AvailableMemory { coordinator: CoordinatorMemory::Bytes(MEMORY), broker: None });

        let (broker, tasks, running) = (Arc::new(broker), Tasks::default(), Rc::new(Cell::new(CLIENTS)));
        tasks.spawn(Arc::clone(&broker).run());
        for _ in 0..CLIENTS {
            let (flood, broker, running) = (Rc::clone(self), Arc::clone(&broker), Rc::clone(&running));
            tasks.spawn(async move {
                flood.run_client(&broker, start as i64 + 1).await;
                running.set(running.get() - 1);
            });
        }

        tasks.run_until_stalled();
        while running.get() > 0 {
            self.chance.resume_one();
            tasks.run_until_stalled();
        }
    }

    fn stored(&self) -> OffsetUsage {
        let mut tally = OffsetTally::default();
        for group in (0..self.groups_tried.get()).map(|number| self.group(number)) {
            let node = self.tree.lock().get(&path::offset(&group, &TOPIC.into(), PartitionId::new(0)));
            if let Some(record) = node.and_then(|node| OffsetRecord::read(&node.data)) {
                tally.add(&group, &TOPIC.into(), &record);
            }
        }
        tally.usage()
    }
}

#[test]
fn no_shape_passes_the_limit_and_a_restart_adds_only_a_reserve() {
    // Timers need a runtime. It is never driven, so none fires.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let _timers = runtime.enter();

    for (seed, name_length, metadata_length) in [(0, 40, 0), (1, 1_000, 0), (2, 40, 4_096)] {
        let (tree, groups_tried, existing) = Default::default();
        let flood = Rc::new(Flood {
            chance: Chance::new(seed),
            tree,
            name_length,
            metadata_length,
            groups_tried,
            existing,
        });
        for start in 0..3 {
            flood.run_broker(start);

            let stored = flood.stored();
            assert!(!stored.fits(LIMIT.percent(90)), "{stored:?} of seed {seed}");
            assert!(stored.fits(LIMIT.percent(100 + 2 * start)), "{stored:?} of seed {seed}");
        }
    }
}
