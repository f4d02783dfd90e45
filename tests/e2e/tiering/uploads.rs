//! Uploads and eviction, on leaders, followers and new replicas.

use loggos_harness::wire::Client;
use loggos_harness::{Server, eventually};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_registry::clock;

use super::fixture::{EAGER, EARLIEST_LOCAL, LATEST, Tiered, local_bytes, value};
use crate::support::requests::written;

mod system_tests {
    use super::*;

    #[test]
    fn existing_records_all_go_up_when_tiering_is_enabled() {
        let tiered = Tiered::lone(&["--set", "remote.log.manager.copy.max.bytes.per.second=20000000"]);
        tiered.cli("topic create old -p 1 -c remote.storage.enable=false -c segment.bytes=300000");
        let end = tiered.produce("old", 9_000);
        assert!(tiered.objects("parts").is_empty());
        tiered.alter("old", "remote.storage.enable=true local.retention.ms=1");
        tiered.wait_until_evicted("old");
        assert_eq!(tiered.objects("parts").len(), 2, "parts are full, whatever the segments are");
        tiered.assert_history("old", 0..end);
    }

    #[test]
    fn every_replica_evicts_and_a_new_one_copies_only_the_tail() {
        let mut tiered = Tiered::lone(&["--broker-id", "1"]);
        let coordinator = tiered.servers[0].addresses().coordinator.expect("a combined server").to_string();
        for id in ["2", "3"] {
            let options = ["--broker-id", id, "--coordinator", &coordinator, "--tier", &tiered.url];
            tiered.servers.push(Server::start(&[&options[..], &EAGER].concat()));
        }
        let configs = [("segment.bytes", "250000"), ("min.insync.replicas", "1")];
        Client::connect(&tiered.servers[0]).create("events", &[1, 2], &configs);
        tiered.produce("events", 300);
        // It catches up later, and so rolls at other offsets.
        tiered.servers[1].stop();
        tiered.produce("events", 300);
        tiered.alter("events", "segment.bytes=100000000 local.retention.ms=1");
        tiered.servers[1].restart();
        let evicted = tiered.produce("events", 100);
        tiered.wait_until_in_sync("events", 2);
        tiered.wait_until_evicted("events");
        let holds_at_most = |tiered: &Tiered, bytes| {
            eventually("all replicas have evicted", || {
                tiered.running().all(|server| local_bytes(server, "events") <= bytes)
            });
        };
        holds_at_most(&tiered, 0);

        // The new replica needs no store.
        tiered.alter("events", "remote.log.copy.disable=true");
        let end = tiered.produce("events", 100);
        let away = format!("{}.away", tiered.url);
        std::fs::rename(&tiered.url, &away).expect("unmounted");
        tiered.cli("topic reassign events --brokers 3 --replication-factor 1");
        eventually("the partition has moved", || tiered.leader("events") == 2);
        assert_eq!(tiered.offset("events", EARLIEST_LOCAL), evicted);
        holds_at_most(&tiered, 110_000);
        std::fs::rename(&away, &tiered.url).expect("mounted");
        tiered.assert_history("events", 0..end);

        tiered.alter("events", "remote.log.copy.disable=false");
        let mut client = Client::connect(&tiered.servers[2]);
        (0..20).for_each(|_| written(&mut client, "events", 1));
        eventually("they are committed", || tiered.offset("events", LATEST) >= end + 20);
        tiered.wait_until_evicted("events");
        holds_at_most(&tiered, 0);
    }
}

#[test]
fn a_compacted_topic_stays_local_and_is_uploaded_anew() {
    let tiered = Tiered::lone(&[]);
    tiered.create("table", "cleanup.policy=compact max.compaction.lag.ms=1000");
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for value in (0..100).map(value) {
        let (key, value) = (Some(&b"key"[..]), Some(value.as_bytes()));
        builder.push(&RecordView { timestamp: clock::now(), key, value, headers: &[] });
    }
    let (leader, batch) = (&tiered.servers[tiered.leader("table")], builder.build().to_bytes());
    eventually("the batch is written", || Client::connect(leader).produce("table", batch.clone()).is_none());
    eventually("a part has only the last value", || {
        let parts = tiered.objects("parts").into_iter().filter_map(|part| part.metadata().ok());
        parts.map(|part| part.len()).any(|len| (1_000..5_000).contains(&len))
    });
    assert_eq!(tiered.offset("table", EARLIEST_LOCAL), 0);
    tiered.assert_history("table", 99..100);
}
