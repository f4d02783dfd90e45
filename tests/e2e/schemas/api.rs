//! Confluent's API and the situations that were reported against its implementations, on an open server and
//! on a secured one.

use std::net::TcpListener;

use loggos_harness::schemas::{Schemas, record};
use loggos_harness::{STEADY, Server, free_address, http, http_get};
use serde_json::Value::Null;
use serde_json::{Value, json};

use super::rights::user;

#[test]
fn the_api_is_confluents_also_on_a_port_of_its_own() {
    let address = free_address();
    let server = Server::start(&[&STEADY[..], &["--api-listen", &address.to_string()]].concat());
    let api = Schemas::at(address);
    assert_eq!(api.get("/subjects"), json!([]));
    api.fails(40403, "GET /schemas/ids/1", Null);
    assert_eq!(api.get("/config"), json!({ "compatibilityLevel": "BACKWARD" }));
    let topics = loggos_harness::loggos_ok(&["topic", "list", "-b", &server.bootstrap()]);
    assert!(!topics.contains("_schemas"), "only a write creates the topic: {topics}");
    situations(&api);
    assert_eq!(Schemas::of(&server).get("/subjects"), api.get("/subjects"));
    for path in ["/metrics", "/ui/", "/api/topics", "/commands/status"] {
        assert_eq!(http_get(address, path).0, 404, "{path}");
    }
    assert_eq!(http(address, "GET", "/subjects", &[("Host", "evil.example")]).0, 421);
    assert_eq!(api.get("/"), json!({}));
    for (accept, status) in [
        ("application/vnd.schemaregistry.v2+json", 406),
        ("application/vnd.schemaregistry.v2+json, application/json; q=0.5", 200),
        ("text/plain", 200),
    ] {
        assert_eq!(http(address, "GET", "/subjects", &[("Host", "localhost"), ("Accept", accept)]).0, status);
    }
    let foreign_page = [("Host", "localhost"), ("Origin", "https://evil.example")];
    assert_eq!(http(server.addresses().http, "DELETE", "/subjects/life-value", &foreign_page).0, 403);
}

#[test]
fn the_api_is_the_same_under_secure() {
    let server = Server::secured(&[]);
    situations(&user(&server, "admin", "--admin"));
}

fn situations(api: &Schemas) {
    a_subject_from_its_first_version_to_its_hard_deletion(api);
    references_keep_their_targets(api);
    levels_and_modes_apply_per_subject(api);
    each_context_has_its_own_ids(api);
    a_primitive_in_an_object_is_stored_as_its_name(api);
    a_file_is_found_by_its_descriptor(api);
    a_property_added_to_an_open_object_is_explained(api);
    a_recursive_ref_gets_a_verdict(api);
    a_ref_to_a_url_opens_no_connection(api);
    bad_input_is_rejected_clearly(api);
}

fn typed(format: &str, schema: impl ToString) -> Value {
    json!({ "schemaType": format, "schema": schema.to_string() })
}

fn a_subject_from_its_first_version_to_its_hard_deletion(api: &Schemas) {
    let (first, second) = (record("Life", ["a"]), record("Life", ["a", "b"]));
    let id = api.register("life-value", &first);
    let as_python =
        json!({ "schema": first, "references": [], "metadata": null, "ruleSet": null, "future": 1 });
    assert_eq!(api.ok("POST /subjects/life-value/versions?normalize=False", as_python)["id"], id);
    assert_eq!(api.register("other%2Flife", &format!("\u{feff}{}\r\n", first.replace(',', ",\r\n"))), id);
    assert_eq!(api.register("life-value", &second), id + 1);
    let found = api.ok("POST /subjects/life-value", json!({ "schema": first }));
    assert_eq!((&found["version"], &found["schema"]), (&json!(1), &json!(first)));
    assert_eq!(api.get(&format!("/schemas/guids/{}", found["guid"].as_str().expect("a GUID")))["id"], id);
    assert_eq!(api.get(&format!("/schemas/ids/{id}/subjects")), json!(["life-value", "other/life"]));
    assert_eq!(api.get("/subjects/life-value/versions/-1/schema")["fields"][1]["name"], "b");
    assert_eq!(api.get("/schemas?subjectPrefix=life&offset=1&limit=5")[0]["version"], 2);
    api.fails(404, "GET /associations/resources/-/life?resourceType=topic", Null);
    api.fails(40401, "GET /subjects/none/versions", Null);
    api.fails(40402, "GET /subjects/life-value/versions/3", Null);
    api.fails(42202, "GET /subjects/life-value/versions/0", Null);
    api.fails(40403, "POST /subjects/life-value", json!({ "schema": "\"int\"" }));
    api.fails(40901, "POST /subjects/life-value/versions", json!({ "schema": "\"int\"" }));

    api.fails(40407, "DELETE /subjects/life-value/versions/2?permanent=true", Null);
    assert_eq!(api.ok("DELETE /subjects/life-value/versions/latest", Null), 2);
    api.fails(40406, "DELETE /subjects/life-value/versions/2", Null);
    assert_eq!(api.get(&format!("/schemas/ids/{}", id + 1))["schema"], second);
    assert_eq!(api.get("/subjects/life-value/versions"), json!([1]));
    api.fails(40405, "DELETE /subjects/life-value?permanent=true", Null);
    assert_eq!(api.ok("DELETE /subjects/life-value", Null), json!([1]));
    api.fails(40404, "DELETE /subjects/life-value", Null);
    assert_eq!(api.get("/subjects?deletedOnly=true"), json!(["life-value"]));
    assert_eq!(api.ok("DELETE /subjects/life-value?permanent=true", Null), json!([1, 2]));
    api.fails(40401, "GET /subjects/life-value/versions?deleted=true", Null);
    api.fails(40403, &format!("GET /schemas/ids/{}", id + 1), Null);
    assert_eq!(api.register("life-value", &second), id + 2, "an id is never given again");
}

