//! Single situations of a consumer, in a cluster without other faults.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::applications::{group_config, partition, producer};
use super::group::SESSION_TIMEOUT;
use super::model::TOPIC;
use super::simulate;
use crate::{
    ClientError, ClusterConfig, ConsumerError, GroupConfig, GroupConsumer, Message, Offset, OffsetReset,
    OffsetSpec, PartitionId, Reader, SimpleConsumer, Subscription, TransactionalConsumer,
};

const SECOND: Duration = Duration::from_secs(1);

/// Writes batches of one record to partition 0.
async fn write(count: u64) {
    let producer = producer();
    let topic = TOPIC.into();
    for id in 0..count {
        let message = Message::of(id.to_be_bytes().to_vec());
        producer.send_and_wait(&topic, Some(PartitionId::new(0)), message).await.expect("written");
    }
}

fn config(client: &str) -> GroupConfig {
    GroupConfig { auto_commit: None, ..group_config(client, OffsetReset::Earliest) }
}

async fn join(config: GroupConfig) -> GroupConsumer {
    let consumer = GroupConsumer::new(config);
    consumer.subscribe(Subscription::topics([TOPIC])).await.expect("subscribed");
    consumer
}

async fn next(consumer: &mut GroupConsumer) -> i64 {
    consumer.poll(1, Duration::MAX).await.expect("a record")[0].offset().raw()
}

#[test]
fn a_consumer_that_hangs_leaves_and_rejoins_with_its_next_poll() {
    simulate(0, |world| async move {
        write(3).await;
        let mut consumer = join(config("a")).await;
        assert_eq!(next(&mut consumer).await, 0);
        sleep(11 * SECOND).await;
        let key = world.lock().keys()[0];
        assert_eq!(world.lock().group.owner(&key), None);
        assert!(matches!(consumer.commit().await, Err(ConsumerError::Fenced { .. })));
        assert_eq!((next(&mut consumer).await, consumer.metrics().partitions_lost), (0, 2));
    });
}

#[test]
fn a_member_that_is_cut_off_reports_its_loss_before_its_session_ends() {
    simulate(0, |world| async move {
        write(3).await;
        let mut consumer = join(config("a")).await;
        let (report, mut reports) = mpsc::unbounded_channel();
        let hook = move |revocation| std::future::ready(report.send(revocation)).map(drop);
        consumer.on_revoke(hook).await.expect("set");
        next(&mut consumer).await;
        world.lock().silent.insert("a".to_owned(), Instant::now() + 100 * SECOND);
        sleep(SESSION_TIMEOUT).await;
        assert!(reports.try_recv().expect("a report").is_lost);
        assert_eq!(consumer.poll(1, SECOND).await.expect("no error"), []);
    });
}

#[test]
fn hooks_seek_before_the_first_record_and_commit_at_close() {
    simulate(0, |world| async move {
        write(9).await;
        let mut consumer = GroupConsumer::new(config("a"));
        let seeker = consumer.handle();
        let committer = consumer.handle();
        let seek = move |assigned: BTreeSet<_>| {
            let handle = seeker.clone();
            async move {
                sleep(2 * SECOND).await;
                let first = assigned.first().expect("a partition");
                handle.seek(first, OffsetSpec::Exactly(Offset::new(5))).await.expect("sought");
            }
        };
        let commit = move |_| {
            let handle = committer.clone();
            async move { handle.commit().await.expect("committed") }
        };
        consumer.on_assign(seek).await.and(consumer.on_revoke(commit).await).expect("set");
        consumer.subscribe(Subscription::topics([TOPIC])).await.expect("subscribed");
        assert_eq!([next(&mut consumer).await, next(&mut consumer).await], [5, 6]);
        assert_eq!((consumer.metrics().records, consumer.metrics().lag), (2, 2));
        consumer.close().await.expect("closed");
        assert_eq!(world.lock().group.offsets[&0].0, 6);
    });
}

/// A member on the default request timeout that has processed two records, and has committed neither.
async fn member_with_work_to_commit() -> GroupConsumer {
    write(3).await;
    let mut config = GroupConfig { auto_commit: Some(Duration::MAX), ..config("a") };
    config.fetch.cluster.request_timeout = ClusterConfig::default().request_timeout;
    let mut consumer = join(config).await;
    for _ in 0..3 {
        next(&mut consumer).await;
    }
    consumer
}

