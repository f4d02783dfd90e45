//! Validation by the broker.

use bytes::Bytes;
use loggos_harness::brokers::{Brokers, now, produce_request};
use loggos_harness::wire::Client;
use loggos_harness::{DEADLINE, STEADY, Server, eventually, loggos_ok, until};
use loggos_protocol::batch::{
    BatchBuilder, BatchOptions, BatchProducer, Compression, RecordHeader, RecordView,
};
use loggos_protocol::ids::{ProducerEpoch, ProducerId, Sequence};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::ProduceRequest;
use loggos_protocol::kafka::messages::produce_response::PartitionProduceResponse;
use loggos_schema::{Format, Guid, SchemaId, VALUE_HEADER};
use rdkafka::producer::{BaseRecord, Producer};
use serde_json::{Value, json};

use crate::http_records::fixture::{Http, Site, column, ok};
use crate::support::librdkafka;

const VALUES: (&str, &str) = ("confluent.value.schema.validation", "true");
const PAYLOAD: (&str, &str) = ("loggos.schema.validation", "payload");
const STRING: &str = r#""string""#;
/// The Avro string `a`.
const A: &[u8] = b"\x02a";

fn framed(registered: &Value, payload: &[u8]) -> Vec<u8> {
    [&[0][..], &(registered["id"].as_i64().expect("an id") as i32).to_be_bytes(), payload].concat()
}

fn value(bytes: &[u8]) -> RecordView<'_> {
    RecordView { value: Some(bytes), ..RecordView::default() }
}

