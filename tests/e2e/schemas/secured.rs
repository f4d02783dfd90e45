//! The reported situations of a `_schemas` with a past, under `--secure`.

use loggos_harness::Server;
use loggos_harness::schemas::record;
use serde_json::Value::Null;
use serde_json::json;

use super::moving::line;
use super::rights::user;
use crate::support::scratch::Scratch;

#[test]
fn what_another_schema_registry_has_left_is_served_decoded_and_deleted() {
    let (server, dir) = (Server::secured(&[]), Scratch::new());
    let (api, login) = (user(&server, "admin", "--admin"), "--client-config tool.properties");
    dir.ok(&format!("user create tool --admin {}", server.as_server()));
    let reordered =
        r#"{"fields": [{"default": 0, "name": "a", "type": "int"}], "name": "R", "type": "record"}"#;
    let bad_default = r#"{"type":"record","name":"R","fields":[{"name":"b","type":"int","default":null}]}"#;
    let respelled = line("spelled", 1, 4, r#""long""#);
    let lines = [
        line("t-value", 1, 1, reordered),
        line("t-value", 2, 2, bad_default),
        line("soft", 1, 3, r#""int""#).replace(r#""deleted":false"#, r#""deleted":true"#),
        respelled.replace(r#""magic":1"#, r#""magic":0"#),
        respelled,
        (1..=600).map(|n| line("many", n, 10 + n, &record("Many", [format!("f{n}")]))).collect(),
    ];
    dir.ok(&format!("topic create _schemas --partitions 1 -c cleanup.policy=compact {login}"));
    dir.produce(&format!("_schemas -K | {login}"), lines.concat());
    dir.ok(&format!("schema adopt {login}"));

    assert_eq!(api.register("t-value", &record("R", ["a"])), 1, "karapace#89");
    assert_eq!(api.get("/schemas/ids/3")["schema"], r#""int""#, "karapace#170");
    let all = json!(Vec::from_iter(1..=600));
    for request in
        ["GET /subjects/many/versions", "DELETE /subjects/many", "DELETE /subjects/many?permanent=true"]
    {
        assert_eq!(api.ok(request, Null), all, "apicurio-registry#9851");
    }
    api.ok("DELETE /subjects/spelled", Null);
    api.ok("DELETE /subjects/spelled?permanent=true", Null);
    let stored = api.get("/topics/_schemas/records?since=1200");
    let tombstones =
        stored["records"].as_array().expect("a list").iter().filter(|one| one["value"].is_null());
    let keys = tombstones.filter_map(|one| one["key"].as_str());
    assert_eq!(
        keys.filter(|key| key.contains(r#""SCHEMA","subject":"spelled""#)).count(),
        2,
        "schema-registry#4420"
    );

    // The bad default decodes (akhq#392), and alternating versions fill a file
    // (kafka-connect-storage-cloud#520).
    dir.produce(&format!("t {login}"), b"\0\0\0\0\x01\x02\n\0\0\0\0\x02\x04\n".repeat(50));
    dir.run(&format!("load t --to lake --decode {login}"), 0, &["100 records in 2 files\n"]);
}
