//! Plans and their nodes, from summaries that are made up.

use loggos_log::inventory::FoundReplica;
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, ProducerId, TopicId, TopicName};
use loggos_protocol::internal::AUDIT_TOPIC;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{ConfigRecord, LifeRecord, PartitionState, ProducerIdBlock, Record};
use loggos_trust::Mode;
use rand::prelude::*;

use super::nodes::Tree;
use super::plan::{Partition, Plan, PlanError};
use super::summary::{Life, Security, Summary};

const ID: TopicId = TopicId::from_bytes([1; 16]);
const FIRST: PartitionId = PartitionId::new(0);

/// A replica of the topic `t`.
fn replica(partition: i32, epoch: i32, end: i64) -> FoundReplica {
    FoundReplica {
        topic: TopicName::new("t"),
        topic_id: ID.to_string(),
        partition: PartitionId::new(partition),
        incarnation: 1,
        start: Offset::ZERO,
        end: Offset::new(end),
        last_epoch: Some(LeaderEpoch::new(epoch)),
        highest_epoch: LeaderEpoch::new(epoch),
        highest_producer_id: ProducerId::new(77),
        is_stray: false,
        is_corrupt: false,
        is_compacted: false,
    }
}

fn stray(partition: i32, epoch: i32, end: i64) -> FoundReplica {
    FoundReplica { is_stray: true, ..replica(partition, epoch, end) }
}

fn server(id: i32, replicas: Vec<FoundReplica>) -> Summary {
    Summary {
        cluster_id: "cluster".to_owned(),
        broker_id: BrokerId::new(id),
        life: Life { name: format!("life{id}"), is_stopped_cleanly: false },
        missing_log_dirs: 0,
        has_registry: false,
        ensemble_members: None,
        security: Some(Security { epoch: 0, is_required: false }),
        replicas,
        unidentified: Vec::new(),
    }
}

fn plan(summaries: &[Summary]) -> Plan {
    Plan::new(summaries, &[], None).expect("a plan")
}

/// The plan for brokers 1, 2 and so on, with one replica each.
fn plan_of(replicas: &[FoundReplica]) -> Plan {
    plan(&Vec::from_iter((1..).zip(replicas).map(|(id, replica)| server(id, vec![replica.clone()]))))
}

fn first_partition(plan: &Plan) -> &Partition {
    &plan.topics[&TopicName::new("t")].partitions[&FIRST]
}

/// The first partition's ISR and replicas, and the number of warnings.
fn choice(replicas: &[FoundReplica]) -> (Vec<i32>, Vec<i32>, usize) {
    let plan = plan_of(replicas);
    let raw = |ids: &[BrokerId]| Vec::from_iter(ids.iter().map(|id| id.raw()));
    let partition = first_partition(&plan);
    (raw(&partition.isr), raw(&partition.replicas), plan.warnings.len())
}

#[test]
fn only_the_most_complete_replicas_are_in_sync() {
    assert_eq!(
        choice(&[replica(0, 1, 5), replica(0, 1, 9), replica(0, 1, 9)]),
        (vec![2, 3], vec![2, 3, 1], 0)
    );

    let corrupt = FoundReplica { is_corrupt: true, ..replica(0, 1, 9) };
    let evicted = FoundReplica { start: Offset::new(4), ..replica(0, 1, 9) };
    assert_eq!(choice(&[corrupt, evicted, replica(0, 1, 9)]), (vec![3], vec![3, 1, 2], 0));

    let expired = FoundReplica { start: Offset::new(9), last_epoch: None, ..replica(0, 1, 9) };
    assert_eq!(choice(&[replica(0, 1, 5), expired]), (vec![2], vec![2, 1], 0));

    // A later epoch wins, but not silently.
    assert_eq!(choice(&[replica(0, 1, 9), replica(0, 2, 7)]), (vec![2], vec![2, 1], 1));
}

#[test]
fn a_stray_is_a_replica_only_if_it_is_needed() {
    assert_eq!(choice(&[stray(0, 1, 9), replica(0, 1, 9)]), (vec![2], vec![2], 0));
    assert_eq!(choice(&[stray(0, 1, 9), replica(0, 1, 5)]), (vec![1], vec![1, 2], 0));
    assert_eq!(choice(&[stray(0, 1, 5), stray(0, 1, 9)]), (vec![2], vec![2, 1], 0));

    // The broker would serve its log, and not its longer stray.
    let both = plan(&[server(1, vec![stray(0, 1, 9), replica(0, 1, 5)])]);
    assert_eq!((first_partition(&both).end.raw(), both.warnings.len()), (5, 1));
}

