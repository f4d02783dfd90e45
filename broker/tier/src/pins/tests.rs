//! Rounds of a cluster in which topics come and go.

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId};
use loggos_protocol::registry::record::{PartitionState, Record};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::Head;
use crate::round::{Draft, Keeping, LedTail, Report};

const ONLY: PartitionId = PartitionId::new(0);
const SECOND_MS: i64 = 1000;

struct Topic {
    id: TopicId,
    created: Timestamp,
    head: Head,
    state: PartitionState,
}

struct Cluster {
    topics: BTreeMap<TopicName, Topic>,
    previous: Snapshot,
    now: i64,
    hours: u32,
    is_store_full: bool,
}

impl Cluster {
    fn new() -> Self {
        Self {
            topics: BTreeMap::new(),
            previous: Snapshot::default(),
            now: 0,
            hours: 24,
            is_store_full: false,
        }
    }

    fn create(&mut self, name: &str, offsets: i64) -> &mut Topic {
        let state = br#"{"leader":1,"leader_epoch":0,"controller_epoch":1,"isr":[1]}"#;
        let topic = Topic {
            id: TopicId::from_bytes(rand::random()),
            created: Timestamp::new(self.now),
            head: Head { end: Offset::new(offsets), ..Head::default() },
            state: PartitionState::from_bytes(state).unwrap(),
        };
        self.topics.insert(name.into(), topic);
        self.topic(name)
    }

    fn topic(&mut self, name: &str) -> &mut Topic {
        self.topics.get_mut(&TopicName::new(name)).unwrap()
    }

    /// Takes a snapshot a second later, and returns its number.
    fn round(&mut self) -> u64 {
        self.now += SECOND_MS;
        let mut draft = Draft::default();
        draft.snapshot.header.time = Timestamp::new(self.now);

        let mut report = Report { is_store_full: self.is_store_full, ..Report::default() };
        for (name, Topic { id, created, head, state }) in &self.topics {
            let topic =
                TopicSnapshot { id: *id, is_tiered: true, created: Some(*created), ..Default::default() };
            let heads = [((*id, ONLY), *head)].into();
            draft.add_topic(name.clone(), topic, &heads, [(ONLY, Some(state.clone()))].into());

            if state.leader != BrokerId::NONE && !self.is_store_full {
                let leader_epoch = state.leader_epoch;
                report.tails.push(LedTail {
                    topic_id: *id,
                    leader_epoch,
                    head: Some(*head),
                    ..Default::default()
                });
            }
        }

        draft.add_tails(&self.previous, &[(BrokerId::new(1), report)].into());
        draft.number_after(&self.previous.header, None, Keeping { newest: 3, hours: self.hours });
        self.previous = draft.snapshot;
        self.previous.header.number
    }

    /// Returns the snapshot that precedes the deletion.
    fn delete(&mut self, name: &str) -> u64 {
        let number = self.round();
        self.topics.remove(&TopicName::new(name));
        number
    }

    fn run_tests(&mut self, count: usize, offsets: i64) {
        for number in 0..count {
            self.create(&format!("test-{number}"), offsets);
            self.delete(&format!("test-{number}"));
        }
        self.round();
    }

    fn kept(&self, number: u64) -> Option<&Summary> {
        self.previous.header.kept.iter().find(|summary| summary.number == number)
    }

    fn undeletes(&self, name: &str, number: u64) -> bool {
        self.kept(number).is_some_and(|summary| self.previous.header.is_of_deletion(summary, &name.into()))
    }
}

#[test]
fn the_newest_the_largest_and_the_longest_lived_topics_keep_their_pins() {
    for seed in 0..4 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut cluster = Cluster::new();
        let mut deleted = Vec::new();
        for number in 0..250 {
            let name = format!("t{number}");
            let offsets = random.random_range(1..1_000_000_000);
            let age_ms = random.random_range(1..1_000_000_000);
            cluster.create(&name, offsets).created = Timestamp::new(cluster.now - age_ms);
            deleted.push((cluster.delete(&name), name, offsets, age_ms));
        }
        cluster.round();

        let mut promised = deleted[deleted.len() - NEWEST_PINS..].to_vec();
        deleted.sort_by_key(|(_, _, offsets, _)| -offsets);
        promised.extend_from_slice(&deleted[..25]);
        deleted.sort_by_key(|(.., age_ms)| -age_ms);
        promised.extend_from_slice(&deleted[..25]);

        for (number, name, ..) in promised {
            assert!(cluster.undeletes(&name, number), "seed {seed}: {name}");
        }
        assert!(cluster.previous.header.kept.len() <= PINS_MAX + 4);
        assert!(cluster.previous.header.deleted_topics.len() <= PINS_MAX + 4);
    }
}

