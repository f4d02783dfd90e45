//! Tests successive leaders without followers on simulated disks, which share records only through remote
//! storage.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_protocol::batch::{self, BatchBuilder, BatchOptions, BatchProducer, Marker, RecordView};
use loggos_protocol::ids::{BrokerId, PartitionId, ProducerEpoch, ProducerId, Sequence, TopicId, TopicName};
use loggos_registry::clock;
use loggos_store_sim::MemoryStore;
use loggos_tier::History;

use super::*;
use crate::config::BrokerConfig;
use crate::log::{Log, LogDir, LogDirOptions, MarkerSource};
use crate::partition::fencing::LeaderFencing;
use crate::partition::replication::ReplicaRole;
use crate::partition::{Acks, Partition};

const ME: BrokerId = BrokerId::new(1);

pub(super) fn open(disk: Arc<SimDisk>) -> LogDir {
    let options = LogDirOptions { inline: true, journal_bytes: 8 << 20, ..LogDirOptions::default() };
    LogDir::open(disk, Path::new("/data"), options, clock::now).unwrap()
}

pub(super) fn lone_leader(
    log: Arc<Log>,
    config: Arc<TopicConfig>,
    leader_epoch: LeaderEpoch,
) -> Arc<Partition> {
    let fencing = Arc::new(LeaderFencing::default());
    fencing.lease().extend(clock::moment().plus(Duration::from_secs(3600)));
    let partition = Partition::new(ME, log, config, fencing);
    let elr = Default::default();
    let isr = [ME].into();
    partition.set_role(ReplicaRole {
        leader: ME,
        leader_epoch,
        elr,
        isr,
        successor: None,
        unclean_epoch: None,
        replicas: vec![ME],
        replication_factor: 1,
        version: 1,
    });
    partition
}

/// A leader that is elected with an empty disk, after its predecessor uploaded the remote log that `head`
/// describes. `policy` is the `cleanup.policy`.
fn successor(history: &History, head: Head, policy: &str) -> (Arc<Partition>, LogDir) {
    successor_on(&SimDisk::new(0, Faults::default()), history, head, policy)
}

fn successor_on(disk: &SimDisk, history: &History, head: Head, policy: &str) -> (Arc<Partition>, LogDir) {
    let configs = [("remote.storage.enable", "true"), ("cleanup.policy", policy)];
    let configs = BTreeMap::from(configs.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let config = Arc::new(TopicConfig::new(&configs, &BrokerConfig::default()));
    let dir = open(Arc::new(disk.clone()));
    let epoch = head.last_epoch.next();
    let id = (TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0));
    let leader = lone_leader(dir.create(&[id], &config).unwrap().remove(0), config, epoch);
    let settler = RemoteLogReconciler::new(&leader.remote, epoch, StoredHead { head, version: Some(0) });
    while settler.settle(history, clock::now()).unwrap() == ReconciliationStep::Downloading {}
    (leader, dir)
}

#[test]
fn a_leader_that_has_read_its_successors_head_proposes_no_part() {
    let history = History::new(Arc::new(MemoryStore::default()));
    let (leader, _dir) = successor(&history, Head::default(), "delete");
    let (epoch, head) = leader.remote.led_head().unwrap();
    let stamped = |leader_epoch| Head { stamp: (1, leader_epoch, 1).into(), ..head };
    assert!(leader.remote.propose(epoch, |_| Some(stamped(epoch))).is_some());

    leader.remote.learn_head(StoredHead { head: stamped(epoch.next()), version: Some(1) });
    assert!(leader.remote.propose(epoch, |_| Some(stamped(epoch))).is_none());
}

#[test]
fn evicting_a_corrupt_batch_spares_earlier_records_that_the_store_has_lost() {
    for is_first_part_lost in [false, true] {
        let disk = SimDisk::new(0, Faults::default());
        let history = History::new(Arc::new(MemoryStore::default()));
        let (leader, dir) = successor_on(&disk, &history, Head::default(), "delete");
        let now = clock::now();

        for _ in 0..3 {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.push(&RecordView { timestamp: now, key: None, value: Some(&[0; 1000]), headers: &[] });
            leader.appender.append(builder.build(), Acks::All, now).unwrap();
        }
        leader.log().flush();
        dir.checkpoint().unwrap();

        let mut upload = PartUpload::begin(&leader, UploadKind::Everything, 1, &history).unwrap().unwrap();
        upload.part_bytes = 1;
        for version in 1..=3 {
            let built = upload.next(0, now).unwrap().unwrap();
            if version > 1 || !is_first_part_lost {
                history.store().put(&built.name.to_string(), built.content).unwrap();
            }
            leader.remote.learn_head(StoredHead { head: built.head, version: Some(version) });
        }
        leader.remote.check_parts(&history, None).unwrap();

        disk.rot(Path::new("/data/t-0/00000000000000000000.log"), 1500);
        leader.log().repairer().scrub(Offset::new(1), 1).unwrap();
        leader.log().repairer().survey().unwrap();
        leader.remote.evict_holes().unwrap();

        let expected = if is_first_part_lost { 0 } else { 2 };
        assert_eq!(leader.log().log_start(), Offset::new(expected));
    }
}

#[test]
fn a_transaction_whose_marker_was_lost_keeps_its_outcome_in_a_compacted_log() {
    for outcomes in [[true, false], [false, true]] {
        let history = History::new(Arc::new(MemoryStore::default()));
        let mut head = Head::default();
        for (number, committed) in (0..).zip(outcomes) {
            let (leader, _dir) = successor(&history, head, "delete");
            leader.remote.inherit_producers(&history).unwrap();
            let id = ProducerId::new(7);
            let epoch = ProducerEpoch::new(number);
            let now = clock::now();
            let producer = Some(BatchProducer { id, epoch, base_sequence: Sequence::new(0) });
            let mut builder =
                BatchBuilder::new(BatchOptions { producer, transactional: true, ..BatchOptions::default() });
            builder.push(&RecordView {
                timestamp: now,
                key: Some(b"key"),
                value: Some(b"value"),
                headers: &[],
            });
            leader.appender.append(builder.build(), Acks::All, now).unwrap();
            let marker = Marker {
                producer_id: id,
                producer_epoch: epoch,
                committed,
                coordinator_epoch: number.into(),
            };
            leader.appender.append_marker(&marker, MarkerSource::CoordinatorV1, now).unwrap();
            leader.log().flush();
            let mut upload =
                PartUpload::begin(&leader, UploadKind::Everything, 1, &history).unwrap().unwrap();
            if number == 0 {
                // Upload only one batch: the first leader is lost after uploading the transaction's record,
                // and before uploading its marker.
                upload.part_bytes = 1;
            }
            let built = upload.next(0, now).unwrap().unwrap();
            history.store().put(&built.name.to_string(), built.content).unwrap();
            head = built.head;
        }
        let (leader, _dir) = successor(&history, head, "compact");
        let is_visible = |offset: Offset| {
            let slice = leader.log().read(offset, offset.next(), (1, true)).unwrap().unwrap();
            batch::BatchHeader::decode(&slice.read().unwrap()).unwrap().record_count == 1
                && leader
                    .log()
                    .producer_store()
                    .aborted_transactions(offset..offset.next())
                    .unwrap()
                    .is_empty()
        };
        assert_eq!([0, 1].map(Offset::new).map(is_visible), outcomes);
    }
}