fn references_keep_their_targets(api: &Schemas) {
    api.register("address", &record("Address", ["zip"]));
    let schema = r#"{"type":"record","name":"User","fields":[{"name":"home","type":"Address"}]}"#;
    let body = |version: i32| json!({ "schema": schema, "references": [{ "name": "Address", "subject": "address", "version": version }] });
    api.fails(42201, "POST /subjects/user/versions", json!({ "schema": schema }));
    api.fails(42201, "POST /subjects/user/versions", body(2));
    let id = api.ok("POST /subjects/user/versions", body(-1))["id"].take();
    assert_eq!(api.get(&format!("/schemas/ids/{id}"))["references"], body(1)["references"]);
    assert_eq!(api.get("/subjects/address/versions/1/referencedby"), json!([id]));
    api.fails(42206, "DELETE /subjects/address", Null);
    api.ok("DELETE /subjects/user", Null);
    api.ok("DELETE /subjects/address", Null);
    api.fails(42206, "DELETE /subjects/address?permanent=true", Null);
}

fn levels_and_modes_apply_per_subject(api: &Schemas) {
    api.register("level", "\"int\"");
    api.fails(40408, "GET /config/level", Null);
    api.fails(42203, "PUT /config/level", json!({ "compatibility": "SIDEWAYS" }));
    api.fails(42205, "PUT /config/level", json!({ "alias": "other" }));
    api.fails(42205, "PUT /config/level", json!({ "validateFields": true }));
    api.fails(42201, "POST /subjects/moved/versions", json!({ "schema": record("a-b.R", ["a"]) }));
    api.ok("PUT /config/moved", json!({ "validateNewSchemas": false, "validateFields": false }));
    api.register("moved", &record("a-b.R", ["a"]));
    let check = || {
        api.ok(
            "POST /compatibility/subjects/level/versions/latest?verbose=true",
            json!({ "schema": "\"long\"" }),
        )
    };
    assert_eq!(check(), json!({ "is_compatible": true, "messages": [] }));
    assert_eq!(
        api.ok("PUT /config/level", json!({ "compatibility": "FULL" })),
        json!({ "compatibility": "FULL" })
    );
    assert_eq!(check()["is_compatible"], false);
    assert_eq!(api.ok("DELETE /config/level", Null)["compatibilityLevel"], "FULL");
    assert_eq!(api.get("/config/level?defaultToGlobal=true")["compatibilityLevel"], "BACKWARD");

    api.fails(42204, "PUT /mode/level", json!({ "mode": "CLOSED" }));
    api.ok("PUT /mode/level", json!({ "mode": "READONLY" }));
    api.fails(42205, "POST /subjects/level/versions", json!({ "schema": "\"long\"" }));
    let id = api.register("level", "\"int\"");
    api.fails(42205, "PUT /mode/level", json!({ "mode": "IMPORT" }));
    api.ok("PUT /mode/level?force=true", json!({ "mode": "IMPORT" }));
    api.fails(
        42205,
        "POST /subjects/level/versions",
        json!({ "schema": "\"bytes\"", "id": id, "version": 7 }),
    );
    api.ok("POST /subjects/level/versions", json!({ "schema": "\"bytes\"", "id": 500, "version": 7 }));
    api.ok("DELETE /mode/level", Null);
    assert_eq!(api.register("level", "[\"bytes\",\"null\"]"), 501);
    assert_eq!(api.get("/subjects/level/versions"), json!([1, 7, 8]));
}