#[test]
fn close_without_a_broker_ends_in_time_and_reports_its_commit() {
    for is_silent in [true, false] {
        simulate(0, |world| async move {
            let consumer = member_with_work_to_commit().await;
            if is_silent {
                world.lock().silent.insert("a".to_owned(), Instant::now() + 100 * SECOND);
            } else {
                world.lock().noise = 1.0;
            }

            let began = Instant::now();
            let error = consumer.close_within(2 * SECOND).await.expect_err("no commit");
            assert!(began.elapsed() <= 2 * SECOND);
            let expected = format!("the last commit of {} at offset 2", partition(0));
            assert!(error.to_string().starts_with(&expected), "{error}");
        });
    }
}

#[test]
fn close_reports_the_loss_of_partitions_that_it_was_to_commit() {
    simulate(0, |world| async move {
        let consumer = member_with_work_to_commit().await;
        consumer.on_revoke(|_| sleep(SESSION_TIMEOUT)).await.expect("set");
        world.lock().silent.insert("a".to_owned(), Instant::now() + 100 * SECOND);
        let closed = consumer.close_within(Duration::MAX).await;
        assert!(matches!(closed, Err(ConsumerError::Fenced { .. })), "{closed:?}");
    });
}

#[test]
fn close_waits_ten_seconds_for_a_hook_and_commits_nothing_before_its_end() {
    simulate(0, |world| async move {
        write(3).await;
        let config =
            GroupConfig { auto_commit: Some(Duration::MAX), rebalance_timeout: Duration::MAX, ..config("a") };
        let mut consumer = join(config).await;
        consumer.on_revoke(|_| std::future::pending()).await.expect("set");
        assert_eq!([next(&mut consumer).await, next(&mut consumer).await], [0, 1]);

        let began = Instant::now();
        let error = consumer.close().await.expect_err("no commit").to_string();
        assert_eq!(began.elapsed().as_secs(), 10);
        assert!(error.contains("at offset 1") && error.contains("the revoke hook"), "{error}");
        assert_eq!(world.lock().group.offsets[&0].0, 0);
    });
}

#[test]
fn a_commit_outlasts_an_outage_and_no_timeout_is_too_long() {
    simulate(0, |world| async move {
        write(1).await;
        let mut config =
            GroupConfig { rebalance_timeout: Duration::MAX, auto_commit: Some(Duration::MAX), ..config("a") };
        config.fetch.cluster.request_timeout = Duration::MAX;
        config.fetch.max_wait = Duration::MAX;
        let mut consumer = join(config).await;
        next(&mut consumer).await;
        world.lock().noise = 1.0;
        let (committed, ()) =
            tokio::join!(consumer.commit(), sleep(SECOND).map(|()| world.lock().noise = 0.0));
        committed.expect("retried");
        assert_eq!(world.lock().group.offsets[&0].0, 1);
    });
}

#[test]
fn a_reader_with_a_backlog_yields_after_its_time_slice() {
    simulate(0, |_| async move {
        write(3).await;
        let mut consumer = join(config("a")).await;
        next(&mut consumer).await;
        sleep(SECOND).await;
        assert!(consumer.recv().now_or_never().is_none() && consumer.recv().now_or_never().is_some());
        sleep(SECOND).await;
        assert_eq!(consumer.poll(1, Duration::ZERO).await.expect("a record").len(), 1);
    });
}

#[test]
fn without_a_reset_policy_a_truncation_is_an_error_that_tells_where_to_continue() {
    simulate(0, |world| async move {
        write(3).await;
        let mut consumer = join(GroupConfig { reset: OffsetReset::Fail, ..config("a") }).await;
        while next(&mut consumer).await < 2 {}
        world.lock().logs[0].elect(1, 2);
        write(5).await;
        let error = consumer.recv().await.expect_err("truncated");
        let ConsumerError::Client(ClientError::OffsetOutOfRange { end, .. }) = error else {
            panic!("{error}")
        };
        consumer.seek(&partition(0), OffsetSpec::Exactly(end)).await.expect("sought");
        assert_eq!(next(&mut consumer).await, 1);
    });
}

