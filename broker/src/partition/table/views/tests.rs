//! Tests what the replica manager does with each kind of difference between two metadata views.

use std::collections::BTreeMap;
use std::path::Path;

use loggos_protocol::ids::{BrokerEpoch, TopicName};
use loggos_protocol::registry::deletion::Deletion;
use loggos_registry::clock;
use loggos_storage::disk::{Disk, FsDisk};

use super::*;
use crate::config::BrokerConfig;
use crate::log::{LogDir, LogDirOptions};
use crate::metadata::TopicView;

const ME: BrokerId = BrokerId::new(1);

fn table(dir: &Path) -> ReplicaManager {
    let options = LogDirOptions { inline: true, ..LogDirOptions::default() };
    let disk: Arc<dyn Disk> = Arc::new(FsDisk);
    let dir = LogDir::open(disk, dir, options, clock::now).expect("opens");
    ReplicaManager::new(ME, Arc::new(dir), BrokerConfig::default(), BrokerEpoch::new(1))
}

fn view(version: u64, topics: &[(&str, u8)]) -> Arc<ClusterView> {
    let mut view = ClusterView { version, session: Some(1), ..ClusterView::default() };
    for (name, id) in topics {
        let name = TopicName::new(*name);
        let id = TopicId::from_bytes([*id; 16]);
        let partition = PartitionView { replicas: vec![ME], leader: ME, ..PartitionView::default() };
        let topic = TopicView {
            name: name.clone(),
            id,
            configs: BTreeMap::new(),
            partitions: vec![(PartitionId::new(0), partition)].into(),
            placement: Default::default(),
            version: 0,
        };
        view.set_topic(&name, Some(topic));
    }
    Arc::new(view)
}

/// `view`, with records of the deletion of these topics. Each of `ids` is the byte that a topic id repeats.
fn after_deleting(ids: &[u8], view: &ClusterView) -> Arc<ClusterView> {
    let mut view = view.clone();
    for id in ids {
        let record = TopicId::from_bytes([*id; 16]).to_string();
        view.note_deleted(&TopicName::new("deleted"), Deletion::recorded_in(record.as_bytes())[0]);
    }
    Arc::new(view)
}

fn has(table: &ReplicaManager, topic: &str) -> bool {
    table.get(&TopicName::new(topic), PartitionId::new(0)).is_some()
}

#[test]
fn subscribers_get_all_partitions_once_and_then_only_those_that_change() {
    let dir = tempfile::tempdir().expect("a directory");
    let table = table(dir.path());
    table.apply(&view(1, &[("a", 1), ("b", 2)])).expect("applied");
    let subscription = table.subscribe();
    let changed_by = |view: Arc<ClusterView>| -> Vec<String> {
        table.apply(&view).expect("applied");
        subscription.take().values().map(|partition| partition.topic().to_string()).collect()
    };
    assert_eq!(changed_by(view(2, &[("a", 1), ("b", 2)])), ["a", "b"]);
    assert_eq!(changed_by(view(3, &[("a", 1), ("c", 3)])), ["b", "c"]);
    let mut elected = ClusterView::clone(&view(4, &[("a", 1), ("c", 3)]));
    let topic = Arc::make_mut(&mut elected.topics[&TopicName::new("a")]);
    topic.partitions[&PartitionId::new(0)].leader = BrokerId::new(2);
    assert_eq!(changed_by(Arc::new(elected.clone())), ["a"]);
    assert_eq!(table.leaders(), [ME, BrokerId::new(2)].into());
    elected.set_topic(&TopicName::new("c"), None);
    assert_eq!(changed_by(Arc::new(elected.clone())), ["c"]);
    assert_eq!(table.leaders(), [BrokerId::new(2)].into());
    table.set_epoch(BrokerEpoch::new(2));
    assert_eq!(changed_by(Arc::new(elected)), ["a"], "a new broker epoch rechecks every role");
}

#[test]
fn a_failover_lasts_until_no_replica_has_an_unregistered_leader() {
    let dir = tempfile::tempdir().expect("a directory");
    let table = table(dir.path());
    let is_failing_over = |live: &[i32], leader_of_last: i32| {
        let mut partitions: Vec<(i32, &[i32], &[i32])> = vec![(1, &[1, 2], &[1, 2]); 5000];
        partitions.push((leader_of_last, &[2, 1], &[2, 1]));
        let (view, _) = table.admit(&Arc::new(crate::health::tests::view(live, &partitions)));
        table.is_failing_over(&view)
    };

    assert!(!is_failing_over(&[1, 2], 2));
    assert!(is_failing_over(&[1], 2));
    assert!(!is_failing_over(&[1], 1));
    assert!(!is_failing_over(&[1], -1), "the controller has found no candidate");
}