fn each_context_has_its_own_ids(api: &Schemas) {
    assert_eq!(api.register(":.eu:orders-value", "\"double\""), 1);
    assert_eq!(api.get("/contexts"), json!([".", ".eu"]));
    assert_eq!(api.get("/schemas/ids/1?subject=:.eu:")["schema"], "\"double\"");
    assert_eq!(api.get("/contexts/.eu/subjects/orders-value/versions/1")["subject"], ":.eu:orders-value");
    assert_eq!(api.get("/schemas/ids/1?subject=orders-value")["schema"], "\"double\"");
    assert_ne!(api.get("/schemas/ids/1")["schema"], "\"double\"");
}

/// redpanda#4970
fn a_primitive_in_an_object_is_stored_as_its_name(api: &Schemas) {
    let id = api.register("primitive", r#"{"type":"string"}"#);
    assert_eq!(api.get(&format!("/schemas/ids/{id}"))["schema"], "\"string\"");
}

/// schema-registry#3279 and #3477
fn a_file_is_found_by_its_descriptor(api: &Schemas) {
    let file = "syntax = \"proto3\";\npackage shop;\n// An order.\nmessage Order { Item item = 2; string id = 1; map<string, int32> counts = 3; }\nmessage Item { int32 n = 1; }\n";
    let id = api.ok("POST /subjects/file/versions", typed("PROTOBUF", file))["id"].take();
    let descriptor = api.get(&format!("/schemas/ids/{id}?format=serialized"))["schema"].take();
    for line in ["POST /subjects/file", "POST /subjects/file/versions"] {
        assert_eq!(api.ok(line, typed("PROTOBUF", descriptor.as_str().expect("base64")))["id"], id, "{line}");
    }
}

/// schema-registry#1458
fn a_property_added_to_an_open_object_is_explained(api: &Schemas) {
    let with = |properties: Value| typed("JSON", json!({ "type": "object", "properties": properties }));
    let wider = with(json!({ "a": { "type": "string" }, "b": { "type": "string" } }));
    api.ok("POST /subjects/open/versions", with(json!({ "a": { "type": "string" } })));
    let message = api.fails(40901, "POST /subjects/open/versions", wider.clone());
    assert!(message.contains("additionalProperties"), "{message}");
    api.ok("PUT /config/open", json!({ "compatibilityPolicy": "LENIENT" }));
    api.ok("POST /subjects/open/versions", wider);
}

/// schema-registry#3779
fn a_recursive_ref_gets_a_verdict(api: &Schemas) {
    let tree = |leaf: &str| {
        typed(
            "JSON",
            json!({ "type": "object", "properties": { "child": { "$ref": "#" }, "leaf": { "type": leaf } } }),
        )
    };
    api.ok("POST /subjects/tree/versions", tree("integer"));
    api.ok("POST /subjects/tree/versions", tree("number"));
    api.fails(40901, "POST /subjects/tree/versions", tree("string"));
}

/// apicurio-registry#9264
fn a_ref_to_a_url_opens_no_connection(api: &Schemas) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/other.json", listener.local_addr().expect("an address"));
    api.fails(42201, "POST /subjects/remote/versions", typed("JSON", json!({ "$ref": url })));
    listener.set_nonblocking(true).expect("a socket");
    assert!(listener.accept().is_err());
}

fn bad_input_is_rejected_clearly(api: &Schemas) {
    let nested = format!("{}\"int\"{}", r#"{"type":"array","items":"#.repeat(5000), "}".repeat(5000));
    let large = format!(r#"{{"type":"enum","name":"E","symbols":["A"],"doc":"{}"}}"#, "x".repeat(1_000_000));
    for (code, body) in [
        (400, json!([1])),
        (400, json!({ "schema": { "type": "string" } })),
        (400, json!({ "schema": "\"int\"", "metadata": 5 })),
        (42201, json!({})),
        (42201, typed("XML", "<a/>")),
        (42201, typed("AVRO", "{")),
        (42201, typed("PROTOBUF", "message {")),
        (42201, typed("AVRO", nested)),
        (42209, typed("AVRO", large)),
        (42209, json!({ "schema": "\"int\"", "ignored": vec![json!({ "a": 0 }); 6000] })),
        (42209, json!({ "schema": "\"int\"", "metadata": { "a": vec![json!({ "a": 0 }); 1000] } })),
        (42209, json!({ "schema": "\"int\"", "metadata": { "properties": { "a": "x".repeat(300_000) } } })),
    ] {
        api.fails(code, "POST /subjects/bad/versions", body);
    }
    api.fails(42208, "POST /subjects/a%0Ab/versions", typed("AVRO", "\"int\""));
    api.fails(40401, "GET /subjects/bad/versions", Null);
}
