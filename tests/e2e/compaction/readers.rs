//! Every client and tool reads through what compaction leaves: partly emptied batches, placeholders,
//! the empty batches of producers, and markers without records.

use std::process::Command;

use loggos_harness::cluster::segments;
use loggos_harness::{DEADLINE, Server, loggos_ok, peer_path, root};
use loggos_protocol::batch::{BatchOptions, BatchProducer, Compression};
use loggos_protocol::ids::{Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, TopicPartition};
use rdkafka::producer::{BaseRecord, Producer};

use super::jvm::{Program, java};
use super::topic::*;
use crate::support::librdkafka;
use crate::support::load::visible;
use crate::support::scratch::{Scratch, records};

fn write_every_shape() -> Server {
    let server = Server::start(&EAGER);
    create(&server, &[("segment.bytes", "1500")]);
    let mut producers = (1_000_000..).map(|id| BatchProducer {
        id: ProducerId::new(id),
        epoch: ProducerEpoch::new(0),
        base_sequence: Sequence::new(0),
    });
    for (compression, idle_producers) in
        [(Compression::None, 50), (Compression::Gzip, 0), (Compression::None, 3)]
    {
        write(&server, "hot=0 hot=0");
        for producer in producers.by_ref().take(idle_producers) {
            write_with(
                &server,
                "hot=0",
                BatchOptions { producer: Some(producer), ..BatchOptions::default() },
            );
        }
        let words = format!("hot=0 a{idle_producers}=1 hot=0 b{idle_producers}=2 hot=0");
        write_with(&server, &words, BatchOptions { compression, ..BatchOptions::default() });
    }
    server
}

fn compact(server: &Server) {
    write(server, "hot=3");
    alter(server, TOPIC, &COMPACT[..2]);
    wait_until_clean(server, TOPIC);
}

#[test]
fn consume_load_and_mirror_keep_the_offsets() {
    let (server, target, scratch) = (write_every_shape(), Server::start(&EAGER), Scratch::new());
    compact(&server);
    let (from, to) = (server.bootstrap(), target.bootstrap());
    assert_eq!(read(&server), "53:a50=1 55:b50=2 60:a0=1 62:b0=2 70:a3=1 72:b3=2 74:hot=3");
    for count in [7, 8] {
        scratch.ok(&format!("load {TOPIC} --to lake --format jsonl --bootstrap {from}"));
        let lines = |path| std::fs::read_to_string(path).expect("text").lines().count();
        assert_eq!(visible(&scratch.path("lake"), "jsonl").into_iter().map(lines).sum::<usize>(), count);
        scratch.ok(&format!("mirror --once --from {from} --to {to} --topics {TOPIC}"));
        wait_for_records(&target, &read(&server));
        write(&server, "hot=0 hot=4");
        wait_until_clean(&server, TOPIC);
    }
    let (path, _) = segments(&server, TOPIC).remove(0);
    loggos_ok(&["dump-log", &path.to_string_lossy()]);
}

#[test]
fn a_mirror_crosses_gaps_of_billions_of_offsets() {
    use loggos_client::{Message, Producer, ProducerConfig};
    let (server, target) = (Server::start(&EAGER), Server::start(&EAGER));
    let (from, to) = (server.bootstrap(), target.bootstrap());
    // A copy takes batches beyond its limit.
    let configs = [COMPACT[0], COMPACT[1], ("loggos.append.offsets", "given"), ("max.message.bytes", "150")];
    create(&server, &configs);
    let last = tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let producer = Producer::new(ProducerConfig::new(&from));
        let message =
            Message { key: Some("k".into()), value: Some("v".into()), headers: vec![], timestamp: None };
        let (topic_partition, mut end, mut sent) =
            (TopicPartition::new(TOPIC, PartitionId::new(0)), Offset::ZERO, Vec::new());
        for gap in (0..30).chain([Producer::GAP_MAX; 50]) {
            let offset = end.plus(gap);
            sent.push((
                offset,
                producer.queue_after_gap(&topic_partition, end..offset, &message).await.expect("queued"),
            ));
            end = offset.next();
        }
        for (offset, delivery) in sent {
            assert_eq!(delivery.await.expect("written").offset, offset);
        }
        format!("{}:k=v", end.plus(-1))
    });
    wait_for_records(&server, &last);
    alter(&server, TOPIC, &[COMPACT[2]]);
    loggos_ok(&["mirror", "--once", "--from", &from, "--to", &to, "--topics", TOPIC]);
    wait_for_records(&target, &last);
}