#[test]
fn a_directory_that_can_not_be_created_blocks_no_other_topic_and_is_retried() {
    let dir = tempfile::tempdir().expect("a directory");
    let table = table(dir.path());
    // No file system allows such a name.
    let endless = "n".repeat(300);
    table.apply(&view(1, &[("a", 1), (&endless, 2), ("z", 3)])).expect("the others are there");
    assert!(has(&table, "a") && has(&table, "z") && !has(&table, &endless));
    table.apply(&after_deleting(&[1, 3], &view(2, &[("b", 4), (&endless, 2)]))).expect("the next view, too");
    assert!(has(&table, "b") && !has(&table, "a") && !has(&table, "z"));
    assert!(!dir.path().join("a-0").exists());
    table.retry(table.dir());
    assert_eq!(table.shelves[0].uncreated.lock().len(), 1);
    assert_eq!(table.offline.borrow().len(), 1);
    table.apply(&view(3, &[("b", 4)])).expect("given up");
    assert!(table.offline.borrow().is_empty());
    table.retry(table.dir());
    assert!(has(&table, "b"));
}

fn table_with_record(dir: &Path) -> ReplicaManager {
    let table = table(dir);
    table.apply(&view(1, &[("a", 1)])).expect("made");
    let mut builder = loggos_protocol::batch::BatchBuilder::new(Default::default());
    builder.push(&loggos_protocol::batch::RecordView {
        key: None,
        value: None,
        headers: &[],
        timestamp: clock::now(),
    });
    table.all()[0]
        .log()
        .append_as_leader(builder.build(), loggos_protocol::ids::LeaderEpoch::new(0), clock::now())
        .expect("appended");
    table
}

#[test]
fn a_stray_keeps_its_path_until_it_is_moved() {
    let dir = tempfile::tempdir().expect("a directory");
    let table = table_with_record(dir.path());
    let obstacle = dir.path().join("stray");
    std::fs::write(&obstacle, "").expect("a file");
    let recreated = ClusterView { read_whole_at: 2, ..ClusterView::clone(&view(2, &[("a", 2)])) };
    table.apply(&Arc::new(recreated)).expect("applied");
    std::fs::remove_dir_all(dir.path().join("a-0")).expect("an operator removes it");
    table.retry(table.dir());
    assert!(!has(&table, "a"), "the next attempt would set the new directory aside");
    std::fs::remove_file(obstacle).expect("a file");
    table.retry(table.dir());
    assert!(has(&table, "a") && dir.path().join("a-0").exists());
}

#[test]
fn a_replica_that_vanishes_during_a_reconnect_goes_to_stray() {
    let dir = tempfile::tempdir().expect("a directory");
    let table = table_with_record(dir.path());
    table
        .apply(&Arc::new(ClusterView { read_whole_at: 2, ..ClusterView::clone(&view(2, &[])) }))
        .expect("applied");
    assert!(!has(&table, "a") && dir.path().join("stray").exists());
}

#[test]
fn a_replica_is_deleted_only_with_the_deletion_of_its_own_topic_id() {
    let dir = tempfile::tempdir().expect("a directory");
    let table = table_with_record(dir.path());

    table.apply(&after_deleting(&[2], &view(2, &[]))).expect("applied");
    assert!(!has(&table, "a") && table.dir().strays().len() == 1);

    table.apply(&view(3, &[("a", 1)])).expect("applied");
    assert_eq!(table.all()[0].log().log_end(), Offset::new(1), "the stray returns with its topic");

    table.apply(&after_deleting(&[1], &view(4, &[]))).expect("applied");
    assert!(table.dir().is_empty() && table.dir().strays().is_empty());
}

#[test]
fn the_longest_name_is_made_deleted_and_made_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let longest = "n".repeat(249);
    for round in 0..2 {
        let table = table(dir.path());
        for id in 1..4u8 {
            let id = round * 10 + id;
            table.apply(&view(u64::from(id) * 2, &[(&longest, id)])).expect("made");
            assert!(has(&table, &longest));
            table.apply(&after_deleting(&[id], &view(u64::from(id) * 2 + 1, &[]))).expect("deleted");
            let left = std::fs::read_dir(dir.path()).expect("a directory").flatten();
            assert_eq!(left.filter(|entry| entry.file_name().to_string_lossy().contains("nnn")).count(), 0);
        }
    }
}

#[test]
fn roles_do_not_wait_for_a_deletion() {
    let dir = tempfile::tempdir().expect("a directory");
    let table = table(dir.path());
    table.apply(&view(1, &[("a", 1), ("b", 2)])).expect("applied");
    let mut elected = ClusterView::clone(&after_deleting(&[1], &view(2, &[("b", 2)])));
    let topic = Arc::make_mut(&mut elected.topics[&TopicName::new("b")]);
    let state = &mut topic.partitions[&PartitionId::new(0)];
    let leader = BrokerId::new(2);
    state.leader = leader;
    state.leader_epoch = state.leader_epoch.next();
    state.state_version = Some(1);
    std::thread::scope(|scope| {
        // Hold the lock that deleting a log needs, so that the deletion blocks.
        let (_blocked, applied) = (table.shelves[0].undeleted.lock(), table.applied());
        scope.spawn(|| table.apply(&Arc::new(elected)).expect("applied"));
        let deadline = Instant::now() + std::time::Duration::from_secs(60);
        while !applied.has_changed().expect("the table exists") {
            assert!(Instant::now() < deadline, "the followers are not woken");
            std::thread::yield_now();
        }
        assert_eq!((table.all()[0].replica.role().leader, table.leaders()), (leader, [leader].into()));
        assert!(!has(&table, "a") && dir.path().join("a-0").exists());
    });
    assert!(!dir.path().join("a-0").exists());
}
