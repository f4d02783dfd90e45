//! Locks and message streams, which need a coordinator. A real one runs in the test's process.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use loggos_client::lock::{LeaseState, LockOptions, LockService, Mode};
use loggos_client::{
    ConsumerConnector, ConsumerError, MessageStream, Offset, OffsetReset, OffsetSpec, Offsets, StreamsConfig,
};
use loggos_coordinator::{CoordinationServer, CoordinatorHandle, CoordinatorOptions};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, PartitionId, TopicId};
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record;
use loggos_registry::{NewTopic, Registry};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::members::{broker, config, eventually, partition};
use crate::stub::{Stub, TOPIC, topic_id};
use crate::{DEADLINE, topic};

struct Server {
    address: String,
    _running: (CoordinatorHandle, TempDir),
}

impl Server {
    /// Starts a coordinator whose registry has the stub's topic, with two partitions.
    async fn start() -> Self {
        let dir = TempDir::new().expect("a directory");
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let options = CoordinatorOptions {
            data_dir: dir.path().to_owned(),
            client_listen: any_port,
            peer_listen: any_port,
            ..CoordinatorOptions::default()
        };
        let coordinator = CoordinationServer::start(options).await.expect("a coordinator");
        let address = coordinator.client_addr().to_string();
        let registry = Registry::connect(&address, DEADLINE).await.expect("a session");
        registry.ensure_roots("cluster").await.expect("a new tree");
        let replicas = (0..2).map(|id| (PartitionId::new(id), vec![BrokerId::new(1)])).collect();
        let topic =
            NewTopic { name: topic(), id: TopicId::new(topic_id()), replicas, configs: BTreeMap::new() };
        let fence = registry.current_fence().await.expect("a fence");
        registry.create_topic(&topic, &fence).await.expect("a topic");
        Self { address, _running: (coordinator, dir) }
    }

    fn config(&self, stub: &Stub) -> StreamsConfig {
        let defaults = StreamsConfig::new(&stub.address, &self.address, "g");
        StreamsConfig { group: config(stub, None), session_timeout: DEADLINE, ..defaults }
    }

    async fn stream(&self, stub: &Stub) -> (ConsumerConnector, MessageStream) {
        let connector = ConsumerConnector::connect(self.config(stub)).await.expect("a member");
        let stream = connector.create_message_streams(TOPIC, 1).await.expect("a stream").remove(0);
        (connector, stream)
    }
}

async fn next(stream: &mut MessageStream) -> loggos_client::Received {
    timeout(DEADLINE, stream.next()).await.expect("in time").expect("an open stream").expect("a record")
}

#[tokio::test]
async fn the_next_owner_of_a_stream_starts_at_the_chosen_offset() {
    let (server, stub) = (Server::start().await, broker(1, 10, &[]).await);
    stub.grow();
    let (connector, mut stream) = server.stream(&stub).await;
    let chosen = next(&mut stream).await.offset().next();
    next(&mut stream).await;
    connector.commit_offsets(Offsets::from([(partition(0), chosen)])).await.expect("committed");
    connector.close().await.expect("closed");
    let (_connector, mut stream) = server.stream(&stub).await;
    assert_eq!(next(&mut stream).await.offset(), chosen);
}

#[test]
fn closing_streams_without_a_coordinator_reports_the_commit_and_ends_them() {
    let runtime = || tokio::runtime::Runtime::new().expect("a runtime");
    let (servers, clients) = (runtime(), runtime());
    let server = servers.block_on(Server::start());
    let (_stub, connector, mut stream) = clients.block_on(async {
        let stub = broker(1, 10, &[]).await;
        stub.grow();
        let mut config = server.config(&stub);
        config.group.auto_commit = Some(Duration::MAX);
        let connector = ConsumerConnector::connect(config).await.expect("a member");
        let mut stream = connector.create_message_streams(TOPIC, 1).await.expect("a stream").remove(0);
        next(&mut stream).await;
        next(&mut stream).await;
        (stub, connector, stream)
    });
    servers.shutdown_timeout(DEADLINE);

    clients.block_on(async {
        let error = connector.close_within(Duration::from_millis(200)).await.expect_err("no commit");
        let expected = format!("the last commit of {} at offset 1", partition(0));
        assert!(error.to_string().starts_with(&expected), "{error}");
        assert!(timeout(DEADLINE, stream.next()).await.expect("in time").is_none());
    });
}

#[tokio::test]
async fn a_rewind_right_after_subscribing_waits_for_the_partitions() {
    let (server, stub) = (Server::start().await, broker(2, 10, &[]).await);
    let (connector, mut stream) = server.stream(&stub).await;
    let rewound = connector.rewind(TOPIC, OffsetSpec::Exactly(Offset::new(3))).await.expect("rewound");
    assert_eq!((rewound.len(), next(&mut stream).await.offset().raw()), (2, 3));
}

#[tokio::test]
async fn a_partition_of_a_stream_moves_only_after_its_message_is_processed() {
    let (server, stub) = (Server::start().await, broker(2, 10, &[]).await);
    let (first, mut stream) = server.stream(&stub).await;
    while next(&mut stream).await.partition != partition(1) {}
    let (second, mut successor) = server.stream(&stub).await;
    eventually("the revocation has begun", || first.assignment().len() == 1).await;
    first.commit().await.expect("it is still the owner");
    assert_eq!(second.assignment(), []);
    stream.next().now_or_never();
    let message = next(&mut successor).await;
    assert_eq!((message.offset().raw(), message.partition), (1, partition(1)));
}

