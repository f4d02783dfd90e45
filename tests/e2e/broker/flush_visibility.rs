//! The 2011 paper's rule, seen through a real client: a record is exposed only after it was flushed, and when
//! to flush is a count or a time, unless somebody waits for the flush.

use loggos_harness::brokers::Brokers;
use loggos_harness::cluster::{Cluster, segments};
use loggos_harness::{DEADLINE, Server, eventually};
use rdkafka::consumer::Consumer;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};

use crate::support::librdkafka;

const LAST_HIDDEN: &str = "the 999th record";

fn end_of(bootstrap: &str, topic: &str) -> i64 {
    let consumer = librdkafka::consumer(bootstrap, "x", "");
    consumer.fetch_watermarks(topic, 0, DEADLINE).expect("watermarks").1
}

fn producer(bootstrap: &str, acks: &str) -> ThreadedProducer<DefaultProducerContext> {
    librdkafka::client(bootstrap, &format!("acks={acks} linger.ms=0 message.timeout.ms=60000"))
}

fn send(producer: &ThreadedProducer<DefaultProducerContext>, topic: &str, count: usize) {
    for n in 0..count {
        let payload = n.to_string();
        producer
            .send(BaseRecord::<(), _>::to(topic).partition(0).payload(&payload))
            .expect("capacity in the queue");
    }
}

#[test]
fn no_consumer_sees_record_999_until_the_1000th_arrives() {
    let server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    Brokers::new(&bootstrap).create("counted", 1, 1, &[("flush.messages", "1000"), ("flush.ms", "3600000")]);

    let producer = producer(&bootstrap, "0");
    send(&producer, "counted", 999);
    producer.flush(DEADLINE).expect("sent");
    // The end offset that clients are shown is the high watermark: had a flush exposed anything, it would
    // show.
    assert_eq!(end_of(&bootstrap, "counted"), 0, "nothing is exposed before the flush");

    send(&producer, "counted", 1);
    producer.flush(DEADLINE).expect("sent");
    eventually("the thousandth record flushes them all", || end_of(&bootstrap, "counted") == 1_000);
}

#[test]
fn with_flush_ms_a_record_appears_after_that_time() {
    let server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    Brokers::new(&bootstrap).create("timed", 1, 1, &[("flush.messages", "1000000"), ("flush.ms", "500")]);

    let producer = producer(&bootstrap, "0");
    send(&producer, "timed", 10);
    producer.flush(DEADLINE).expect("sent");
    eventually("the records are flushed by time", || end_of(&bootstrap, "timed") == 10);
}

#[test]
fn three_replicas_flush_at_once_for_whoever_waits() {
    let cluster = Cluster::combined(&[]);
    let bootstrap = cluster.bootstrap();
    let hourly = [("flush.messages", "1000"), ("flush.ms", "3600000")];
    Brokers::new(&bootstrap).create("hourly", 1, 3, &hourly);
    eventually("all replicas are in sync", || cluster.in_sync("hourly") == Some(3));

    for (acks, end) in [("all", 1), ("1", 2)] {
        let producer = producer(&bootstrap, acks);
        send(&producer, "hourly", 1);
        producer.flush(DEADLINE).expect("acknowledged long before the hour");
        eventually("the followers have flushed too", || end_of(&bootstrap, "hourly") == end);
    }

    let transactional: ThreadedProducer<DefaultProducerContext> =
        librdkafka::client(&bootstrap, "transactional.id=hourly");
    transactional.init_transactions(DEADLINE).expect("a producer id");
    transactional.begin_transaction().expect("begun");
    send(&transactional, "hourly", 1);
    transactional.commit_transaction(DEADLINE).expect("committed");
    eventually("the record and its marker are exposed", || end_of(&bootstrap, "hourly") == 4);

    let unacknowledged = producer(&bootstrap, "0");
    send(&unacknowledged, "hourly", 998);
    let last = BaseRecord::<(), _>::to("hourly").partition(0).payload(LAST_HIDDEN);
    unacknowledged.send(last).expect("capacity in the queue");
    let has_last = |server: &Server| {
        let mut segments = segments(server, "hourly").into_iter();
        segments.any(|(_, bytes)| String::from_utf8_lossy(&bytes).contains(LAST_HIDDEN))
    };
    eventually("all replicas have the records", || {
        cluster.first.iter().chain(&cluster.brokers).all(has_last)
    });
    assert_eq!(end_of(&bootstrap, "hourly"), 4, "the followers' flushes expose nothing before the leader's");

    send(&unacknowledged, "hourly", 1);
    eventually("the count flushes them all", || end_of(&bootstrap, "hourly") == 1_004);
}