#[test]
fn a_topic_that_is_recreated_between_two_fetches_is_read_from_its_beginning() {
    simulate(0, |world| async move {
        write(1).await;
        let mut consumer = join(group_config("a", OffsetReset::Latest)).await;
        let mut reader = Reader::new(SimpleConsumer::new(config("a").fetch), [(partition(0), Offset::ZERO)]);
        for _ in 0..2 {
            assert_eq!(next(&mut consumer).await, 0);
            assert_eq!(
                reader.poll(Duration::MAX).await.expect("records")[0].1.records[0].offset,
                Offset::ZERO
            );
            world.lock().silent.insert("a".to_owned(), Instant::now() + SECOND);
            world.lock().logs.clear();
            world.lock().group.offsets.clear();
            world.lock().create_topic();
            write(3).await;
        }
    });
}

#[test]
fn neither_a_rejoin_nor_a_handle_moves_the_offset_of_a_manual_consumer() {
    simulate(0, |world| async move {
        world.lock().group.offsets.clear();
        let mut consumer = join(GroupConfig { reset: OffsetReset::Latest, ..config("a") }).await;
        assert_eq!(consumer.poll(1, SECOND).await.expect("no error"), []);
        world.lock().silent.insert("a".to_owned(), Instant::now() + 2 * SESSION_TIMEOUT);
        write(3).await;
        assert_eq!(next(&mut consumer).await, 0);
        consumer.commit().await.and(consumer.handle().commit().await).expect("committed");
        assert_eq!(world.lock().group.offsets[&0].0, 1);
    });
}

#[test]
fn a_transactional_consumer_that_rewinds_notices_a_truncation() {
    simulate(0, |world| async move {
        write(3).await;
        let mut consumer = TransactionalConsumer::new(config("a"));
        consumer.subscribe(Subscription::topics([TOPIC])).await.expect("subscribed");
        assert_eq!(consumer.poll(3, Duration::MAX).await.expect("records").len(), 3);
        let taken = consumer.take_offsets().await.expect("offsets");
        world.lock().group.offsets.insert(0, (3, taken.leader_epoch(&partition(0)).raw()));
        world.lock().logs[0].elect(1, 2);
        write(5).await;
        consumer.rewind().await.expect("rewound");
        assert_eq!(consumer.poll(1, Duration::MAX).await.expect("a record")[0].offset().raw(), 1);
    });
}

#[test]
fn a_newcomer_starts_only_partitions_that_are_newer_than_its_group_at_their_beginning() {
    simulate(0, |world| async move {
        let first = join(group_config("a", OffsetReset::Latest)).await;
        sleep(SECOND).await;
        first.close().await.expect("closed");
        world.lock().group.offsets.remove(&1);
        world.lock().add_partition();
        for index in [1, 2] {
            let to = Some(PartitionId::new(index));
            let message = Message::of(vec![0; 8]);
            producer().send_and_wait(&TOPIC.into(), to, message).await.expect("written");
        }
        let second = join(group_config("b", OffsetReset::Latest)).await;
        sleep(SECOND).await;
        assert_eq!([1, 2].map(|index| second.position(&partition(index)).expect("assigned").raw()), [1, 0]);
    });
}

#[test]
fn a_commit_does_not_reach_a_recreated_topic() {
    simulate(0, |world| async move {
        write(2).await;
        let mut consumer = join(config("a")).await;
        next(&mut consumer).await;
        consumer.commit().await.expect("committed");
        next(&mut consumer).await;
        world.lock().logs.clear();
        world.lock().group.offsets.clear();
        world.lock().create_topic();
        consumer.commit().await.expect_err("the topic is deleted");
        assert!(world.lock().group.offsets.is_empty());
    });
}

#[test]
fn a_reader_stops_right_before_a_corrupt_batch() {
    simulate(0, |world| async move {
        write(3).await;
        world.lock().logs[0].batches[2].header.crc ^= 1;
        let mut reader = Reader::new(SimpleConsumer::new(config("a").fetch), [(partition(0), Offset::ZERO)]);
        assert_eq!(reader.poll(Duration::MAX).await.expect("records")[0].1.records.len(), 2);
        assert!(matches!(reader.poll(Duration::MAX).await, Err(ClientError::Batch(_))));
        assert_eq!(reader.position(&partition(0)), Some(Offset::new(2)));
    });
}