#[tokio::test]
async fn a_stream_that_is_not_polled_keeps_only_the_partition_of_its_message() {
    let (server, stub) = (Server::start().await, broker(2, 10, &[]).await);
    let (_first, mut stream) = server.stream(&stub).await;
    let busy = next(&mut stream).await.partition;
    // This member sorts first, so its two streams get both partitions.
    let mut config = server.config(&stub);
    config.group.fetch.cluster.client_id = "0".to_owned();
    let second = ConsumerConnector::connect(config).await.expect("a member");
    let _streams = second.create_message_streams(TOPIC, 2).await.expect("streams");
    eventually("the idle partition has moved", || !second.assignment().is_empty()).await;
    assert!(second.assignment().iter().all(|(partition, _)| *partition != busy));
    stream.next().now_or_never();
    eventually("both have moved", || second.assignment().len() == 2).await;
}

mod system_tests {
    use super::*;

    #[test]
    fn a_holder_that_was_suspended_does_not_trust_its_lock() {
        let awake = tokio::runtime::Runtime::new().expect("a runtime");
        let server = awake.block_on(Server::start());
        let acquire = async || {
            let options = LockOptions { session_timeout: Duration::from_secs(3), ..LockOptions::default() };
            let service = LockService::connect(&server.address, options).await.expect("a service");
            let lock = service.lock("/lock").expect("a lock");
            (lock.acquire(Mode::Exclusive, b"", DEADLINE).await.expect("acquired"), service)
        };
        // No task of this runtime runs outside `block_on`, while the clock goes on.
        let suspended =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let (first, service) = suspended.block_on(acquire());
        let _second = awake.block_on(acquire());
        assert!(!first.is_held(), "two holders of an exclusive lock");
        assert_ne!(service.lease().borrow().state, LeaseState::Safe);
    }

    #[tokio::test]
    async fn an_unresponsive_leader_delays_only_its_own_partition_of_a_stream() {
        let (server, stub) = (Server::start().await, broker(2, 2, &[]).await);
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = i32::from(silent.local_addr().expect("an address").port());
        *stub.elsewhere.lock() = (BTreeSet::from([1]), port);
        let (_connector, mut stream) = server.stream(&stub).await;
        assert_eq!(next(&mut stream).await.partition, partition(0));
        *stub.elsewhere.lock() = (BTreeSet::new(), 0);
        drop(silent);
        assert_eq!(next(&mut stream).await.partition, partition(1));
    }

    #[tokio::test]
    async fn the_partition_of_a_dropped_stream_goes_to_another() {
        let (server, stub) = (Server::start().await, broker(2, 2, &[]).await);
        let mut config = server.config(&stub);
        config.group.rebalance_timeout = Duration::from_secs(1);
        let connector = ConsumerConnector::connect(config).await.expect("a member");
        let mut survivor = connector.create_message_streams(TOPIC, 2).await.expect("streams").remove(1);
        while next(&mut survivor).await.partition != partition(0) {}
        assert!(connector.assignment().contains(&(partition(0), 1)));
    }

    #[test]
    fn a_stream_whose_session_has_expired_delivers_nothing() {
        let awake = tokio::runtime::Runtime::new().expect("a runtime");
        let (server, stub) = (awake.block_on(Server::start()), awake.block_on(broker(2, 100, &[])));
        let suspended =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let (first, mut stream) = suspended.block_on(async {
            let config = StreamsConfig { session_timeout: Duration::from_secs(3), ..server.config(&stub) };
            let connector = ConsumerConnector::connect(config).await.expect("a member");
            let mut stream = connector.create_message_streams(TOPIC, 1).await.expect("a stream").remove(0);
            next(&mut stream).await;
            eventually("more is prefetched", || connector.metrics().prefetched_bytes > 0).await;
            (connector, stream)
        });
        awake.block_on(async { next(&mut server.stream(&stub).await.1).await });
        assert!(first.metrics().prefetched_bytes > 0);
        assert!((0..3).all(|_| stream.next().now_or_never().is_none()), "two owners");
    }

    #[tokio::test]
    async fn a_commit_reports_once_that_the_partition_of_its_message_was_lost() {
        let (server, stub) = (Server::start().await, broker(2, 2, &[]).await);
        let mut config = server.config(&stub);
        config.group.rebalance_timeout = Duration::from_secs(1);
        let connector = ConsumerConnector::connect(config).await.expect("a member");
        next(&mut connector.create_message_streams(TOPIC, 1).await.expect("a stream").remove(0)).await;
        eventually("the partitions are given up", || connector.metrics().partitions == 0).await;
        assert!(matches!(connector.commit().await, Err(ConsumerError::Fenced { .. })));
        connector.commit().await.expect("nothing is left to commit");
    }
}

#[tokio::test]
async fn a_new_stream_starts_a_partition_that_is_newer_than_its_group_at_the_beginning() {
    let (server, stub) = (Server::start().await, broker(2, 10, &[]).await);
    let registry = Registry::connect(&server.address, DEADLINE).await.expect("a session");
    let mut config = server.config(&stub);
    config.group.reset = OffsetReset::Latest;
    let node = path::offset(&config.group.group, &topic(), PartitionId::new(0));
    let connector = ConsumerConnector::connect(config).await.expect("a member");
    let (at, metadata) = ((Offset::ZERO, LeaderEpoch::NONE), "partitions=1".to_owned());
    let record = OffsetRecord::new(TopicId::new(topic_id()), at, metadata, loggos_registry::clock::now());
    for (end, _) in node.match_indices('/').skip(1) {
        registry.session().create_if_absent(&node[..end], b"").await.expect("an ancestor");
    }
    registry.session().create_if_absent(&node, &record.to_bytes()).await.expect("an offset");
    let _streams = connector.create_message_streams(TOPIC, 1).await.expect("a stream");
    connector.settled().await.expect("a running member");
    assert_eq!(connector.position(&partition(1)), Some(Offset::ZERO));
}
