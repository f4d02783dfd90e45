//! Registrations without a schema, and those that make an earlier schema the latest, as in Confluent's.

use loggos_harness::schemas::Schemas;
use loggos_harness::{STEADY, Server};
use serde_json::{Value, json};

const REGISTER: &str = "POST /subjects/orders/versions";

#[test]
fn metadata_and_rules_join_the_latest_schema_and_version_minus_one_brings_a_schema_back() {
    let server = Server::start(&STEADY);
    let api = Schemas::of(&server);
    let register = |body: &Value| {
        let response = api.ok(REGISTER, body.clone());
        (response["version"].as_i64().expect("a version"), response["id"].as_i64().expect("an id"))
    };
    let latest = || api.get("/subjects/orders/versions/latest");
    let metadata = json!({ "metadata": { "properties": { "owner": "shop" } } });
    let rules = json!({ "ruleSet": { "domainRules": [{ "name": "check" }] } });

    api.fails(42201, REGISTER, metadata.clone());
    api.ok("PUT /config/orders", json!({ "compatibility": "NONE" }));
    let string = json!({ "schemaType": "JSON", "schema": r#"{"type":"string"}"# });
    assert_eq!([&string, &metadata, &metadata, &rules].map(register), [(1, 1), (2, 2), (2, 2), (3, 3)]);
    for (field, from) in
        [("schema", &string), ("schemaType", &string), ("metadata", &metadata), ("ruleSet", &rules)]
    {
        assert_eq!(latest()[field], from[field], "{field}");
    }
    assert_eq!(api.ok(REGISTER, rules)["schema"], string["schema"]);
    api.fails(42201, "POST /subjects/orders", metadata.clone());

    let number = json!({ "schemaType": "JSON", "schema": r#"{"type":"number"}"# });
    let mut again = string.clone();
    again["version"] = json!(-1);
    assert_eq!([&again, &number, &again, &again].map(register), [(3, 3), (4, 4), (5, 5), (5, 5)]);
    assert_eq!(latest()["metadata"]["properties"], json!({ "owner": "shop", "confluent:version": "5" }));
    assert_eq!(register(&metadata), (5, 5), "a lookup ignores confluent:version");

    register(&json!({ "schemaType": "JSON", "schema": r#"{"type":"boolean"}"# }));
    assert_eq!(latest()["metadata"]["properties"]["confluent:version"], "6");
}
