//! `loggos load --decode`.

use std::fs;
use std::process::Command;

use loggos_client::{ClusterConfig, Message, Producer, ProducerConfig};
use loggos_harness::{eventually, free_address};
use loggos_protocol::ids::Timestamp;
use loggos_schema::{Format, Guid, JsonEncoding, Schema, SchemaId, Strictness, VALUE_HEADER};
use rustix::process::Signal;
use serde_json::Value;

use crate::http_records::fixture::Site;
use crate::support::load::{has_module, python, visible};
use crate::support::scratch::Scratch;

const FIRST: &str = r#"{"name":"id","type":"int"},{"name":"note","type":["null","string"]},
    {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}},
    {"name":"items","type":{"type":"array","items":{"type":"record","name":"Item","fields":[
        {"name":"sizes","type":{"type":"array","items":["null","float"]}}]}}}"#;
/// It widens `id` and `price`, renames `note`, and adds fields.
const SECOND: &str = r#"{"name":"id","type":"long"},{"name":"remark","aliases":["note"],"type":["null","string"]},
    {"name":"price","type":{"type":"fixed","name":"P","size":16,"logicalType":"decimal","precision":38,"scale":2}},
    {"name":"items","type":{"type":"array","items":{"type":"record","name":"Item","fields":[
        {"name":"sizes","type":{"type":"array","items":["null","double"]}},
        {"name":"tags","type":{"type":"map","values":"boolean"}}]}}},
    {"name":"at","type":{"type":"long","logicalType":"local-timestamp-millis"}},
    {"name":"day","type":{"type":"int","logicalType":"date"}},
    {"name":"time","type":{"type":"int","logicalType":"time-millis"}}"#;
/// It drops fields, changes the type of `price`, and adds an enum, a union and recursion.
const THIRD: &str = r#"{"name":"id","type":"long"},{"name":"price","type":"string"},
    {"name":"state","type":{"type":"enum","name":"State","symbols":["NEW","DONE"]}},
    {"name":"payer","type":["null","long","bytes"]},{"name":"parent","type":["null","Order"]}"#;
const PROTOBUF: &str = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto";
    message Click { uint64 count = 1; repeated string tags = 2; map<int32, double> scores = 3;
        google.protobuf.Timestamp at = 4; }"#;
const JSON: &str =
    r#"{"type":"object","properties":{"n":{"type":"integer"},"m":{"type":"number"},"any":{}}}"#;

/// A registered schema.
struct Writer(SchemaId, Schema);

impl Writer {
    fn new(site: &Site, subject: &str, format: Format, text: &str) -> Self {
        let id = site.http.register(subject, format.name(), text)["id"].as_i64().expect("an id");
        Self(SchemaId::Id(id as i32), Schema::parse(format, text, &[], Strictness::Strict).expect("valid"))
    }

    /// Each has a subject of its own, since not all are compatible.
    fn order(site: &Site, subject: &str, fields: &str) -> Self {
        Self::new(
            site,
            subject,
            Format::Avro,
            &format!(r#"{{"type":"record","name":"Order","fields":[{fields}]}}"#),
        )
    }

    fn payload(&self, json: &str) -> Vec<u8> {
        self.1.encode(&[], json, JsonEncoding::Plain).expect("it fits")
    }

    fn framed(&self, payload: &[u8]) -> Vec<u8> {
        [&self.0.framing(self.1.format(), &[]), payload].concat()
    }

    fn message(&self, json: &str) -> Message {
        Message::of(self.framed(&self.payload(json)))
    }
}

async fn send(site: &Site, topic: &str, messages: impl IntoIterator<Item = Message>) {
    let mut config = ProducerConfig::default();
    config.cluster.bootstrap = ClusterConfig::new(&site.server.bootstrap()).bootstrap;
    let (producer, mut deliveries) = (Producer::new(config), Vec::new());
    for message in messages {
        deliveries.push(producer.queue(&topic.into(), None, message).await.expect("queued"));
    }
    futures::future::try_join_all(deliveries).await.expect("written");
}

mod with_peers {
    use super::*;