#[test]
fn no_older_snapshot_stands_in_for_a_dropped_pin() {
    let mut cluster = Cluster::new();
    cluster.create("a", 1_000_000);
    cluster.round();
    let of_namesake = cluster.delete("a");

    cluster.create("a", 1);
    cluster.create("large", 1_000_000);
    let of_other_topic = cluster.delete("large");
    let own = cluster.delete("a");
    assert!(cluster.undeletes("a", own), "the newest snapshot serves");

    for number in 0..130 {
        cluster.create(&format!("old-{number}"), 100).created = Timestamp::new(-1_000_000);
        cluster.delete(&format!("old-{number}"));
    }
    assert!(cluster.kept(own).is_none());
    for older in [of_namesake, of_other_topic] {
        assert!(cluster.kept(older).is_some() && !cluster.undeletes("a", older));
    }
    assert!(cluster.undeletes("large", of_other_topic));
}

#[test]
fn pins_that_have_recorded_no_names_serve() {
    let mut cluster = Cluster::new();
    let names = Vec::from_iter((0..600).map(|number| format!("{number:0240}")));
    for name in &names {
        cluster.create(name, 1);
    }
    let of_many = cluster.round();
    cluster.topics.clear();
    cluster.create("a", 1);
    let own = cluster.delete("a");
    cluster.round();
    assert_eq!(cluster.previous.header.deleted_topics.len(), 1);
    assert!(cluster.undeletes(&names[7], of_many));

    // As a controller of release 0.7.0 leaves them.
    let header = &mut cluster.previous.header;
    header.deleted_topics.clear();
    header.kept.iter_mut().flat_map(|summary| &mut summary.pin).for_each(|pin| pin.age_ms = None);
    assert!(cluster.undeletes("a", own));
}

#[test]
fn deleted_topics_displace_no_pin_that_also_precedes_a_deletion_of_records() {
    let mut cluster = Cluster::new();
    cluster.round();
    cluster.create("orders", 10);
    cluster.create("tiny", 0);
    let shared = cluster.delete("tiny");
    let orders = cluster.topic("orders");
    orders.head = orders.head.deleting_before(Offset::new(10));

    cluster.run_tests(130, 100);
    assert!(cluster.kept(shared).is_some());
}

#[test]
fn an_unclean_election_pins_the_newest_exact_snapshot_and_the_last_one() {
    let mut cluster = Cluster::new();
    cluster.round();
    cluster.create("orders", 10);
    let exact = cluster.round();

    cluster.topic("orders").state.leader = BrokerId::NONE;
    let between = cluster.round();
    let last = cluster.round();

    let state = &mut cluster.topic("orders").state;
    state.leader = BrokerId::new(1);
    state.leader_epoch = LeaderEpoch::new(2);
    state.unclean_epoch = Some(state.leader_epoch);
    let after = cluster.round();
    for _ in 0..5 {
        cluster.round();
    }

    let cause = |number| cluster.kept(number).and_then(|summary| summary.pin).map(|pin| pin.cause);
    let pinned = Some(PinCause::RecordDeletion);
    assert_eq!([exact, between, last, after].map(cause), [pinned, None, pinned, None]);
}

#[test]
fn only_a_full_store_lets_the_last_exact_snapshot_expire() {
    for is_store_full in [false, true] {
        let mut cluster = Cluster { hours: 1, ..Cluster::new() };
        cluster.create("orders", 10);
        let exact = cluster.round();
        cluster.topic("orders").state.leader = BrokerId::NONE;
        cluster.is_store_full = is_store_full;

        for _ in 0..5 {
            cluster.round();
        }
        assert!(cluster.kept(exact).is_some());

        cluster.now += 3600 * SECOND_MS;
        cluster.round();
        assert_eq!(cluster.kept(exact).is_some(), !is_store_full);
    }
}
