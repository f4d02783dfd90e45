//! Decoded records, searches in them, and the pages of schemas.

use std::io::{BufRead, BufReader};

use loggos_harness::DEADLINE;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer};
use serde_json::json;

use super::fixture::{Api, column, standalone, start};

const MARKUP: &str = "<img src=x onerror=alert(1)>";

fn avro_string(text: &str) -> Vec<u8> {
    [&[2 * text.len() as u8], text.as_bytes()].concat()
}

/// Fills the topic `typed` with records of every format, and with some that can't be decoded.
pub fn decode_and_search(api: &Api) {
    api.topic("typed", 1, 0);
    let order = |more: &str| {
        let fields = format!(r#"{{"name":"city","type":"string","doc":"{MARKUP}"}}{more}"#);
        format!(r#"{{"type":"record","name":"Order","fields":[{fields}]}}"#)
    };
    let first = api.register("typed-value", "AVRO", &order(""));
    let second = api.register("typed-value", "AVRO", &order(r#",{"name":"n","type":"int","default":0}"#));
    let key = api.register("typed-key", "AVRO", r#""string""#);
    let proto = api.register("a%2F..%3Cb%3E", "PROTOBUF", "syntax = \"proto3\";\nmessage P { int32 n = 1; }");
    let plain = api.register("plain", "JSON", r#"{"type":"object"}"#);
    let values = [
        [&first[..], &avro_string(MARKUP)].concat(),
        [&second[..], &avro_string("Köln"), &[14]].concat(),
        [&proto[..], &[0, 8, 7]].concat(),
        [&plain[..], br#"{"n": 8}"#].concat(),
        [&first[..], &[100]].concat(),
        vec![0, 0, 0, 3, 0, 1, 2],
    ];
    let (producer, keys) =
        (api.producer(&[]), [[&key[..], &avro_string("k1")].concat(), 7_i64.to_be_bytes().into()]);
    for (index, value) in values.iter().enumerate() {
        producer.send(BaseRecord::to("typed").key(&keys[index.min(1)]).payload(value)).expect("queued");
    }
    let header = OwnedHeaders::new().insert(Header { key: "__value_schema_id", value: Some(&first) });
    producer
        .send(BaseRecord::<(), _>::to("typed").payload(&avro_string("Oslo")).headers(header))
        .expect("queued");
    producer.flush(DEADLINE).expect("delivered");

    let all = &api.get("topics/typed/records?from=oldest&columns=$.n")["records"];
    let city = format!(r#"{{"city":"{MARKUP}"}}"#);
    let decoded = json!([
        city,
        r#"{"city":"Köln","n":7}"#,
        r#"{"n":7}"#,
        r#"{"n":8}"#,
        null,
        null,
        r#"{"city":"Oslo"}"#
    ]);
    assert_eq!(column(all, "value_decoded"), decoded);
    assert_eq!(all[4]["value_error"], "the data ends before its schema does");
    assert_eq!(all[5]["value_error"], "schema 768 is not registered");
    assert_eq!(
        [&all[0]["key_decoded"], &all[1]["key_integer"], &all[2]["columns"]["$.n"]],
        ["\"k1\"", "7", "7"]
    );
    assert!(all[1].get("key_error").is_none() && all[4]["value_encoding"] == "base64");
    for (query, expected) in [
        ("where=$.n%3D7", json!([2, 1])),
        ("text=city", json!([6, 1, 0])),
        ("key=k1", json!([0])),
        ("key=7&where=$.city", json!([1])),
        ("text=city&raw", json!([])),
    ] {
        assert_eq!(
            column(&api.get(&format!("topics/typed/records?{query}"))["records"], "offset"),
            expected,
            "{query}"
        );
    }
}

#[test]
fn records_are_decoded_and_schemas_are_compared_and_all_stays_text() {
    let (server, api) = start(&[]);
    assert_eq!(api.get("schemas")["subjects"], json!([]));
    decode_and_search(&api);
    let (_console, alone) = standalone(server.bootstrap());
    assert_eq!(alone.get("topics/typed/records/0/2")["value_decoded"], r#"{"n":7}"#);

    // Exports and copies keep the bytes.
    let export = api.text("/api/topics/typed/records?format=jsonl&where=$.n%3D8");
    assert!(export.lines().count() == 1 && !export.contains("decoded"), "{export}");
    api.post("topics/typed/resend", json!({ "to": "copy", "where": "$.n = 8" }));
    assert_eq!(api.get("topics/copy/records/0/0")["value"], api.get("topics/typed/records/0/3")["value"]);

    assert_eq!(column(&alone.get("schemas?q=typed")["subjects"], "version"), json!([1, 2]));
    let subject = api.get("schemas/subject?name=typed-value");
    assert_eq!([&subject["version"], &subject["against"]], [2, 1]);
    let added = json!({ "change": "added", "line": "      \"name\": \"n\"," });
    assert!(subject["difference"].as_array().unwrap().contains(&added), "{subject}");
    assert_eq!(api.get("schemas/subject?id=4")["subject"], "a/..<b>");
    for missing in ["name=none", "name=typed-value&against=9", "id=99"] {
        assert_eq!(api.request(&format!("/ui/schemas/subject?{missing}"), None).0, 404, "{missing}");
    }
    for page in ["topics/typed/records", "topics/typed/records/0/0", "schemas/subject?name=typed-value"] {
        let page = api.text(&format!("/ui/{page}"));
        assert!(page.contains("&lt;img src=x") && !page.contains("<img src=x"), "{page}");
    }
    assert!(api.text("/ui/topics/typed/records/0/4").contains("Not decoded: the data ends"));

    // A tail learns of a schema that is newer than itself.
    let url = format!("{}/api/topics/typed/records?format=tail&text=fresh", alone.url);
    let agent = ureq::Agent::config_builder().proxy(None).timeout_global(Some(DEADLINE)).build().new_agent();
    let events = BufReader::new(agent.get(url).call().unwrap().into_body().into_reader());
    let late = api.register("late", "AVRO", r#"{"type":"enum","name":"E","symbols":["FRESH"]}"#);
    let producer = api.producer(&[]);
    producer.send(BaseRecord::<(), _>::to("typed").payload(&[&late[..], &[0]].concat())).unwrap();
    producer.flush(DEADLINE).unwrap();
    assert!(
        events.lines().map(Result::unwrap).find(|line| line.starts_with("data:")).unwrap().contains("FRESH")
    );
}
