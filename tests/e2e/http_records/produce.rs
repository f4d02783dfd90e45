//! Producing: v2 in its five formats, plain bodies, and what is rejected.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use super::fixture::{Http, NDJSON, Site, column, ok};

#[test]
fn records_are_produced_in_all_formats_and_bad_requests_write_nothing() {
    let site = Site::open(&[]);
    situations(&site);
    a_bad_record_fails_alone(&site.http);
    plain_bodies(&site.http);
    large_requests_are_split_to_fit_the_topic(&site);
    bad_requests(&site.http);

    // An announced length is refused before any of the body is sent.
    let mut socket = TcpStream::connect(site.server.addresses().http).unwrap();
    socket
        .write_all(b"POST /topics/t/records HTTP/1.1\r\nHost: localhost\r\nContent-Length: 16777217\r\n\r\n")
        .unwrap();
    let status = BufReader::new(socket).lines().next().unwrap().unwrap();
    assert!(status.starts_with("HTTP/1.1 413"), "{status}");
}

pub fn situations(site: &Site) {
    a_null_key_is_null_and_not_the_text_null(&site.http);
    a_rejected_record_is_no_200(site);
    schema_formats_are_encoded_and_decoded(&site.http);
}

fn a_null_key_is_null_and_not_the_text_null(http: &Http) {
    let headers = json!([{ "key": "h", "value": "MQ==" }]);
    let records =
        json!([{ "key": null, "value": { "n": 1 }, "headers": headers }, { "key": "k", "value": null }]);
    let reply = ok(http.v2("json", "nulls", &json!({ "records": records })));
    assert_eq!(
        reply["offsets"][1],
        json!({ "partition": 0, "offset": 1, "error_code": null, "error": null })
    );
    ok(http.v2("binary", "nulls/partitions/0", &json!({ "records": [{ "value": "/wA=", "timestamp": 5 }] })));

    let stored = &http.get("/topics/nulls/records")["records"];
    assert_eq!(column(stored, "key"), json!([null, "\"k\"", null]));
    assert_eq!(column(stored, "value"), json!([r#"{"n":1}"#, null, { "hex": "ff00" }]));
    assert_eq!((&stored[0]["headers"], &stored[2]["timestamp"]), (&json!([["h", "1"]]), &json!(5)));

    let read = |format| {
        let accept = format!("application/vnd.kafka.{format}.v2+json");
        ok(http.call("GET", "/topics/nulls/partitions/0/records?offset=0", &[("Accept", &accept)], ""))
    };
    let (as_json, as_binary) = (read("json"), read("binary"));
    assert_eq!(column(&as_json, "value"), json!([{ "n": 1 }, null, "/wA="]));
    assert!(as_json[2]["value_error"].is_string() && as_json[0]["headers"] == headers, "{as_json}");
    assert_eq!(column(&as_binary, "key"), json!([null, "Imsi", null]));
}

fn a_rejected_record_is_no_200(site: &Site) {
    site.run("topic create compacted --partitions 2 --config cleanup.policy=compact");
    let record = |key: Value, partition| json!({ "key": key, "value": 1, "partition": partition });
    let records = [record(json!("a"), 0), record(json!("b"), 1), record(Value::Null, 1)];
    let (status, reply) = site.http.v2("json", "compacted", &json!({ "records": records }));
    assert_eq!((status, column(&reply["offsets"], "offset")), (422, json!([0, 0, null])), "{reply}");
    assert_eq!(column(&reply["offsets"], "error_code"), json!([null, null, 50002]));
    let error = |index: usize| reply["offsets"][index]["error"].to_string();
    assert!(error(1) == "null" && error(2).contains("without key"), "{reply}");
    assert_eq!(
        column(&site.http.get("/topics/compacted/records?partition=1")["records"], "key"),
        json!(["\"b\""])
    );

    // More than one response can name.
    let records =
        Vec::from_iter((0..3_000).map(|number| record(json!((number % 2 == 1).then_some(number)), 0)));
    let reply = site.http.v2("json", "compacted", &json!({ "records": records })).1;
    assert_eq!(
        column(&reply["offsets"], "offset"),
        (1..=1_500).flat_map(|offset| [None, Some(offset)]).collect::<Value>()
    );
    assert_eq!(
        site.http.get("/topics/compacted/partitions/0/offsets"),
        json!({ "beginning_offset": 0, "end_offset": 1_501 })
    );
}

fn schema_formats_are_encoded_and_decoded(http: &Http) {
    let avro = r#"{"type":"record","name":"R","fields":[{"name":"name","type":["null","string"]}]}"#;
    let plain = json!({ "name": "tea" });
    for (format, schema, value) in [
        ("avro", avro, &json!({ "name": { "string": "tea" } })),
        ("protobuf", r#"syntax = "proto3"; message R { string name = 1; }"#, &plain),
        ("jsonschema", r#"{"type":"object"}"#, &plain),
    ] {
        let records = json!([{ "value": value }]);
        let id = ok(http.v2(format, format, &json!({ "value_schema": schema, "records": records })))["value_schema_id"].clone();
        assert_eq!(http.get(&format!("/subjects/{format}-value/versions/1"))["id"], id);
        ok(http.v2(format, format, &json!({ "value_schema_id": id, "records": records })));
        http.lines(format, 0, "text");
        let stored = &http.get(&format!("/topics/{format}/records?decode=true"))["records"];
        assert_eq!(column(stored, "value"), json!([plain, plain, "text"]), "{format}");
        assert!(stored[0]["value_schema_id"] == id && stored[2]["value_error"].is_string(), "{stored}");
    }
    let code = |body: Value| http.v2("avro", "avro", &body).1["error_code"].clone();
    assert_eq!(code(json!({ "records": [{ "value": 1 }] })), 42202);
    assert_eq!(code(json!({ "value_schema": avro, "records": [{ "key": 1 }] })), 42201);
    assert_eq!(code(json!({ "value_schema": avro, "records": [{ "value": 1 }] })), 42203);
    assert_eq!(code(json!({ "value_schema_id": "999", "records": [] })), 42205);
    assert_eq!(code(json!({ "value_schema": "\"int\"", "records": [] })), 42205);
    assert_eq!(column(&http.get("/topics/avro/records")["records"], "offset"), json!([0, 1, 2]));
}

fn a_bad_record_fails_alone(http: &Http) {
    let cases = [
        ("alone", json!({ "value": "x" }), 42203, "the value of record 1"),
        ("alone", json!({ "vlaue": 1 }), 42203, "unknown field"),
        ("alone", json!(7), 42203, "the fields of record 1"),
        ("alone", json!({ "headers": [{ "key": "h", "value": "?" }] }), 42203, "not base64"),
        ("alone", json!({ "partition": 9 }), 40402, "9"),
        ("alone/partitions/0", json!({ "partition": 1 }), 42203, "the path names another"),
    ];
    for (round, (path, bad, code, reason)) in cases.iter().enumerate() {
        let body = json!({ "value_schema": "\"int\"", "records": [{ "value": 1 }, bad, { "value": 2 }] });
        let reply = http.v2("avro", path, &body).1;
        assert_eq!(column(&reply["offsets"], "offset"), json!([2 * round, null, 2 * round + 1]), "{reply}");
        assert_eq!(column(&reply["offsets"], "error_code"), json!([null, 50002, null]));
        assert!(
            reply["error_code"] == *code && reply["offsets"][1]["error"].to_string().contains(reason),
            "{reply}"
        );
    }
    let stored = &http.get("/topics/alone/records?decode=true")["records"];
    assert_eq!(column(stored, "value"), Value::from([1, 2].repeat(cases.len())));
}

fn plain_bodies(http: &Http) {
    let gzip = |plain: &[u8]| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(plain).and_then(|()| encoder.finish()).expect("it fits in memory")
    };
    let packed = [NDJSON, ("Content-Encoding", "gzip")];
    ok(http.call("POST", "/topics/plain/records?key=k%20%C3%A9&header=a=1&header=a=2", &[], "one\nvalue"));
    ok(http.call("POST", "/topics/plain/records", &packed, gzip(b"a\r\n\nb")));
    assert_eq!(http.call("POST", "/topics/plain/records", &packed, gzip(&vec![b'x'; 17 << 20])).0, 413);
    assert_eq!(http.call("POST", "/topics/plain/records", &packed, &gzip(b"c\nd\n")[..20]).0, 400);
    let stored = &http.get("/topics/plain/records")["records"];
    assert_eq!(column(stored, "value"), json!(["one\nvalue", "a", "b"]));
    assert_eq!((&stored[0]["key"], &stored[0]["headers"]), (&json!("k é"), &json!([["a", "1"], ["a", "2"]])));
}

fn large_requests_are_split_to_fit_the_topic(site: &Site) {
    site.run("topic create narrow --partitions 1 --config max.message.bytes=2000");
    let lines: String = (0..50).map(|number| format!("{number:0>200}\n")).collect();
    let body = format!("{lines}{}\nafter", "x".repeat(3_000));
    let (status, reply) = site.http.call("POST", "/topics/narrow/records", &[NDJSON], body);
    let expected: Value = (0..50).map(Value::from).chain([Value::Null, 50.into()]).collect();
    assert_eq!((status, column(&reply["offsets"], "offset")), (422, expected), "{reply}");
    assert_eq!(site.run("consume narrow -e"), lines + "after\n");
}

fn bad_requests(http: &Http) {
    let v2 = [("Content-Type", "application/vnd.kafka.json.v2+json; charset=utf-8")];
    for (path, headers, body, code) in [
        ("/topics/never", &[("Content-Type", "text/plain")][..], "{}", 41501),
        ("/topics/never", &[("Content-Type", "application/vnd.kafka+json")], "{", 42203),
        (
            "/topics/never",
            &[("Content-Type", "application/json")],
            r#"{"records":[{"value":"test"}]}"#,
            41501,
        ),
        ("/topics/never", &v2, "{", 42203),
        ("/topics/never", &v2, r#"{"records":[{"vlaue":1}]}"#, 42203),
        ("/topics/never/records", &v2, "{}", 41501),
        ("/topics/never/records", &[("Content-Encoding", "br")], "", 41501),
        ("/topics/never/records?kye=1", &[], "", 40001),
        ("/topics/never/records?key=%ff", &[], "", 40001),
        ("/topics/a%20b/records", &[], "", 40001),
        ("/topics/plain", &v2, r#"{"records":[{"value":1,"partition":-1}]}"#, 40402),
        ("/topics/plain/partitions/0", &v2, r#"{"records":[{"value":1,"partition":1}]}"#, 42203),
        ("/consumers/group", &[], "", 50101),
        ("/v3/clusters/c/topics/t/records", &[], "", 50101),
    ] {
        let (status, reply) = http.call("POST", path, headers, body);
        assert_eq!((u32::from(status), &reply["error_code"]), (code / 100, &json!(code)), "{path}: {reply}");
    }
    assert_eq!(http.error("/topics/never"), 40401);
    assert_eq!(http.get("/topics/plain/records?since=3&timeout=0")["records"], json!([]));
}
