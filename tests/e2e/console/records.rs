//! Searching, paging, exporting, tailing and sending records.

use std::io::{BufRead, BufReader};

use loggos_client::{Message, Timestamp};
use loggos_harness::{DEADLINE, eventually};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::{Value, json};

use super::fixture::{Api, column, start};
use super::traffic::fill;
use crate::support::zstd_producer;

/// 600 records over three partitions, with the times 1000 to 1599, found by each kind of condition.
pub fn search_orders(api: &Api) {
    api.post("topics", json!({ "name": "orders", "partitions": 3, "configs": "retention.ms=-1" }));
    let order = |n| {
        let value = format!(r#"{{"id": 1234567890123456{n}, "who": "Zoë-{n}"}}"#);
        Message::of(value).with_key(format!("k{}", n % 200)).with_timestamp(Timestamp::new(n))
    };
    zstd_producer::produce(&api.bootstrap, "orders", (1000..1600).map(order));

    for (query, times) in [
        ("limit=3", json!([1599, 1598, 1597])),
        ("key=k7", json!([1407, 1207, 1007])),
        ("text=zo%C3%8B-1234", json!([1234])),
        ("where=$.id=12345678901234561001", json!([1001])),
        ("since=@1100&until=@1102&from=oldest", json!([1100, 1101, 1102])),
        ("where=id%3E=12345678901234561598%20or%20who=Zo%C3%AB-1000", json!([1599, 1598, 1000])),
        ("offset=@1101&limit=2", json!([1101, 1100])),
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

/// Escaped JSON under integer keys, as Python and Java write them.
pub fn search_decoded_records(api: &Api) {
    api.topic("cities", 1, 0);
    let producer = api.producer(&[]);
    let records = [
        (&4711_i32.to_be_bytes()[..], r#"{"city": "K\u00f6ln", "zip": "01234"}"#),
        (&(-5_i64).to_be_bytes()[..], r#"{"city": "\ud83d\ude00\/<b>", "zip": "1234"}"#),
    ];
    records.iter().for_each(|(key, value)| {
        producer.send(BaseRecord::to("cities").key(*key).payload(*value)).expect("queued")
    });
    producer.flush(DEADLINE).expect("delivered");
    for (query, keys) in [
        ("text=k%C3%B6ln", json!(["4711"])),
        ("text=%F0%9F%98%80/", json!(["-5"])),
        ("key=4711", json!(["4711"])),
        ("key=-5", json!(["-5"])),
        ("where=zip=%221234%22", json!(["-5"])),
        ("where=zip=%221234%22+and+city=K%C3%B6ln", json!([])),
    ] {
        assert_eq!(
            column(&api.get(&format!("topics/cities/records?{query}"))["records"], "key_integer"),
            keys,
            "{query}"
        );
    }
    let listed = api.get("topics/cities/records?columns=city,$.absent&key=4711");
    assert_eq!(listed["records"][0]["columns"], json!({ "city": "Köln", "$.absent": null }));
    let page = api.text("/ui/topics/cities/records?columns=city");
    assert!(page.contains(">4711<") && page.contains("<code>😀/&lt;b&gt;</code>") && !page.contains("<b>\""));
    let line = api.text("/api/topics/cities/records?format=ndjson&key=-5");
    assert_eq!(
        serde_json::from_str::<Value>(&line).expect("JSON")["key"],
        json!({ "hex": "fffffffffffffffb" })
    );
}

/// Transactions that have ended before and after an open one, and a plain record.
pub fn mark_transactions(api: &Api) {
    api.topic("pay", 1, 0);
    let [till, slow, plain] = [&[("transactional.id", "till")][..], &[("transactional.id", "slow")], &[]]
        .map(|settings| api.producer(settings));
    let send = |producer: &BaseProducer, value: &str| {
        producer.send(BaseRecord::<(), _>::to("pay").payload(value)).expect("queued");
        producer.flush(DEADLINE).expect("delivered");
    };
    let transact = |value: &str, commits: bool| {
        till.begin_transaction().expect("begun");
        send(&till, value);
        if commits { till.commit_transaction(DEADLINE) } else { till.abort_transaction(DEADLINE) }
            .expect("ended");
    };
    [&till, &slow].iter().for_each(|producer| producer.init_transactions(DEADLINE).expect("initialised"));
    transact("a", true);
    transact("b", false);
    api.wait("topics/pay/records", |page| page["progress"]["total"] == 4);
    slow.begin_transaction().expect("begun");
    send(&slow, "c");
    transact("d", false);
    transact("e", true);
    send(&plain, "f");
    let list = api.wait("topics/pay/records?from=oldest", |page| page["progress"]["total"] == 10);
    assert_eq!(
        column(&list["records"], "transaction"),
        json!([null, "aborted", "open", "aborted", null, null])
    );
    // A record's page fetches one batch, so that no marker comes with it.
    for record in list["records"].as_array().expect("records") {
        assert_eq!(
            api.get(&format!("topics/pay/records/0/{}", record["offset"]))["transaction"],
            record["transaction"]
        );
    }
    assert_eq!(api.text("/ui/topics/pay/records").matches(">aborted<").count(), 2);
    assert!(api.text("/ui/topics/pay/records/0/4").contains(">open transaction<"));
    for (format, lines) in [("jsonl", 3), ("ndjson", 3), ("csv", 4)] {
        let export = |more| api.text(&format!("/api/topics/pay/records?format={format}{more}"));
        assert_eq!(export("").lines().count(), lines);
        assert_eq!(export("&committed=false").matches("\"aborted\"").count(), 2);
    }

    let steps = |params| api.post("topics/pay/resend?dry_run", params)["steps"].to_string();
    assert!(steps(json!({ "to": "copy" })).contains("Leaves out 2 aborted records and 1 record of an open"));
    assert!(steps(json!({ "to": "copy", "committed": false })).contains("Includes 2 aborted records"));
    api.expect_status(409, "topics/pay/resend", json!({ "to": "copy", "offset": 2, "limit": 1 }));
    api.post("topics/pay/resend", json!({ "to": "copy" }));
    assert_eq!(
        column(&api.get("topics/copy/records?from=oldest")["records"], "value"),
        json!(["a", "e", "f"])
    );

    let tail = ureq::get(format!("{}/api/topics/pay/records?format=tail", api.url)).call().expect("a tail");
    send(&slow, "g");
    let mut lines = BufReader::new(tail.into_body().into_reader()).lines().take(100).map(Result::unwrap);
    assert!(
        lines.find(|line| line.starts_with("data: ")).expect("an event").contains(r#""transaction":"open""#)
    );
}

#[test]
fn aborted_and_open_records_are_marked_and_not_copied() {
    let (_server, api) = start(&[]);
    mark_transactions(&api);
}

#[test]
fn a_resend_copies_only_the_records_of_its_preview() {
    let (_server, api) = start(&[]);
    api.topic("busy", 1, 3);
    api.topic("copy", 1, 0);
    let plan = api.post("topics/busy/resend?dry_run", json!({ "to": "copy", "limit": 2 }))["plan"].clone();
    let (_, page) = api.request("/ui/topics/busy/resend", Some(json!({ "to": "copy", "limit": 2 })));
    assert!(page.contains("Send 2 records") && page.contains(r#"name="after" value="0.3""#), "{page}");
    fill(&api.producer(&[]), "busy", 3..4);
    api.expect_status(409, "topics/busy/resend", json!({ "to": "copy", "limit": 2, "plan": plan }));
    api.post("topics/busy/resend", json!({ "to": "copy", "limit": 2, "plan": plan, "after": "0.3" }));
    assert_eq!(column(&api.get("topics/copy/records")["records"], "value"), json!(["value-2", "value-1"]));
}

#[test]
fn records_are_found_by_each_condition_and_paged_without_gaps() {
    let (_server, api) = start(&[]);
    search_orders(&api);
    search_decoded_records(&api);
    for bad in [
        "kye=1",
        "where=a%20b",
        "since=soon",
        "offset=-1",
        "from=middle",
        "after=x",
        "format=xml",
        "key=%FF",
        "where=a=1%20or%202",
        "text=a&text=b",
        "columns=a[*]",
        "since=1h&until=2h",
        "since=@1700000000",
        "offset=1790000000000",
    ] {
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
    assert_eq!(api.get("topics")["total"], 2);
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
