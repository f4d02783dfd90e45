//! A program written against loggos-client 0.1.0. If it fails to build or run, repair the library and not
//! this file.
//!
//! Arguments: the broker's address and the coordinator's.

#![allow(deprecated, dead_code)]

use std::time::Duration;

use futures::StreamExt;
use loggos_client::lock::{LockError, LockOptions, LockService, Mode};
use loggos_client::registry::{Registry, RegistryError, StoredBroker};
use loggos_client::*;
use loggos_protocol::ids::{PartitionId, TopicName};

const WAIT: Duration = Duration::from_secs(60);

#[allow(unused_imports)]
mod paths {
    use loggos_client::admin::{
        Admin, ClusterDescription, ConfigChange, ConfigOwner, ConfigValue, Election, NewTopic, Outcome,
        Reassignment,
    };
    use loggos_client::cluster::{Cluster, Lane, Metadata, Node, PartitionMetadata, TopicMetadata};
    use loggos_client::config::{
        Acks, ClusterConfig, ConsumerConfig, GroupConfig, IDEMPOTENT_IN_FLIGHT, Isolation, OffsetReset,
        ProducerConfig, StreamsConfig,
    };
    use loggos_client::connection::{Connection, Pending};
    use loggos_client::consumer::{
        ConsumerConnector, ConsumerError, GroupConsumer, Membership, MessageStream, Messages, Offsets,
        Received, Subscription,
    };
    use loggos_client::group_admin::{GroupDescription, GroupListing, GroupMember};
    use loggos_client::lock::{
        Election as _, Guard, Held, Highest, Leader, LeaseState, LeaseView, Lock, Place, Semaphore,
        Sequencer, SequencerError,
    };
    use loggos_client::metadata::{Metadata as _, Node as _, PartitionMetadata as _, TopicMetadata as _};
    use loggos_client::producer::{
        Delivery, MessageSet, Partitioner, Producer, RecordMeta, SetDelivery, murmur2, of_key,
    };
    use loggos_client::registry::{
        Assignment, Claim, CommitPart, Done, Fate, Fence, GroupChange, GroupFence, GroupNodes,
        Membership as _, NewState, NewTopic as _, Op, Place as _, RoundFailure, SeenGroup, Session,
        StoredOffsets, StoredPartition, StoredState, StoredTopic, TreeWatch, Znode,
    };
    use loggos_client::simple::{FetchFrom, Fetched, OffsetSpec, SimpleConsumer};
    use loggos_client::{error::ClientError, message::Message, reader::Reader};
}

fn errors_are_exhaustive(client: ClientError, registry: RegistryError, lock: LockError) {
    use {ClientError as C, LockError as L, RegistryError as R};
    match client {
        C::Connect { .. } | C::Disconnected { .. } | C::Timeout { .. } | C::Unreachable { .. } => {}
        C::Wire(_) | C::Batch(_) | C::Refused { .. } | C::Unsupported { .. } | C::Closed => {}
        C::UnknownPartition { .. } | C::NoLeader { .. } | C::OffsetOutOfRange { .. } => {}
        C::NoOffset { .. } | C::RecordTooLarge { .. } | C::OutcomeUnknown { .. } | C::Undelivered { .. } => {}
    }
    match registry {
        R::Unreachable { .. } | R::Lost | R::Timeout | R::Expired | R::Absent | R::Exists | R::Conflict => {}
        R::NotEmpty | R::Unsupported | R::Refused { .. } | R::BrokerIdTaken { .. } => {}
        R::Malformed(_) | R::Other { .. } => {}
    }
    match lock {
        L::Registry(_) | L::Timeout | L::SessionLost | L::PathTooLong { .. } | L::Places { .. } => {}
    }
}

fn handles_cross_threads() {
    fn check<T: Send + Sync + Unpin>() {}
    check::<(Producer, Reader, GroupConsumer, Membership, ConsumerConnector, MessageStream, LockService)>();
    let _: registry::Place = (TopicName::from("a tuple"), PartitionId::new(0));
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let (bootstrap, coordinator, topic) = (&arguments[1], &arguments[2], TopicName::from("released"));
    let plain = ClusterConfig::with_bootstrap(bootstrap);
    let cluster = ClusterConfig { auto_create_topics: true, ..plain.clone() };
    let producer = Producer::new(ProducerConfig { cluster, acks: Acks::All, ..Default::default() });
    let written = producer.send("released", Message::of("one")).await?.await?[0];
    producer.close().await?;

    let cautious = Producer::new(ProducerConfig { cluster: plain.clone(), ..Default::default() });
    assert!(cautious.send("absent", Message::of("none")).await.is_err());
    let topics = Admin::new(Cluster::new(plain.clone())).list_topics().await?;
    assert!(topics.contains_key(&topic) && !topics.contains_key(&TopicName::from("absent")));

    let simple = SimpleConsumer::new(ConsumerConfig { cluster: plain.clone(), ..Default::default() });
    let mut reader = Reader::of_topic(simple, &topic, OffsetSpec::Earliest).await?;
    assert_eq!(reader.poll(WAIT).await?[0].1.records[0].offset, written.offset);

    let group =
        |name: &str| GroupConfig { reset: OffsetReset::Earliest, ..GroupConfig::new(bootstrap, name) };
    let mut consumer = GroupConsumer::new(group("broker-run"));
    consumer.subscribe(Subscription::topics(["released"])).await?;
    let Received { partition, record } = consumer.recv().await?;
    consumer.commit().await?;
    assert_eq!(consumer.committed([partition.clone()].into()).await?[&partition], record.offset.next());
    consumer.close().await?;

    let member = Membership::new(Cluster::new(plain), "sharing");
    member.subscribe([topic].into()).await?;
    member.watch().wait_for(|assigned| assigned.contains(&partition)).await?;
    member.leave().await?;

    let defaults = StreamsConfig::new(bootstrap, coordinator, "member-run");
    let connector =
        ConsumerConnector::connect(StreamsConfig { group: group("member-run"), ..defaults }).await?;
    let mut streams = connector.create_message_streams("released", 1).await?;
    assert_eq!(streams[0].next().await.ok_or("the stream ended")??.payload(), b"one");
    connector.close().await?;

    let options = LockOptions { session_timeout: WAIT, grace: WAIT, linger: Duration::ZERO };
    let lock = LockService::connect(coordinator, options).await?.lock("/released")?;
    let held = lock.acquire(Mode::Exclusive, b"", WAIT).await?;
    assert!(held.is_held());
    held.release().await;

    for StoredBroker { record, epoch: _, lives: _ } in
        Registry::connect(coordinator, WAIT).await?.brokers().await?.values()
    {
        assert!(bootstrap.ends_with(&record.port.to_string()));
    }
    println!("the released API works");
    Ok(())
}
