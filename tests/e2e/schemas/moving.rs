//! A `_schemas` that another schema registry has written.

use loggos_harness::schemas::{Schemas, record};
use loggos_harness::{STEADY, Server, eventually, loggos_ok};
use serde_json::Value::Null;
use serde_json::json;

use crate::support::scratch::Scratch;

/// A record of Confluent's, as a line for `loggos produce`.
pub fn line(subject: &str, version: i32, id: i32, schema: &str) -> String {
    let key = format!(r#"{{"keytype":"SCHEMA","subject":"{subject}","version":{version},"magic":1}}"#);
    let value =
        json!({ "subject": subject, "version": version, "id": id, "schema": schema, "deleted": false });
    format!("{key}|{value}\n")
}

/// With karapace#89 and akhq#392.
#[test]
fn migrate_brings_the_schemas_along_with_their_ids_and_adopt_opens_them() {
    let (old, new, scratch) = (Server::start(&STEADY), Server::start(&STEADY), Scratch::new());
    let (from, to, api) = (old.bootstrap(), new.bootstrap(), Schemas::of(&new));
    let reordered =
        r#"{"fields": [{"default": 0, "name": "a", "type": "int"}], "name": "Order", "type": "record"}"#;
    let bad_default = r#"{"type":"record","name":"Old","fields":[{"name":"a","type":"int","default":null}]}"#;
    let lines = [
        line("orders-value", 1, 41, reordered),
        line("old-value", 1, 42, bad_default),
        line("twice-value", 1, 42, "\"int\""),
        r#"{"keytype":"CONFIG","subject":null,"magic":0}|{"compatibilityLevel":"FULL"}"#.to_owned() + "\n",
        "not|JSON\n".to_owned(),
    ];
    scratch.ok(&format!("topic create _schemas --partitions 1 -c cleanup.policy=compact -b {from}"));
    scratch.produce(&format!("_schemas -K | -b {from}"), lines.concat());
    let migrate = |step: &str, words: &[&str]| {
        scratch.run(&format!("migrate {step} --from {from} --to {to}"), 0, words)
    };
    migrate("plan", &["the schemas in _schemas"]);
    migrate("promote --quiet-for 100ms", &["loggos schema adopt"]);

    assert_eq!(api.get("/schemas/ids/41")["schema"], reordered);
    assert_eq!(api.register("orders-value", &record("Order", ["a"])), 41);
    assert_eq!(api.register("old-value", bad_default), 42);
    assert_eq!(api.get("/schemas/ids/42?subject=twice-value")["schema"], "\"int\"");
    assert_eq!(api.get("/config")["compatibilityLevel"], "FULL");
    let second = json!({ "schema": record("Order", ["a", "b"]) });
    assert!(api.fails(42205, "POST /subjects/orders-value/versions", second.clone()).contains("adopt"));
    scratch.run(&format!("schema adopt -b {to}"), 1, &["id 42 has two schemas", "1 unknown or broken"]);
    scratch.run(&format!("schema adopt --force -b {to}"), 0, &["3 versions in 3 subjects", "start after 42"]);
    assert_eq!(api.ok("POST /subjects/orders-value/versions", second)["id"], 43);
    migrate("promote --quiet-for 100ms", &["promoted before"]);

    migrate("reverse --quiet-for 100ms", &["returned"]);
    assert_eq!(Schemas::of(&old).get("/subjects/orders-value/versions/2")["id"], 43);
    api.fails(42205, "DELETE /subjects/orders-value", Null);

    scratch.ok(&format!("topic delete _schemas -b {to}"));
    eventually("the schemas of a deleted topic are gone", || {
        api.send("GET /subjects", Null) == (200, json!([]))
    });
}

#[test]
fn a_mirror_names_the_schemas_that_it_leaves_and_another_topics_id_is_ambiguous() {
    let (live, analysis, scratch) = (Server::start(&STEADY), Server::start(&STEADY), Scratch::new());
    let (from, to) = (live.bootstrap(), analysis.bootstrap());
    assert_eq!(Schemas::of(&live).register("views-value", &record("View", ["millis"])), 1);
    assert_eq!(Schemas::of(&analysis).register("invoices-value", &record("Invoice", ["cents"])), 1);
    scratch.produce(&format!("views --encode -b {from}"), r#"{"millis":250}"#);

    for flags in ["--topics views", "--prefix eu."] {
        let mirror = format!("mirror --from {from} --to {to} --once {flags}");
        scratch.run(&mirror, 0, &["left behind: the schemas", "--schema-registry"]);
    }
    for flags in ["--decode", "--decode --json", "--where millis=250"] {
        scratch.run(&format!("consume views -e {flags} -b {to}"), 0, &["its id is ambiguous"]);
    }

    // The target's own topic `views` gives the id another meaning than the copy `eu.views` has for it.
    assert_eq!(Schemas::of(&analysis).register("views-value", &record("Invoice", ["cents"])), 1);
    scratch.run(&format!("consume eu.views -e --decode -b {to}"), 0, &["its id is ambiguous"]);

    let registry = format!("http://{}", live.addresses().http);
    for topic in ["views", "eu.views"] {
        let line =
            loggos_ok(&["consume", topic, "-e", "--decode", "-J", "--schema-registry", &registry, "-b", &to]);
        assert!(line.contains(r#"{"millis":250}"#) && !line.contains("value_error"), "{line}");
    }
}

#[test]
fn inlined_references_and_the_global_context_work_as_in_confluents_registry() {
    let server = Server::start(&STEADY);
    let api = Schemas::of(&server);
    let address = record("Address", ["zip"]);
    let order =
        |to: &str| format!(r#"{{"type":"record","name":"Order","fields":[{{"name":"to","type":{to}}}]}}"#);
    api.register("address", &address);
    let references = json!([{ "name": "Address", "subject": "address", "version": 1 }]);
    api.ok(
        "POST /subjects/orders/versions",
        json!({ "schema": order("\"Address\""), "references": references }),
    );

    assert_eq!(api.ok("POST /subjects/orders", json!({ "schema": order(&address) }))["id"], 2);
    assert_eq!(api.register("orders", &order(&address)), 2);
    api.fails(40403, "POST /subjects/orders", json!({ "schema": order(&record("Address", ["other"])) }));
    assert!(api.get("/schemas/ids/2?format=resolved")["schema"].to_string().contains("zip"));

    api.register(":.eu:orders", &address);
    for (scope, level) in [("", "NONE"), ("/:.__GLOBAL:", "FULL"), ("/:.eu:", "FORWARD")] {
        api.ok(&format!("PUT /config{scope}"), json!({ "compatibility": level }));
        let notes = loggos_ok(&["schema", "adopt", "--dry-run", "--bootstrap", &server.bootstrap()]);
        assert_eq!(notes.contains(r#"the context :.eu: take the level "NONE""#), scope.is_empty(), "{notes}");
        assert_eq!(api.get("/config/:.eu:orders?defaultToGlobal=true")["compatibilityLevel"], level);
        assert_eq!(api.get("/config/orders?defaultToGlobal=true")["compatibilityLevel"], "NONE");
    }
}