#[test]
fn no_shorter_replica_leads_silently_and_the_order_of_summaries_does_not_matter() {
    for seed in 0..300 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut summaries = Vec::new();
        for id in 1..=3 {
            let mut replicas = Vec::new();
            for _ in 0..rng.random_range(1..3) {
                let mut one = replica(0, rng.random_range(0..3), rng.random_range(1..4));
                one.is_stray = rng.random_bool(0.3);
                one.is_corrupt = rng.random_bool(0.2);
                replicas.push(one);
            }
            summaries.push(server(id, replicas));
        }

        let first = plan(&summaries);
        let longest = summaries.iter().flat_map(|one| &one.replicas).map(|one| one.end).max();
        assert_eq!(Some(first_partition(&first).end) == longest, first.warnings.is_empty(), "seed {seed}");

        summaries.shuffle(&mut rng);
        summaries.push(summaries[0].clone());
        assert_eq!(Tree::of(&plan(&summaries)), Tree::of(&first), "seed {seed}");
    }
}

#[test]
fn signs_of_a_missing_server_or_disk_are_warnings() {
    let warnings = |summaries: &[Summary]| plan(summaries).warnings.join("\n");
    let both = || vec![replica(0, 0, 1), replica(1, 0, 1)];

    assert_eq!(warnings(&[server(1001, both()), server(1002, both()), server(2003, both())]), "");
    assert!(warnings(&[server(1001, both()), server(1003, both())]).contains("broker 1002"));
    assert!(warnings(&[server(1, both()), server(2, vec![replica(0, 0, 1)])]).contains("number of replicas"));
    assert!(warnings(&[Summary { missing_log_dirs: 1, ..server(1, both()) }]).contains("--log-dirs"));

    let gap = plan_of(&[replica(1, 0, 1)]);
    assert!(gap.warnings[0].contains("partition 0 of t"));
    assert_eq!(first_partition(&gap).isr, [BrokerId::new(1)]);
}

#[test]
fn of_two_topics_with_one_name_the_later_wins_unless_it_is_skipped() {
    let later_id = TopicId::from_bytes([2; 16]);
    let later = FoundReplica { topic_id: later_id.to_string(), incarnation: 2, ..replica(0, 0, 1) };
    let summaries = [server(1, vec![replica(0, 0, 9)]), server(2, vec![later])];
    let name = TopicName::new("t");

    let chosen = plan(&summaries);
    assert_eq!((chosen.topics[&name].id, chosen.displaced), (later_id, vec![(name.clone(), ID)]));

    let without = |skipped: &str| Plan::new(&summaries, &[skipped.to_owned()], None);
    assert_eq!(without(&later_id.to_string()).expect("a plan").topics[&name].id, ID);
    assert!(without("t").expect("a plan").topics.is_empty());
    assert_eq!(without("u"), Err(PlanError::NoTopic("u".to_owned())));
}

#[test]
fn summaries_that_do_not_fit_are_refused() {
    let refusal =
        |other: Summary| Plan::new(&[server(1, Vec::new()), other], &[], None).expect_err("refused");
    let foreign = Summary { cluster_id: "other".to_owned(), ..server(2, Vec::new()) };

    assert!(matches!(refusal(foreign), PlanError::OtherCluster(..)));
    assert!(matches!(refusal(server(1, vec![replica(0, 0, 1)])), PlanError::Outdated(_)));
    assert!(matches!(
        refusal(Summary { has_registry: true, ..server(2, Vec::new()) }),
        PlanError::HasRegistry(_)
    ));
    assert!(matches!(refusal(server(2, vec![replica(i32::MAX, 0, 1)])), PlanError::InvalidReplica(..)));

    let summary = server(1, vec![replica(0, 0, 1)]);
    let bytes = summary.to_bytes();
    assert_eq!(Summary::from_bytes(&bytes), Some(summary));
    assert_eq!(Summary::from_bytes(&bytes[..bytes.len() - 1]), None);
}