fn batch(options: BatchOptions, records: &[RecordView<'_>]) -> Bytes {
    let mut builder = BatchBuilder::new(options);
    records.iter().for_each(|record| builder.push(&RecordView { timestamp: now(), ..*record }));
    builder.build().to_bytes()
}

/// The response to a batch, which is sent again while the error is retriable.
fn send(server: &Server, topic: &str, batch: &Bytes) -> PartitionProduceResponse {
    until("a final response", || {
        let mut response = Client::connect(server).call(9, &produce_request(topic, 0, batch.clone()));
        let response = response.responses.remove(0).partition_responses.remove(0);
        (!ErrorCode::new(response.error_code).retriable()).then_some(response)
    })
}

/// The indexes of the records for which a batch is rejected.
fn invalid(server: &Server, topic: &str, compression: Compression, records: &[RecordView<'_>]) -> Vec<i32> {
    let response =
        send(server, topic, &batch(BatchOptions { compression, ..BatchOptions::default() }, records));
    let expected =
        if response.record_errors.is_empty() { ErrorCode::NONE } else { ErrorCode::INVALID_RECORD };
    assert_eq!(ErrorCode::new(response.error_code), expected, "{response:?}");
    response.record_errors.iter().map(|error| error.batch_index).collect()
}

fn numbered(sequence: i32, bytes: &[u8]) -> Bytes {
    let (id, epoch) = (ProducerId::new(7), ProducerEpoch::new(0));
    let producer = Some(BatchProducer { id, epoch, base_sequence: Sequence::new(sequence) });
    batch(BatchOptions { producer, ..BatchOptions::default() }, &[value(bytes)])
}

#[test]
fn records_need_a_schema_of_their_subject() {
    let site = Site::open(&[]);
    ids_and_payloads_are_checked(&site);
    the_strategy_names_the_subject(&site);
    the_subject_may_be_in_any_context(&site);
    a_compressed_batch_is_bounded(&site);
    transactions_are_validated(&site);
    a_mirror_copies_what_its_source_holds(&site);
}

fn ids_and_payloads_are_checked(Site { server, http }: &Site) {
    Client::connect(server).create(
        "ids",
        &[broker(server)],
        &[VALUES, ("confluent.key.schema.validation", "true")],
    );
    Client::connect(server).create("payloads", &[broker(server)], &[PAYLOAD]);
    assert_eq!(
        invalid(server, "ids", Compression::None, &[value(b"\0\0\0\0\x01")]),
        [0],
        "without `_schemas`"
    );
    let own = http.register("ids-value", "AVRO", STRING);
    http.register("payloads-value", "AVRO", STRING);
    let (good, short, foreign) =
        (framed(&own, A), framed(&own, b"\x08a"), framed(&http.register("other", "AVRO", r#""int""#), b"\0"));
    let guid = SchemaId::Guid(Guid::parse(own["guid"].as_str().expect("a GUID")).expect("a GUID"));
    let headers =
        [RecordHeader { key: VALUE_HEADER.into(), value: Some(guid.framing(Format::Avro, &[]).into()) }];
    let passing = [value(&good), RecordView::default(), RecordView { headers: &headers, ..value(A) }];
    let mixed = [
        value(&good),
        value(b"text"),
        value(&short),
        value(&foreign),
        RecordView { key: Some(b"k"), ..value(&good) },
    ];
    for compression in [Compression::None, Compression::Zstd] {
        assert_eq!(invalid(server, "ids", compression, &mixed), [1, 3, 4]);
        assert_eq!(invalid(server, "payloads", compression, &mixed), [1, 2, 3]);
        assert!(
            ["ids", "payloads"].iter().all(|topic| invalid(server, topic, compression, &passing).is_empty())
        );
    }
    assert_eq!(Brokers::new(&server.bootstrap()).list_offset("ids", 0, -1), 6);
}

fn broker(server: &Server) -> i32 {
    let request = loggos_protocol::kafka::messages::MetadataRequest::default();
    Client::connect(server).call(12, &request).brokers[0].node_id.0
}

fn the_strategy_names_the_subject(Site { server, http }: &Site) {
    let proto = r#"syntax = "proto3"; package shop; message Order {} message Refund {}"#;
    for (topic, strategy, subject) in
        [("records", "RecordName", "shop.Refund"), ("both", "TopicRecordName", "both-shop.Refund")]
    {
        let strategy = format!("io.confluent.kafka.serializers.subject.{strategy}Strategy");
        let configs = [VALUES, ("confluent.value.subject.name.strategy", &strategy)];
        Client::connect(server).create(topic, &[broker(server)], &configs);
        let registered = http.register(subject, "PROTOBUF", proto);
        let [order, refund, negative] =
            [&b"\0"[..], b"\x02\x02", b"\x02\x01"].map(|indexes| framed(&registered, indexes));
        let records = [value(&refund), value(&order), value(&refund), value(&negative)];
        assert_eq!(invalid(server, topic, Compression::None, &records), [1, 3], "{strategy}");
    }
}

fn the_subject_may_be_in_any_context(Site { server, http }: &Site) {
    let flag = r#"{"type":"record","name":"Flag","fields":[{"name":"on","type":"boolean"}]}"#;
    http.register(":.a:unrelated", "AVRO", STRING);
    let second = http.register(":.a:same-guid", "AVRO", flag);
    for (topic, strategy, subject) in
        [("eu", "TopicName", ":.eu:eu-value"), ("us", "RecordName", ":.us:Flag")]
    {
        let strategy = format!("io.confluent.kafka.serializers.subject.{strategy}Strategy");
        let configs = [PAYLOAD, ("confluent.value.subject.name.strategy", &strategy)];
        Client::connect(server).create(topic, &[broker(server)], &configs);
        let own = http.register(subject, "AVRO", flag);
        assert_eq!(own["id"], 1, "which is a string in two other contexts");
        let guid = SchemaId::Guid(Guid::parse(own["guid"].as_str().expect("a GUID")).expect("a GUID"));
        let by_guid = [guid.framing(Format::Avro, &[]), vec![1]].concat();
        let all = [framed(&own, &[1]), framed(&own, A), framed(&second, &[1]), by_guid];
        assert_eq!(invalid(server, topic, Compression::None, &all.each_ref().map(|one| value(one))), [1, 2]);
    }
    ok(http.v2("avro", "eu", &json!({ "value_schema_id": 1, "records": [{ "value": { "on": true } }] })));
}

fn a_compressed_batch_is_bounded(site: &Site) {
    let options = BatchOptions { compression: Compression::Zstd, level: Some(1), ..BatchOptions::default() };
    let response = send(&site.server, "ids", &batch(options, &[value(&vec![0; 101 << 20])]));
    assert_eq!(ErrorCode::new(response.error_code), ErrorCode::INVALID_RECORD);
    assert!(response.record_errors.is_empty() && response.error_message.is_some(), "{response:?}");
}

fn transactions_are_validated(Site { server, http }: &Site) {
    Client::connect(server).create("ledger", &[broker(server)], &[VALUES, PAYLOAD]);
    let good = framed(&http.register("ledger-value", "AVRO", STRING), A);
    let producer = librdkafka::transactional(&server.bootstrap(), "ledger");
    let commits = |bytes: &[u8]| {
        producer.begin_transaction().expect("a transaction");
        producer.send(BaseRecord::<(), _>::to("ledger").payload(bytes)).expect("queued");
        producer
            .commit_transaction(DEADLINE)
            .map_err(|_| producer.abort_transaction(DEADLINE).expect("an abort"))
            .is_ok()
    };
    assert_eq!([commits(b"text"), commits(&good)], [false, true]);
    assert_eq!(
        column(&http.get("/topics/ledger/records?decode=true&timeout=50000")["records"], "value"),
        json!(["a"])
    );
}

fn a_mirror_copies_what_its_source_holds(site: &Site) {
    let source = Site::open(&[]);
    source.http.lines("copied", 0, "older than any schema");
    let (from, to) = (source.server.bootstrap(), site.server.bootstrap());
    let mirror = || loggos_ok(&["mirror", "--from", &from, "--to", &to, "--topics", "copied", "--once"]);
    mirror();
    site.run("topic alter copied --config confluent.value.schema.validation=true");
    source.http.lines("copied", 0, "plain too");
    mirror();
    assert_eq!(site.run("consume copied -e"), "older than any schema\nplain too\n");
}

#[test]
fn batches_keep_their_order_across_a_catch_up_and_across_its_failure() {
    let (first, second) = Server::pair(&STEADY);
    let replicas = [
        ("cleanup.policy", "compact"),
        ("loggos.append.offsets", "given"),
        ("loggos.schemas.writable", "true"),
    ];
    Client::connect(&first).create("_schemas", &[2], &replicas);
    Client::connect(&first).create("t", &[1], &[VALUES]);
    Client::connect(&first).create("fresh", &[1], &[VALUES]);
    let http = Http::at(second.addresses().http);
    ok(http.call("PUT", "/config", &[], r#"{"compatibility":"NONE"}"#));
    let known = framed(&http.register("t-value", "AVRO", STRING), A);
    http.register("fresh-value", "AVRO", STRING);
    assert_eq!(send(&first, "t", &numbered(0, &known)).base_offset, 0);
    let pipelined = |topic, batches: [Bytes; 2]| {
        let mut client = Client::connect(&first);
        batches.into_iter().for_each(|batch| client.send(9, &produce_request(topic, 0, batch)).unwrap());
        [1, 0].map(|later| {
            let response = client.receive_pipelined::<ProduceRequest>(9, later).unwrap();
            let written = &response.responses[0].partition_responses[0];
            (ErrorCode::new(written.error_code), written.base_offset)
        })
    };

    // The other broker has just registered the first batch's schema.
    let new = framed(&http.register("t-value", "AVRO", r#""bytes""#), A);
    let both = || pipelined("t", [numbered(1, &new), numbered(2, &known)]).map(|(_, offset)| offset);
    assert_eq!(
        until("the first batch is written", || Some(both()).filter(|offsets| offsets[0] >= 0)),
        [1, 2]
    );

    // A log takes any sequence from an unknown producer, so the second batch would overtake the first.
    second.pause();
    let [unknown, after] =
        pipelined("fresh", [numbered(0, &framed(&json!({ "id": 99 }), A)), numbered(1, &known)]);
    assert!(unknown.0 == ErrorCode::NOT_ENOUGH_REPLICAS && after.0.retriable(), "{unknown:?} {after:?}");
    assert_eq!(send(&first, "t", &numbered(3, &known)).base_offset, 3, "known schemas need no catch-up");
    second.resume();

    // The retry of a written batch succeeds although its schema is gone.
    ok(http.call("DELETE", "/subjects/t-value", &[], ""));
    ok(http.call("DELETE", "/subjects/t-value?permanent=true", &[], ""));
    let plain = batch(BatchOptions::default(), &[value(&known)]);
    eventually("the deletion has arrived", || send(&first, "t", &plain).error_code != 0);
    assert_eq!(send(&first, "t", &numbered(3, &known)).base_offset, 3);
}
