//! A lone server goes back to the last release with what this version has stored.

use std::process::Command;

use loggos_harness::{Addresses, DEADLINE, STEADY, Server, binary, eventually, loggos_ok, released_binary};
use rdkafka::consumer::Consumer;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};

use crate::support::librdkafka;
use crate::support::scratch::Scratch;

const TOPIC: &str = "orders";

fn send(producer: &BaseProducer, value: &str) {
    let record = BaseRecord::<str, str>::to(TOPIC).payload(value);
    producer.send(record).map_err(|(error, _)| error).expect("queued");
    producer.flush(DEADLINE).expect("acknowledged");
}

/// Leaves an aborted transaction, and an open one with a pending offset of the group `job`.
fn begin_transactions(bootstrap: &str) -> BaseProducer {
    let producer = librdkafka::producer(bootstrap, "transactional.id=job transaction.timeout.ms=600000");
    producer.init_transactions(DEADLINE).expect("a producer id");

    producer.begin_transaction().expect("begun");
    send(&producer, "aborted");
    producer.abort_transaction(DEADLINE).expect("aborted");

    producer.begin_transaction().expect("begun");
    send(&producer, "before the downgrade");
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset(TOPIC, 0, Offset::Offset(2)).expect("an offset");
    let member = librdkafka::consumer(bootstrap, "job", "").group_metadata().expect("a group");
    producer.send_offsets_to_transaction(&offsets, &member, DEADLINE).expect("pending");
    producer
}

fn assert_all_is_there(bootstrap: &str) {
    let expected = "released\nacks=1\nbefore the downgrade\nafter the downgrade\n";
    eventually("the committed records are served", || {
        let read = loggos_ok(&["consume", TOPIC, "-e", "--read-committed", "--bootstrap", bootstrap]);
        assert!(expected.starts_with(&read), "{read}");
        read == expected
    });

    for (group, offset) in [("reader", 1), ("job", 2)] {
        assert_eq!(librdkafka::committed(bootstrap, group, TOPIC, 0), Ok(Offset::Offset(offset)), "{group}");
    }

    let topics = loggos_ok(&["topic", "list", "--bootstrap", bootstrap]);
    assert!(topics.contains("created") && !topics.contains("deleted"), "{topics}");
}

fn downgrade_after(end: impl Fn(&mut Server)) {
    let (Some(released), scratch) = (released_binary(), Scratch::new()) else { return };
    let mut server = Server::at(&scratch.path("data"), Addresses::free(), Vec::new(), &STEADY);
    let bootstrap = server.bootstrap();
    let topic = |words: &str| scratch.ok(&format!("topic {words} --bootstrap {bootstrap}"));

    server.binary.clone_from(&released);
    server.restart();
    topic("create orders --partitions 1");
    topic("create deleted");
    send(&librdkafka::producer(&bootstrap, ""), "released");
    assert_eq!(server.stop(), Some(0));

    server.binary = binary();
    server.restart();
    topic("create created");
    topic("delete deleted");
    // This version notes `acks=1` in its checkpoint, in a field that the release doesn't know.
    send(&librdkafka::producer(&bootstrap, "acks=1"), "acks=1");
    librdkafka::commit(&bootstrap, "reader", TOPIC, 0, 1);
    let transaction = begin_transactions(&bootstrap);
    end(&mut server);

    server.binary.clone_from(&released);
    server.restart();
    send(&transaction, "after the downgrade");
    transaction.commit_transaction(DEADLINE).expect("the release ends the transaction");
    assert_all_is_there(&bootstrap);
    let doctor = Command::new(&released).args(["doctor", "--bootstrap", &bootstrap]).output();
    let doctor = doctor.expect("it starts");
    assert!(doctor.status.success(), "{doctor:?}");
    end(&mut server);

    server.binary = binary();
    server.restart();
    assert_all_is_there(&bootstrap);
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_of_a_lone_server_can_be_taken_back_after_a_stop() {
    downgrade_after(|server| assert_eq!(server.stop(), Some(0)));
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_of_a_lone_server_can_be_taken_back_after_a_kill() {
    downgrade_after(Server::kill);
}