#[test]
fn a_cluster_is_open_only_on_evidence_or_on_the_operators_word() {
    let is_closed = |known: [Option<(u64, bool)>; 2], stated: Option<Mode>| {
        let summaries = Vec::from_iter((1..).zip(known).map(|(id, known)| {
            let security = known.map(|(epoch, is_required)| Security { epoch, is_required });
            Summary { security, ..server(id, Vec::new()) }
        }));
        Plan::new(&summaries, &[], stated).map(|plan| {
            assert_eq!(Tree::of(&plan).nodes.contains_key("/kafka-acl/Topic/*"), plan.security.is_required);
            plan.security.is_required
        })
    };

    assert_eq!(is_closed([Some((0, false)), Some((0, true))], None), Ok(true));
    assert_eq!(is_closed([Some((2, false)), Some((1, true))], None), Ok(false));
    assert_eq!(is_closed([None, Some((1, true))], Some(Mode::Open)), Err(PlanError::WasSecured));
    assert_eq!(is_closed([None, None], None), Err(PlanError::UnknownMode));
    assert_eq!(is_closed([None, None], Some(Mode::Required)), Ok(true));
    assert_eq!(is_closed([None, None], Some(Mode::Open)), Ok(false));
}

#[test]
fn an_open_data_directory_proves_nothing_beside_an_audit_log() {
    let audit = FoundReplica { topic: TopicName::new(AUDIT_TOPIC), ..replica(0, 0, 1) };
    let summaries = [server(1, vec![audit])];
    let is_closed = |stated| Plan::new(&summaries, &[], stated).map(|plan| plan.security.is_required);

    assert_eq!(is_closed(None), Err(PlanError::UnknownMode));
    assert_eq!(is_closed(Some(Mode::Required)), Ok(true));
    assert_eq!(is_closed(Some(Mode::Open)), Ok(false));
}

#[test]
fn forgotten_summaries_are_noticed() {
    let warnings = |ensemble_members: Option<usize>, stated: Option<usize>| {
        let summaries = [Summary { ensemble_members, ..server(1, Vec::new()) }];
        let mut planned = plan(&summaries);
        planned.check_broker_count(&summaries, stated).map(|()| planned.warnings.len())
    };

    assert_eq!(warnings(Some(1), None), Ok(0));
    assert_eq!(warnings(None, Some(1)), Ok(0));
    assert_eq!(warnings(None, None), Err(PlanError::UnknownBrokerCount));
    assert_eq!(warnings(Some(3), None), Err(PlanError::UnknownBrokerCount));
    assert_eq!(warnings(Some(3), Some(1)), Ok(1));
    assert_eq!(warnings(None, Some(3)), Ok(1));
    assert_eq!(warnings(None, Some(0)), Err(PlanError::MoreBrokers { stated: 0, found: 1 }));
}

#[test]
fn the_nodes_keep_all_records_and_reuse_no_epoch_or_id() {
    let mut stopped = server(1001, vec![replica(0, 7, 9)]);
    stopped.life.is_stopped_cleanly = true;
    let Tree { nodes, broker_id_version } = Tree::of(&plan(&[stopped, server(1002, vec![stray(0, 8, 3)])]));
    let name = TopicName::new("t");

    let configs = ConfigRecord::from_bytes(&nodes[&path::topic_config(&name)]).expect("configs").config;
    for (key, value) in [("retention.ms", "-1"), ("retention.bytes", "-1"), ("cleanup.policy", "delete")] {
        assert_eq!(configs[key], value);
    }

    let state = PartitionState::from_bytes(&nodes[&path::state(&name, FIRST)]).expect("a state");
    assert!(state.leader == BrokerId::NONE && state.leader_epoch.raw() > 8);
    let block = ProducerIdBlock::from_bytes(&nodes[path::PRODUCER_IDS]).expect("a block");
    assert!(block.range().is_some_and(|(_, last)| last >= 77) && broker_id_version >= 2);

    assert_eq!(LifeRecord::from_bytes(&nodes["/brokers/lives/1002"]).expect("a life").life, "life1002");
    assert_eq!(nodes["/cluster/stops/1001"], b"life1001");
    assert!(!nodes.contains_key("/cluster/stops/1002"));
}