    #[tokio::test]
    async fn duckdb_reads_three_versions_and_three_formats_field_by_field() {
        let (site, dir) = (Site::open(&[]), Scratch::new());
        let load =
            |arguments: &str| format!("load {arguments} --decode --bootstrap {}", site.server.bootstrap());
        let [first, second, third] = [("a", FIRST), ("b", SECOND), ("c", THIRD)]
            .map(|(subject, fields)| Writer::order(&site, subject, fields));
        let one =
            first.message(r#"{"id":1,"note":"é","price":-12.5,"items":[{"sizes":[0.5,null]},{"sizes":[]}]}"#);
        let two = r#"{"id":9007199254740993,"remark":"b","price":123456789012345678901234567890123456.78,
        "items":[{"sizes":[0.1],"tags":{"x":true,"y":false}},{"sizes":[],"tags":{}}],
        "at":"1969-12-31T23:59:59.999","day":"2026-01-31","time":"12:00:00.5"}"#;
        let three = r#"{"id":3,"price":"free","state":"DONE","payer":"AP8=",
        "parent":{"id":2,"price":"","state":"NEW","payer":7,"parent":null}}"#;
        let guid = SchemaId::Guid(Guid::of(third.1.text(), [], &[])).framing(Format::Avro, &[]);
        let orders = [
            Message { key: Some("plain".into()), ..one },
            Message::of(first.framed(&[2])),
            Message { key: Some(vec![0xff].into()), ..second.message(two) },
            first.message(r#"{"id":2,"note":null,"price":0,"items":[]}"#),
            Message::of("text"),
            Message::of(vec![0, 0, 0, 1, 0]),
            Message { value: None, ..Message::of("") },
            Message::of(third.payload(three)).with_header(VALUE_HEADER, guid),
        ];
        send(&site, "orders", orders).await;
        dir.run(
            &load("orders --to lake"),
            0,
            &[
                "8 records in 3 files; 3 could not be decoded",
                "union_by_name",
                "value.price__2 succeeds value.price:",
            ],
        );

        let protobuf = Writer::new(&site, "p", Format::Protobuf, PROTOBUF);
        let renamed = Writer::new(&site, "p", Format::Protobuf, &PROTOBUF.replace("count", "total"));
        let json = Writer::new(&site, "j", Format::Json, JSON);
        let click =
            r#"{"count":18446744073709551615,"tags":["a"],"scores":{"1":0.5},"at":"2026-01-31T12:00:00.5Z"}"#;
        send(&site, "clicks", [protobuf.message(click), renamed.message(r#"{"total":2}"#)]).await;
        let documents = [r#"{"m":1,"n":"one"}"#, r#"{"n":1,"m":2.5,"any":[1.10],"other":true}"#];
        let keyed = |text: &str| Message {
            key: Some(json.framed(b"{\"n\":5}").into()),
            ..Message::of(json.framed(text.as_bytes()))
        };
        send(&site, "documents", documents.map(keyed)).await;
        dir.run(&load("clicks --to lake"), 0, &["2 records in 1 files"]);
        dir.ok(&load(&format!("documents --to lake --schema-registry {}", site.http.url)));
        if has_module("pyarrow, duckdb") {
            let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/interop/python/load_typed.py");
            let output =
                Command::new(python()).arg(script).current_dir(dir.path("")).output().expect("it runs");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }

        for (format, extension) in [("jsonl", "jsonl"), ("consume-json", "json")] {
            dir.run(
                &load(&format!("orders --to {format} --format {format}")),
                0,
                &["3 could not be decoded"],
            );
            let text = fs::read_to_string(&visible(&dir.path(format), extension)[0]).expect("text");
            let lines: Vec<Value> =
                text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
            assert!(text.contains(r#""price":123456789012345678901234567890123456.78,"#), "{text}");
            assert!(
                lines[0]["key"] == "plain"
                    && lines[0]["value"]["note"] == "é"
                    && lines[7]["value_schema_id"] == 3,
                "{text}"
            );
            assert!(lines[4]["value"] == "text" && lines[4]["value_error"].is_string(), "{text}");
        }
        dir.run(&load("orders --to raw --format raw"), 2, &["another --format"]);
        dir.run(&load("orders --to lake").replace("--decode", ""), 1, &["was loaded with --decode"]);
    }
}

#[tokio::test]
async fn a_load_fails_if_it_decodes_no_value_but_not_for_ambiguous_ones() {
    let (site, dir) = (Site::open(&[]), Scratch::new());
    let stranger = Writer::order(&site, "other-value", r#"{"name":"id","type":"int"}"#);
    send(&site, "unknown", [Message::of(vec![0, 0, 0, 0, 9, 2]), Message { value: None, ..Message::of("") }])
        .await;
    send(&site, "copied", [stranger.message(r#"{"id":1}"#), Message::of("text")]).await;

    for format in ["parquet", "jsonl"] {
        let bootstrap = site.server.bootstrap();
        let load =
            |topic| format!("load {topic} --to {format} --format {format} --decode --bootstrap {bootstrap}");
        dir.run(&load("unknown"), 1, &["2 records in 1 files", "no value could be decoded"]);
        dir.run(&load("copied"), 0, &["1 could not be decoded", "1 have an ambiguous schema id"]);
    }
}

#[tokio::test]
async fn alternating_versions_fill_files_and_a_recovery_writes_the_same_file() {
    let (site, dir) = (Site::open(&[]), Scratch::new());
    let load =
        format!("load t --to lake --decode --partition-by day --bootstrap {}", site.server.bootstrap());
    let version =
        |name| Writer::order(&site, name, &format!(r#"{{"name":"{name}","type":"int","default":1}}"#));
    let versions = [version("a"), version("b")];
    // Its schema is registered only after its file was declared.
    let early = Message::of(vec![0, 0, 0, 0, 3, 2]);
    let messages = (0..100).map(|n| versions[n % 2].message("{}")).chain([early]);
    send(&site, "t", messages.map(|message| message.with_timestamp(Timestamp::new(0)))).await;
    dir.run(&load, 0, &["101 records in 2 files; 1 could not"]);

    // The manifest of a run that was killed after declaring its second file.
    let file = visible(&dir.path("lake"), "parquet").remove(1);
    let (written, path) = (fs::read(&file).expect("there"), dir.path("lake/t/partition=0/_manifest.json"));
    let mut manifest: Value = serde_json::from_slice(&fs::read(&path).expect("there")).expect("JSON");
    let turn: u64 =
        file.file_stem().and_then(|stem| stem.to_str()?.rsplit('-').next()?.parse().ok()).expect("a turn");
    (manifest["next"], manifest["pending"]) = (1.into(), vec![1, 101, turn].into());
    let kill = || {
        fs::write(&path, manifest.to_string()).and_then(|()| fs::remove_file(&file)).expect("writable");
    };
    // Meanwhile another partition has added a column.
    dir.ok(&format!("topic alter t --partitions 2 --bootstrap {}", site.server.bootstrap()));
    dir.produce(&format!("t --partition 1 -k key --bootstrap {}", site.server.bootstrap()), "x");
    dir.run(&load, 1, &["1 records in 1 files", "no value could be decoded"]);
    kill();
    dir.run(&load, 0, &["100 records in 1 files"]);
    assert!(fs::read(&file).expect("written again") == written);
    assert_eq!(version("c").0, SchemaId::Id(3));
    kill();
    dir.run(&load, 0, &["100 records in 1 files; 1 could not"]);

    kill();
    fs::remove_dir_all(dir.path("lake/t/_schema")).expect("there");
    dir.run(&load, 1, &["--rewind beginning"]);
    dir.ok(&format!("{load} --rewind beginning"));
}

#[tokio::test]
async fn a_load_waits_while_the_schemas_are_unreachable() {
    let (mut site, dir) = (Site::open(&[]), Scratch::new());
    let writer = Writer::order(&site, "a", r#"{"name":"a","type":"int"}"#);
    send(&site, "t", [Message { value: None, ..Message::of("") }, writer.message(r#"{"a":1}"#)]).await;
    let (address, bootstrap) = (free_address().to_string(), site.server.bootstrap());
    let load =
        format!("load t --to lake --decode --schema-registry http://{address} --bootstrap {bootstrap}");
    let waiting = || {
        let run = dir.start(&load);
        eventually("it waits", || run.log().contains("waiting for the schemas"));
        run
    };
    let stopped = waiting();
    stopped.signal(Signal::TERM);
    stopped.ends(1, &["1 records in 1 files\n", "stopped before the end"]);
    let run = waiting();
    site.server.kill();
    site.server.restart_with(&["--api-listen", &address]);
    run.ends(0, &["1 records in 1 files\n"]);
}
