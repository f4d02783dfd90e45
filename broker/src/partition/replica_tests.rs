//! A seeded simulation of one replica on a simulated disk. The replica leads under `acks=1`, stops cleanly or
//! is killed, and then truncates to match a successor.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
use loggos_registry::clock;
use proptest::prelude::*;

use super::fencing::LeaderFencing;
use super::replication::ReplicaRole;
use super::{Acks, Partition};
use crate::config::{BrokerConfig, TopicConfig};
use crate::log::{LogDir, LogDirOptions};

const ME: BrokerId = BrokerId::new(1);
const SUCCESSOR: BrokerId = BrokerId::new(2);

/// One run of the broker's process.
#[derive(Clone, Copy, Debug)]
struct ProcessRun {
    /// The number of batches that the leader acknowledges without its followers.
    acknowledged: usize,
    /// The number of batches that arrive during the leadership handover, and are never committed.
    unacknowledged: usize,
    is_killed: bool,
}

struct BrokerProcess {
    disk: Arc<SimDisk>,
    dir: LogDir,
    partition: Arc<Partition>,
}

impl BrokerProcess {
    fn start(disk: SimDisk) -> Self {
        let disk = Arc::new(disk);
        let options = LogDirOptions { inline: true, journal_bytes: 8 << 20, ..LogDirOptions::default() };
        let dir = LogDir::open(disk.clone(), Path::new("/data"), options, clock::now).unwrap();

        let config = Arc::new(TopicConfig::new(&BTreeMap::new(), &BrokerConfig::default()));
        let ids = [(TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0))];
        let log = dir.logs().pop().unwrap_or_else(|| dir.create(&ids, &config).unwrap().remove(0));

        let fencing = Arc::new(LeaderFencing::default());
        fencing.lease().extend(clock::moment().plus(Duration::from_secs(3600)));
        Self { disk, dir, partition: Partition::new(ME, log, config, fencing) }
    }

    fn elect(&self, leader: BrokerId, epoch: i32) {
        let role = ReplicaRole {
            leader,
            leader_epoch: LeaderEpoch::new(epoch),
            elr: Default::default(),
            isr: [leader].into(),
            successor: None,
            unclean_epoch: None,
            replicas: vec![ME, SUCCESSOR],
            replication_factor: 2,
            version: 2 * epoch,
        };
        self.partition.set_role(role.clone());

        // Add the follower to the ISR in a second step. A leader that is elected with an in-sync follower
        // would accept no writes until that follower's first fetch.
        self.partition.set_role(ReplicaRole { isr: [ME, SUCCESSOR].into(), version: 2 * epoch + 1, ..role });
    }

    /// Appends one record with `acks=1`, and returns the log's end.
    fn produce(&self) -> Offset {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.push(&RecordView::default());
        self.partition.appender.append(batch.build(), Acks::Leader, clock::now()).unwrap().appended.end
    }

    fn restart(self, is_killed: bool) -> Self {
        if is_killed {
            self.dir.checkpoint().unwrap();
        } else {
            self.partition.replica.note_clean_stop();
            self.dir.close();
        }
        Self::start(self.disk.after_kill())
    }
}

fn process_run() -> impl Strategy<Value = ProcessRun> {
    (0..3usize, 0..3usize, prop::bool::weighted(0.3)).prop_map(|(acknowledged, unacknowledged, is_killed)| {
        ProcessRun { acknowledged, unacknowledged, is_killed }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_lost_record_is_reported_and_after_clean_stops_no_other(
        runs in prop::collection::vec(process_run(), 1..4),
        lacking in 1..5i64,
    ) {
        let mut process = BrokerProcess::start(SimDisk::new(0, Faults::default()));
        let mut acknowledged_end = Offset::ZERO;
        for (epoch, run) in (1..).zip(&runs) {
            process.elect(ME, epoch);
            for _ in 0..run.acknowledged {
                acknowledged_end = process.produce();
            }

            process.partition.replica.progress.fencing.begin_stop();
            for _ in 0..run.unacknowledged {
                process.produce();
            }
            process = process.restart(run.is_killed);
        }

        process.elect(SUCCESSOR, 9);
        let successors_end = process.partition.log().log_end().plus(-lacking).max(Offset::ZERO);
        process.partition.replica.put_aside(successors_end).unwrap();

        let is_reported = process.dir.list_strays().iter().any(|stray| stray.needs_attention());
        if successors_end < acknowledged_end {
            prop_assert!(is_reported, "acknowledged records are lost in silence");
        } else if runs.iter().all(|run| !run.is_killed) {
            prop_assert!(!is_reported, "records are reported that no producer was told of");
        }
    }
}
