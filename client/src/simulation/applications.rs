//! Programs on the public API, which are slow, cancel their calls, hang, crash and leave.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::log::id_of;
use super::model::{Model, TOPIC, World};
use super::oracle::{Audience, Invariant};
use crate::{
    ClientError, ClusterConfig, ConsumerConfig, ConsumerError, GroupConfig, GroupConsumer, Message, Offset,
    OffsetReset, OffsetSpec, PartitionId, Producer, ProducerConfig, Reader, Received, Record, SimpleConsumer,
    Subscription, TopicPartition,
};

const SECOND: Duration = Duration::from_secs(1);

pub fn below(world: &World, limit: u64) -> u64 {
    world.lock().rng.random_range(0..limit)
}

pub fn up_to(world: &World, millis: u64) -> Duration {
    Duration::from_millis(1 + below(world, millis))
}

fn misbehaves(world: &World, one_in: u64) -> bool {
    below(world, one_in) == 0 && world.lock().is_stormy
}

fn cluster(client: &str) -> ClusterConfig {
    ClusterConfig {
        client_id: client.to_owned(),
        request_timeout: 3 * SECOND,
        connect_timeout: 2 * SECOND,
        ..ClusterConfig::new("model:0,model:1")
    }
}

pub fn group_config(client: &str, reset: OffsetReset) -> GroupConfig {
    let fetch =
        ConsumerConfig { cluster: cluster(client), max_wait: 2 * SECOND, ..ConsumerConfig::default() };
    GroupConfig {
        fetch,
        reset,
        auto_commit: Some(SECOND),
        rebalance_timeout: 8 * SECOND,
        prefetch_bytes: 500,
        ..GroupConfig::new("", "g")
    }
}

pub fn partition(index: i32) -> TopicPartition {
    TopicPartition::new(TOPIC, PartitionId::new(index))
}

pub fn producer() -> Producer {
    let cluster = ClusterConfig { metadata_max_age: SECOND, ..cluster("producer") };
    Producer::new(ProducerConfig {
        cluster,
        delivery_timeout: 5 * SECOND,
        max_block: SECOND,
        ..ProducerConfig::default()
    })
}

/// Ends with the storm, once every record has its result.
pub async fn produce(world: World) {
    let producer = producer();
    let topic = TOPIC.into();
    let mut deliveries = JoinSet::new();
    for id in (0u64..).take_while(|_| world.lock().is_stormy) {
        let count = world.lock().logs.len().max(1);
        let index = PartitionId::new(below(&world, count as u64) as i32);
        let queueing = producer.queue(&topic, Some(index), Message::of(id.to_be_bytes().to_vec()));
        if let Ok(queued) = timeout(up_to(&world, 500), queueing).await {
            let world = Arc::clone(&world);
            deliveries.spawn(async move {
                let result = async { queued?.await }.await;
                world.lock().oracle.results.insert(id, result);
            });
        }
        if below(&world, 3) == 0 {
            sleep(up_to(&world, 800)).await;
        }
    }
    deliveries.join_all().await;
}

fn process(world: &World, audience: Audience, partition: &TopicPartition, record: &Record) {
    let Model { oracle, logs, .. } = &mut *world.lock();
    oracle.process(
        audience,
        id_of(record),
        record.offset.raw(),
        logs.get(partition.partition.raw() as usize),
    );
}

pub async fn read(world: World) {
    let mut reader = Reader::new(SimpleConsumer::new(group_config("reader", OffsetReset::Fail).fetch), []);
    loop {
        let keys = world.lock().keys();
        for (_, index) in keys {
            if reader.position(&partition(index)).is_none() {
                reader.seek(partition(index), Offset::ZERO);
            }
        }
        match timeout(up_to(&world, 3000), reader.poll(2 * SECOND)).await {
            Ok(Ok(found)) => {
                for (partition, fetched) in found {
                    fetched
                        .records
                        .iter()
                        .for_each(|record| process(&world, Audience::Reader, &partition, record));
                }
            }
            Ok(Err(error)) => tracing::debug!(%error, "the next poll fetches it again"),
            Err(_) => {}
        }
        if misbehaves(&world, 15) {
            sleep(up_to(&world, 15_000)).await;
        }
    }
}

/// Runs one member, or several one after the other.
pub async fn consume(world: World, slot: u64, reset: OffsetReset, has_newcomers: bool) {
    for life in 0..u32::MAX {
        let client = format!("member-{slot}-{life}");
        let is_manual = below(&world, 2) == 0;
        let mut config = group_config(&client, reset);
        config.auto_commit.take_if(|_| is_manual);
        let mut consumer = GroupConsumer::new(config);
        if below(&world, 2) == 0 {
            let handle = consumer.handle();
            let delay = up_to(&world, 500);
            let commit = move |_| {
                let handle = handle.clone();
                async move { drop(handle.commit().await) }
            };
            consumer.on_revoke(commit).await.expect("a running member");
            consumer.on_assign(move |_| sleep(delay)).await.expect("a running member");
        }
        consumer.subscribe(Subscription::topics([TOPIC])).await.expect("a running member");
        'life: loop {
            for received in poll(&world, &client, &mut consumer).await {
                if has_newcomers && misbehaves(&world, 60) {
                    break 'life;
                }
                let work = if misbehaves(&world, 80) {
                    12_000
                } else if misbehaves(&world, 4) {
                    1500
                } else {
                    20
                };
                sleep(up_to(&world, work)).await;
                process(&world, Audience::Group, &received.partition, &received.record);
            }
            if is_manual && below(&world, 2) == 0 {
                drop(timeout(up_to(&world, 300), consumer.commit()).await);
            }
        }
        world.lock().oracle.processing.remove(&client);
        drop(timeout(up_to(&world, 300), consumer.close()).await);
        sleep(up_to(&world, 3000)).await;
    }
}

async fn poll(world: &World, client: &str, consumer: &mut GroupConsumer) -> Vec<Received> {
    let paused = world.lock().paused.map(partition);
    for at in consumer.assignment() {
        let changed = if paused.as_ref() == Some(&at) { consumer.pause(&at) } else { consumer.resume(&at) };
        changed.expect("an assigned partition");
    }
    world.lock().oracle.processing.remove(client);
    let count = 1 + below(world, 6) as usize;
    let records = match timeout(up_to(world, 3000), consumer.poll(count, 2 * SECOND)).await {
        Ok(Ok(records)) => records,
        Ok(Err(ConsumerError::Client(ClientError::Batch(_)))) => {
            for at in consumer.assignment() {
                let position = OffsetSpec::Exactly(consumer.position(&at).expect("a position"));
                consumer.seek(&at, position).await.expect("an assigned partition");
            }
            Vec::new()
        }
        Ok(Err(error)) => {
            world.lock().oracle.require(false, Invariant::Progress, || format!("{client}: {error}"));
            std::future::pending().await
        }
        Err(_) => Vec::new(),
    };
    let Model { oracle, group, .. } = &mut *world.lock();
    for received in &records {
        let Some(key) = oracle.key_of(id_of(&received.record)) else { continue };
        let owner = group.owner(&key);
        oracle.require(owner == Some(client), Invariant::OneOwner, || {
            format!("{client} reads {key:?} of {owner:?}")
        });
        oracle.processing.entry(client.to_owned()).or_default().insert(key);
    }
    records
}
