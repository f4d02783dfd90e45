//! Searching, paging, exporting, tailing and sending records.

use std::io::{BufRead, BufReader};

use loggos_harness::{DEADLINE, eventually};
use rdkafka::producer::{BaseRecord, Producer};
use serde_json::{Value, json};

use super::fixture::{Api, column, fill, start};

/// 600 records over three partitions, with the times 1000 to 1599, found by each kind of condition.
pub fn search_orders(api: &Api) {
    api.post("topics", json!({ "name": "orders", "partitions": 3, "configs": "retention.ms=-1" }));
    let producer = api.producer(&[("compression.type", "zstd"), ("batch.num.messages", "30")]);
    for n in 1000..1600 {
        let (key, value) =
            (format!("k{}", n % 200), format!(r#"{{"id": 1234567890123456{n}, "who": "Zoë-{n}"}}"#));
        producer.send(BaseRecord::to("orders").key(&key).payload(&value).timestamp(n)).expect("queued");
    }
    producer.flush(DEADLINE).expect("delivered");
    for (query, times) in [
        ("limit=3", json!([1599, 1598, 1597])),
        ("key=k7", json!([1407, 1207, 1007])),
        ("text=zo%C3%8B-1234", json!([1234])),
        ("where=$.id=12345678901234561001", json!([1001])),
        ("since=@1100&until=@1102&from=oldest", json!([1100, 1101, 1102])),
        ("since=15m", json!([])),
    ] {
        assert_eq!(
            column(&api.get(&format!("topics/orders/records?{query}"))["records"], "timestamp"),
            times,
            "{query}"
        );
    }
    for (from, expected) in [("oldest", Vec::from_iter(1000..1600)), ("newest", (1000..1600).rev().collect())]
    {
        let (mut times, mut after) = (Vec::new(), json!(""));
        while let Some(position) = after.as_str() {
            let page = api.get(&format!("topics/orders/records?limit=170&from={from}&after={position}"));
            times.extend(
                serde_json::from_value::<Vec<i64>>(column(&page["records"], "timestamp")).expect("times"),
            );
            after = page["after"].clone();
        }
        assert_eq!(times, expected);
    }
    assert_eq!(api.text("/api/topics/orders/records?format=jsonl").lines().count(), 600);
    let csv = api.text("/api/topics/orders/records?format=csv&text=-1234");
    assert!(
        csv.contains(r#",1234,"k34",text,"{""id"": 12345678901234561234, ""who"": ""Zoë-1234""}",text,"[]""#),
        "{csv}"
    );
    assert_eq!(api.get("topics/orders/records/1/5")["offset"], 5);
}

#[test]
fn records_are_found_by_each_condition_and_paged_without_gaps() {
    let (_server, api) = start(&[]);
    search_orders(&api);
    for bad in
        ["kye=1", "where=a%20b", "since=soon", "offset=-1", "from=middle", "after=x", "format=xml", "key=%FF"]
    {
        assert_eq!(api.request(&format!("/api/topics/orders/records?{bad}"), None).0, 400, "{bad}");
    }
    for absent in [
        "nothing",
        "nothing/records",
        "orders/records?partition=3",
        "orders/records/0/9999",
        "orders/records/7/0",
    ] {
        assert_eq!(api.request(&format!("/api/topics/{absent}"), None).0, 404, "{absent}");
    }
    assert_eq!(api.get("topics")["total"], 1);
}

#[test]
fn null_empty_binary_and_duplicate_headers_are_sent_again_unchanged() {
    let (_server, api) = start(&[]);
    api.topic("dead", 1, 0);
    api.post("topics/dead/records", json!({ "key": "k", "value_encoding": "null" }));
    api.post("topics/dead/records", json!({ "key_encoding": "text", "value": "" }));
    let plan = api.post("topics/dead/resend?dry_run", json!({ "to": "live" }));
    api.post(
        "topics/dead/records",
        json!({ "value": "AP8N", "value_encoding": "base64", "headers": "a: 1\na:: /w==\nb" }),
    );
    api.expect_status(409, "topics/dead/resend", json!({ "to": "live", "plan": plan["plan"] }));
    api.expect_status(400, "topics/dead/resend", json!({ "to": "live", "dryrun": true }));
    api.expect_status(404, "topics/dead/resend", json!({ "to": "live", "offset": 3, "limit": 1 }));
    api.post("topics/dead/resend", json!({ "to": "live" }));

    let records = &api.get("topics/live/records?from=oldest")["records"];
    assert_eq!(
        (column(records, "key"), column(records, "value")),
        (json!(["k", "", null]), json!([null, "", "AP8N"]))
    );
    assert_eq!(column(&records[2]["headers"], "value"), json!(["1", "/w==", null]));
    assert_eq!(column(&api.get("topics/live/records?header=a:1")["records"], "offset"), json!([2]));

    api.expect_status(409, "topics/dead/delete-records", json!({ "before": "end" }));
    api.post("topics/dead/delete-records", json!({ "before": "end", "confirm": "dead" }));
    assert_eq!(api.get("topics/dead/records")["records"], json!([]));
}

#[test]
fn the_newest_records_are_found_across_the_gaps_of_a_compacted_topic() {
    let (_server, api) = start(&["--set", "log.cleaner.backoff.ms=200"]);
    api.post(
        "topics",
        json!({ "name": "table", "configs": "cleanup.policy=compact\nmax.compaction.lag.ms=500" }),
    );
    let producer = api.producer(&[]);
    for key in ["first"].into_iter().chain(["again"; 1000]) {
        producer.send(BaseRecord::to("table").key(key).payload("x")).unwrap();
    }
    producer.flush(DEADLINE).unwrap();
    api.wait("topics/table/records?limit=2", |page| column(&page["records"], "offset") == json!([1000, 0]));
    assert_eq!(api.request("/api/topics/table/records/0/500", None).0, 404);
    assert_eq!(api.get("topics/table")["compaction"][0]["partition"], 0);
}

#[test]
fn a_tail_streams_new_matches_and_ends_with_its_reader() {
    let (_server, api) = start(&[]);
    api.topic("events", 2, 10);
    let open = || ureq::get(format!("{}/api/topics/events/records?format=tail&text=7", api.url)).call().ok();
    let mut tails: Vec<_> = std::iter::from_fn(open).take(100).collect();
    assert_eq!(tails.len(), 8);
    fill(&api.producer(&[]), "events", 10..20);
    let mut lines = BufReader::new(tails.remove(0).into_body().into_reader()).lines().take(100);
    let record: Value =
        lines.find_map(|line| serde_json::from_str(line.ok()?.strip_prefix("data: ")?).ok()).unwrap();
    assert_eq!(record["value"], "value-17");
    drop(lines);
    eventually("its place is free again", || open().is_some());
}
