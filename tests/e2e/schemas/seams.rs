//! Records over HTTP, validation and a typed load on a secured cluster, with transactions and compaction,
//! while leaders are killed and their disks fail.

use std::collections::BTreeMap;
use std::fs;

use loggos_client::{Message, Security, TransactionalConfig, TransactionalProducer};
use loggos_harness::schemas::record;
use loggos_harness::{Server, eventually};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::cluster::{Cluster, insist, leader_in_sync};
use crate::support::faulty_disk::Fault;
use crate::support::load::visible;

/// The decoded `n` of each key's last record. The records must be in order.
fn table(records: &[Value]) -> BTreeMap<String, i64> {
    assert!(
        records.is_sorted_by(|one, next| one["offset"].as_i64() < next["offset"].as_i64()),
        "{records:?}"
    );
    let entry = |record: &Value| Some((record["key"].as_str()?.to_owned(), record["value"]["n"].as_i64()?));
    records.iter().map(|record| entry(record).unwrap_or_else(|| panic!("not decoded: {record}"))).collect()
}

#[test]
fn polls_and_a_typed_load_get_every_committed_record_through_a_kill() {
    ledger(&[None]);
}

#[test]
#[ignore = "takes a minute: make chaos"]
fn chaos_of_polls_and_a_typed_load() {
    ledger(&[
        None,
        Some(Fault::Failed),
        Some(Fault::Hung),
        None,
        Some(Fault::FailedSyncs),
        Some(Fault::Hung),
    ]);
}

/// Each fault brings a new schema version; `None` is a kill.
fn ledger(faults: &[Option<Fault>]) {
    let Cluster { servers, disks, apis, dir } = &mut Cluster::start(true);
    dir.ok("topic create ledger --partitions 1 --replication-factor 3 --client-config admin.properties \
        -c cleanup.policy=compact -c segment.ms=100 -c min.cleanable.dirty.ratio=0 \
        -c confluent.value.schema.validation=true -c loggos.schema.validation=payload");
    let load = dir.start(
        "load ledger --to lake --decode --format jsonl --follow --max-seconds 1 --client-config admin.properties",
    );
    let (runtime, mut rng) = (tokio::runtime::Runtime::new().expect("a runtime"), SmallRng::seed_from_u64(0));
    let bootstrap = servers.iter().map(Server::bootstrap).collect::<Vec<_>>().join(",");
    let security = Security::from_file(dir.path("admin.properties")).expect("a login");
    let producer =
        TransactionalProducer::init_with_security(TransactionalConfig::new(&bootstrap, "id"), security);
    let mut producer = runtime.block_on(producer).expect("an epoch");
    let (mut expected, mut polled, mut from) = (BTreeMap::new(), Vec::new(), "since=beginning".to_owned());
    let mut write_and_poll = |round: usize| {
        let schema = record("Entry", ["n".to_owned(), format!("extra{round}")]);
        let mut id = 0;
        for n in 0..10 {
            let key = format!("http-{round}-{}", n % 3);
            let records = json!([{ "key": key, "value": { "n": n } }]);
            let body = json!({ "key_schema": r#""string""#, "value_schema": schema, "records": records });
            id = insist(apis, &mut rng, "POST /topics/ledger", &body)["value_schema_id"]
                .as_u64()
                .expect("an id");
            expected.insert(key, n);
        }
        for (key, commits) in [(format!("aborted-{round}"), false), (format!("committed-{round}"), true)] {
            let message =
                Message { key: Some(key.clone().into()), ..Message::of(vec![0, 0, 0, 0, id as u8, 2, 0]) };
            runtime.block_on(async {
                producer
                    .queue(&"ledger".into(), None, message)
                    .await
                    .expect("queued")
                    .await
                    .expect("written");
                if commits { producer.commit().await } else { producer.abort().await }.expect("ended");
            });
            expected.extend(commits.then_some((key, 1)));
        }
        eventually("the polls have all committed records", || {
            let line = format!("GET /topics/ledger/records?decode=true&max_bytes=600&{from}");
            let page = insist(apis, &mut rng, &line, &Value::Null);
            polled.extend_from_slice(page["records"].as_array().expect("a list"));
            from = format!("after={}", page["cursor"].as_str().expect("a cursor"));
            table(&polled) == expected
        });
    };
    write_and_poll(0);
    for (round, fault) in faults.iter().enumerate() {
        let victim = leader_in_sync(servers, apis, if round % 2 == 0 { "ledger" } else { "_schemas" });
        match fault {
            None => servers[victim].kill(),
            Some(fault) => disks[victim].inject(*fault, "/broker/"),
        }
        write_and_poll(round + 1);
        match fault {
            None => servers[victim].restart(),
            Some(_) => disks[victim].heal(),
        }
    }
    let loaded = |lake: &str| {
        let text: String = visible(&dir.path(lake), "jsonl").iter().flat_map(fs::read_to_string).collect();
        table(&text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect::<Vec<_>>())
    };
    eventually("the load has all committed records", || loaded("lake") == expected);
    load.signal(Signal::TERM);
    load.ends(0, &[]);
    eventually("the first record is compacted", || {
        insist(apis, &mut rng, "GET /topics/ledger/records", &Value::Null)["records"][0]["offset"].as_i64()
            > Some(0)
    });
    dir.ok("load ledger --to compacted --decode --format jsonl --client-config admin.properties");
    assert_eq!(loaded("compacted"), expected);
}