/// Commits two transactions and aborts two; one record of them survives.
fn write_transactions(server: &Server) {
    let producer = librdkafka::transactional(&server.bootstrap(), "writer");
    for (key, commits) in [("hot", true), ("aborted", false), ("committed", true), ("committed", false)] {
        producer.begin_transaction().expect("begun");
        producer
            .send(BaseRecord::to(TOPIC).key(key).payload("5"))
            .map_err(|(error, _)| error)
            .expect("queued");
        producer.flush(DEADLINE).expect("written");
        let ended = if commits {
            producer.commit_transaction(DEADLINE)
        } else {
            producer.abort_transaction(DEADLINE)
        };
        ended.expect("ended");
    }
}

/// Group members that print `partition offset value`.
fn members(bootstrap: &str) -> Vec<Command> {
    let (python, go) = (peer_path("python/bin/python"), peer_path("go/interop"));
    let programs = [
        (Command::new(&python), "python/member.py confluent"),
        (Command::new(&python), "python/member.py kafka-python"),
        (Command::new(&python), "python/member.py aiokafka"),
        (Command::new(&go), "franz"),
        (Command::new(&go), "sarama"),
        (Command::new("node"), "node/member.js"),
        (java("java"), "loggos.Member consumer"),
    ];
    let member = |(mut command, arguments): (Command, &str)| {
        command.current_dir(root().join("tests/interop")).env("NODE_PATH", peer_path("node/node_modules"));
        command.args(arguments.split(' ')).args([bootstrap, arguments, TOPIC]);
        command
    };
    let mut kcat = Command::new("kcat");
    kcat.args(["-C", "-u", "-b", bootstrap, "-t", TOPIC, "-X", "check.crcs=true", "-f", "%p %o %s\\n"]);
    programs.into_iter().map(member).chain([kcat]).collect()
}

#[test]
#[ignore = "needs every client and Kafka's tools: make interop"]
fn apache_kafka_tools_and_all_clients_read_a_compacted_log() {
    let server = write_every_shape();
    write_transactions(&server);
    compact(&server);
    let line =
        |record: &serde_json::Value| format!("0 {} {}", record["offset"], record["value"].as_str().unwrap());
    let expected: Vec<String> = records(&server.bootstrap(), TOPIC, 0).iter().map(line).collect();
    assert_eq!(expected.len(), 8, "{expected:?}");
    for mut command in members(&server.bootstrap()) {
        let member = Program::start(&mut command);
        member.wait_for(&expected[7]);
        assert_eq!(
            member.output().lines().filter(|line| line.starts_with("0 ")).collect::<Vec<_>>(),
            expected
        );
    }

    let files: Vec<_> = segments(&server, TOPIC).iter().map(|(path, _)| path.display().to_string()).collect();
    let arguments =
        ["org.apache.kafka.tools.DumpLogSegments", "--print-data-log", "--files", &files.join(",")];
    let dumped = Program::start(java("kafka-tools").args(arguments)).finish();
    assert_eq!(dumped.matches("payload: ").count(), expected.len(), "{dumped}");
    assert!(dumped.contains("count: 0") && dumped.contains("deleteHorizonMs: OptionalLong["), "{dumped}");
    assert!(!dumped.contains("isvalid: false") && !dumped.contains("invalid bytes"), "{dumped}");
}
