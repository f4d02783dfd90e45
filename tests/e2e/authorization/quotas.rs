//! Client quotas, with a client that ignores throttle times. Load only makes the waits here longer.

use std::time::{Duration, Instant};

use loggos_harness::Server;
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::ProduceRequest;

use super::fixture::{Fixture, call};
use super::requests::{create, fetch, metadata};
use crate::support::requests::{code, write};

fn start() -> Fixture {
    let fixture =
        Fixture::new(Server::secured(&["--set", "quota.window.num=1", "--set", "super.users=User:a;User:b"]));
    fixture.output("topic create t");
    fixture
}

fn write_50_kb() -> ProduceRequest {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(&RecordView {
        timestamp: loggos_registry::clock::now(),
        value: Some(&[0; 50_000]),
        ..RecordView::default()
    });
    let mut request = write("t", -1);
    request.topic_data[0].partition_data[0].records = Some(batch.build().to_bytes());
    request
}

#[tokio::test]
async fn a_producer_is_held_to_its_rate_even_if_it_reconnects() {
    let fixture = start();
    fixture.run("quota set * --produce 100KB/s", 0, &["user <default>", "100KB/s"]);
    let began = Instant::now();
    for _ in 0..3 {
        let producer = fixture.login("a").await;
        for _ in 0..2 {
            assert_eq!(code(&call(&producer, 9, &write_50_kb()).await), ErrorCode::NONE);
        }
    }
    assert!(
        began.elapsed() >= Duration::from_millis(1500),
        "a burst of 100 KB and the last request are free"
    );
    let other = fixture.login("b").await;
    assert_eq!(
        call(&other, 9, &write_50_kb()).await.throttle_time_ms,
        0,
        "each user has the default for itself"
    );

    fixture.output("quota set b --client-id app --produce 1KB");
    fixture.output("quota set b --produce 1GB/s");
    assert!(call(&other, 9, &write_50_kb()).await.throttle_time_ms > 0);
    assert_eq!(fixture.json("quota top")[0]["set_for"], "user b, client-id app");
    fixture.output("quota delete b --client-id app");
    assert_eq!(call(&other, 9, &write_50_kb()).await.throttle_time_ms, 0);
}

#[tokio::test]
async fn a_consumer_gets_a_batch_above_its_quota_and_then_empty_responses() {
    let fixture = start();
    fixture.output("quota set --client-id app --consume 100");
    let client = fixture.login("a").await;
    call(&client, 9, &write_50_kb()).await;
    let fetched = async |version| {
        let response = call(&client, version, &fetch("t")).await;
        let partition = &response.responses[0].partitions[0];
        assert_eq!((partition.error_code, partition.high_watermark), (0, 1));
        (partition.records.as_ref().is_some_and(|records| !records.is_empty()), response.throttle_time_ms > 0)
    };
    assert_eq!(fetched(12).await, (true, true));
    assert_eq!(fetched(4).await, (false, true));
    assert_eq!(call(&client, 12, &metadata("t")).await.throttle_time_ms, 0);
    fixture.output("quota set --client-id app --consume none");
    assert_eq!(fetched(12).await, (true, false));

    fixture.output("quota set a --consume 80KB/s");
    call(&client, 9, &write_50_kb()).await;
    let records = call(&client, 12, &fetch("t")).await.responses.remove(0).partitions.remove(0).records;
    assert_eq!(
        records.map(|records| records.len() / 1000),
        Some(50),
        "no quota is spent on a truncated batch"
    );
}

#[tokio::test]
async fn mutations_and_request_time_are_limited_and_wrong_quotas_rejected() {
    let fixture = start();
    fixture.output("quota set a --mutations 0.01");
    let client = fixture.login("a").await;
    for (topic, expected) in [("one", ErrorCode::NONE), ("two", ErrorCode::THROTTLING_QUOTA_EXCEEDED)] {
        let response = call(&client, 7, &create(topic, 2)).await;
        assert_eq!((response.topics[0].error_code, response.throttle_time_ms > 0), (expected.raw(), true));
    }
    fixture.output("quota set a --request-percentage 0.00001");
    call(&client, 0, &metadata("t")).await;
    call(&client, 0, &metadata("t")).await;
    fixture.run("quota top", 0, &["request_percentage", "controller_mutation_rate"]);

    fixture.run("quota set a --connections 5", 1, &["not a quota of user a"]);
    fixture.run("quota set --ip 10.0.0.0/8 --connections 5", 1, &["not an IP address"]);
    fixture.run("quota set --ip ::1 --connections 1.5", 1, &["whole number"]);
    fixture.run("quota set a --ip ::1 --connections 5", 2, &["ip alone"]);
    fixture.run("quota set a --produce 10Mbit", 2, &["10MB/s"]);
    assert_eq!(fixture.json("quota list").as_array().map(Vec::len), Some(2));
}
