//! A queue on a secured cluster: the rights of its consumer, and dead letters from one broker to another.

use std::time::Duration;

use loggos_client::Connection;
use loggos_harness::Server;
use loggos_harness::brokers::group_configs_request;
use loggos_harness::share::REJECT;
use loggos_harness::wire::{name, text};
use loggos_protocol::ids::TopicId;
use loggos_protocol::kafka::messages::*;
use loggos_protocol::kafka::{ErrorCode, KafkaRequest, redrive};

use crate::authorization::fixture::{Fixture, call, connect};
use crate::authorization::requests::{create, fetch, metadata, share_acknowledge, share_fetch};
use crate::support::requests::{code, write};

/// Repeats a request, which gets the number of its attempt, until the response `is_good`.
async fn repeat<T: KafkaRequest<Response: std::fmt::Debug>>(
    connection: &Connection,
    version: i16,
    request: impl Fn(i32) -> T,
    is_good: impl Fn(&T::Response) -> bool,
) -> (i32, T::Response) {
    let mut attempt = 0;
    loop {
        let response = call(connection, version, &request(attempt)).await;
        attempt += 1;
        if is_good(&response) {
            return (attempt, response);
        }
        assert!(attempt < 1200, "{response:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_consumer_needs_no_right_on_the_dead_letter_topic_but_whoever_sets_it_does() {
    let fixture = Fixture::new(Server::secured(&[]));
    let second = fixture.add_broker();
    let as_server = loggos_client::Security::tls(fixture.server.credentials().client_config());
    let (here, there) = (connect(&fixture.server, &as_server).await, connect(&second, &as_server).await);
    let (_, mut cluster) = repeat(&here, 12, |_| metadata("none"), |found| found.brokers.len() == 2).await;
    cluster.brokers.sort_by_key(|broker| broker.port != i32::from(fixture.server.addresses().kafka.port()));
    for (topic, broker) in ["jobs", "dlq.jobs"].into_iter().zip(&cluster.brokers) {
        let mut request = create(topic, -1).with_timeout_ms(30_000);
        let replicas = create_topics_request::CreatableReplicaAssignment::default();
        request.topics[0].assignments = vec![replicas.with_broker_ids(vec![broker.node_id])];
        request.topics[0].replication_factor = -1;
        assert_eq!(call(&here, 7, &request).await.topics[0].error_code, 0);
    }
    fixture.output("topic alter dlq.jobs --config errors.deadletterqueue.group.enable=true");
    repeat(&here, 9, |_| write("jobs", -1), |response| code(response).is_none()).await;
    let id = TopicId::new(call(&here, 12, &metadata("jobs")).await.topics[0].topic_id);

    let configs =
        [("share.auto.offset.reset", "earliest"), ("errors.deadletterqueue.topic.name", "dlq.jobs")];
    let configure = group_configs_request("jobs", &configs);
    fixture.allow("operator", "alter-configs group jobs").await;
    let operator = fixture.login("operator").await;
    let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED.raw();
    repeat(&operator, 1, |_| configure.clone(), |response| response.responses[0].error_code == denied).await;
    fixture.allow("operator", "write topic dlq.jobs").await;
    repeat(&operator, 1, |_| configure.clone(), |response| response.responses[0].error_code == 0).await;

    let hold = |key: &str, value| {
        group_configs_request("jobs", &[(&format!("loggos.share.retention.hold.{key}"), value)])
    };
    assert_eq!(call(&operator, 1, &hold("topics", "jobs")).await.responses[0].error_code, denied);
    assert_eq!(call(&here, 1, &hold("topics", "jobs")).await.responses[0].error_code, 0);
    assert_eq!(call(&operator, 1, &hold("ms", "1")).await.responses[0].error_code, denied);
    fixture.allow("operator", "alter-configs topic jobs").await;
    repeat(&operator, 1, |_| hold("ms", "1"), |response| response.responses[0].error_code == 0).await;

    fixture.allow("worker", "read group jobs, read topic jobs").await;
    let security = fixture.security(Some("worker"));
    let (worker, other) = (connect(&fixture.server, &security).await, connect(&second, &security).await);
    let join = ShareGroupHeartbeatRequest::default()
        .with_group_id(text("jobs").into())
        .with_member_id(text("member"))
        .with_subscribed_topic_names(Some(vec![name("jobs")]));
    let not_here = ErrorCode::NOT_COORDINATOR.raw();
    for broker in [&worker, &other] {
        repeat(broker, 1, |_| join.clone(), |response| [0, not_here].contains(&response.error_code)).await;
    }
    let has_record = |response: &ShareFetchResponse| {
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        partitions.any(|partition| !partition.acquired_records.is_empty())
    };
    let next_fetch = |epoch| share_fetch("jobs", "member", id).with_share_session_epoch(epoch);
    let (epoch, _) = repeat(&worker, 2, next_fetch, has_record).await;
    let reject = share_acknowledge("jobs", "member", id, REJECT).with_share_session_epoch(epoch);

    // A redrive needs no session, but the same rights.
    fixture.allow("stranger", "read group jobs").await;
    let stranger = fixture.login("stranger").await;
    let reopen = reject.clone().with_unknown_tagged_field(redrive::TAG, Default::default());
    let is_denied = |response: &ShareAcknowledgeResponse| {
        response.responses.first().is_some_and(|topic| topic.partitions[0].error_code == denied)
    };
    repeat(&stranger, 2, |_| reopen.clone(), is_denied).await;

    assert_eq!(call(&worker, 2, &reject).await.responses[0].partitions[0].error_code, 0);
    let has_letter = |response: &FetchResponse| response.responses[0].partitions[0].high_watermark > 0;
    repeat(&there, 12, |_| fetch("dlq.jobs"), has_letter).await;
    assert_eq!(call(&worker, 2, &reopen).await.responses[0].partitions[0].error_code, 0);
    fixture.server.logs(&["audit", "User:worker", "redrive 1 records to share group jobs"]);
}
