//! The topic `_schemas`: its protection, compaction, restores and upgrades.

use std::time::Duration;

use loggos_harness::schemas::{Schemas, record};
use loggos_harness::wire::Client;
use loggos_harness::{Addresses, STEADY, Server, eventually, loggos, released_binary};
use serde_json::Value::Null;
use serde_json::json;
use tempfile::TempDir;

use crate::support::scratch::{Scratch, records};
use crate::tiering::fixture::Tiered;

/// With karapace#170.
#[test]
fn the_topic_is_protected_and_compaction_loses_no_id() {
    let mut server = Server::start(&[&STEADY[..], &["--set", "log.cleaner.backoff.ms=100"]].concat());
    let (api, scratch, bootstrap) = (Schemas::of(&server), Scratch::new(), server.bootstrap());
    let topic =
        |line: &str, code, words: &[&str]| scratch.run(&format!("topic {line} -b {bootstrap}"), code, words);
    assert_eq!((api.register("soft", "\"int\""), api.register("hard", "\"long\"")), (1, 2));
    for line in [
        "delete _schemas",
        "alter _schemas -c cleanup.policy=delete",
        "alter _schemas -c unclean.leader.election.enable=true",
        "alter _schemas --partitions 2",
    ] {
        topic(line, 1, &["loggos.schemas.writable=false"]);
    }
    topic("create other -c loggos.schemas.writable=true", 1, &["only for the topic _schemas"]);
    topic("alter _schemas -c segment.ms=1 -c min.cleanable.dirty.ratio=0", 0, &[]);
    for path in ["soft/versions/1", "hard", "hard?permanent=true"] {
        api.ok(&format!("DELETE /subjects/{path}"), Null);
    }
    eventually("the first records are compacted", || {
        api.ok("PUT /config", json!({ "compatibility": "FULL" }));
        std::thread::sleep(Duration::from_millis(100));
        records(&bootstrap, "_schemas", 1)[0]["offset"].as_i64() > Some(1)
    });
    server.kill();
    server.restart();
    let api = Schemas::of(&server);
    assert_eq!(api.get("/schemas/ids/1")["schema"], "\"int\"");
    api.fails(40403, "GET /schemas/ids/2", Null);
    assert_eq!(api.register("hard", "\"long\""), 3);
}

#[test]
fn schemas_survive_a_restore_and_a_lost_id_is_not_given_again() {
    let (store, rarely) = (
        TempDir::with_prefix("loggos-store-").expect("a directory"),
        ["--set", "loggos.tier.snapshot.interval.ms=3600000"],
    );
    let url = store.path().display().to_string();
    let old = Tiered::start(1, Some(&url), &rarely);
    let api = Schemas::of(&old.servers[0]);
    let ids = [api.register("kept", &record("Kept", ["a"])), api.register(":.eu:kept", "\"int\"")];
    api.ok("PUT /config/kept", json!({ "compatibility": "FULL" }));
    let before = api.get("/schemas");
    eventually("an exact snapshot", || {
        loggos(&["tier", "snapshot", "-b", &old.bootstrap()]).status.success()
    });
    let lost = api.register("late", "\"long\"");
    drop(old);

    let new = Tiered::start(1, Some(&url), &rarely);
    let api = Schemas::of(&new.servers[0]);
    assert_eq!(api.get("/subjects"), json!([]));
    Scratch::new().run(
        &format!("restore {url} --force {}", new.servers[0].as_server()),
        0,
        &["Schema ids up to"],
    );
    assert_eq!(api.get("/schemas"), before);
    assert_eq!(api.get("/config/kept")["compatibilityLevel"], "FULL");
    assert_eq!(api.register("kept", &record("Kept", ["a"])), ids[0]);
    assert!(api.register("new", "\"float\"") > lost && api.register(":.eu:new", "\"float\"") > ids[1] + 1);
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_schemas_are_served_while_brokers_of_the_last_release_hold_the_topic() {
    let Some(released) = released_binary() else { return };
    let dir = TempDir::with_prefix("loggos-upgrade-").expect("a directory");
    let first = Server::start(&["--broker-id", "1", "--session-timeout-ms", "4000"]);
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let mut others = ["2", "3"].map(|id| {
        let options = ["--broker-id", id, "--session-timeout-ms", "4000", "--coordinator", &coordinator];
        let mut server = Server::at(&dir.path().join(id), Addresses::free(), Vec::new(), &options);
        server.binary.clone_from(&released);
        server.restart();
        server
    });
    let (api, writable) = (Schemas::of(&first), [("loggos.schemas.writable", "true")]);
    Client::connect(&first).create("_schemas", &[2, 3], &writable);
    assert_eq!(api.register("first", "\"int\""), 1);
    for (id, server) in (2..).zip(&mut others) {
        assert_eq!(api.register(&format!("during{id}"), &record("During", [format!("f{id}")])), id);
        assert_eq!(Schemas::of(server).get("/subjects"), api.get("/subjects"));
        server.stop();
        server.binary = loggos_harness::binary();
        server.restart();
        assert_eq!(Schemas::of(server).get("/subjects"), api.get("/subjects"));
    }
}
