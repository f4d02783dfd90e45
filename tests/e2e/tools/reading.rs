//! `consume` with time ranges and filters, and its hints.

use std::process::{Command, Stdio};

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::{STEADY, Server, binary, eventually, http_get, loggos, loggos_ok};
use loggos_runtime::options::now;
use serde_json::json;

use crate::support::scratch::Scratch;

const MINUTE: i64 = 60_000;

struct Site {
    server: Server,
    dir: Scratch,
    start: i64,
}

impl Site {
    /// A server with the topic `t`, in whose partition 0 the records d and a arrive late.
    fn new() -> Self {
        let site =
            Self { server: Server::start(&STEADY), dir: Scratch::new(), start: now().raw() - 60 * MINUTE };
        site.out("topic create t -p 2");

        let mut lines = String::new();
        for (name, partition) in [('c', 0), ('g', 0), ('d', 0), ('a', 0), ('b', 1), ('e', 1), ('f', 1)] {
            let minute = i64::from(name as u8 - b'a');
            let line = json!({
                "partition": partition,
                "timestamp": site.start + minute * MINUTE,
                "key": name,
                "value": json!({ "minute": minute, "city": if minute < 3 { "Köln" } else { "Bonn" } }).to_string(),
                "headers": [["parity", (minute % 2).to_string()]],
            });
            lines += &format!("{line}\n");
        }
        site.dir.produce(&site.line("t --json --keep-partitions"), lines);
        site
    }

    /// Adds the server, and turns a word such as `T3` into the time of the record d.
    fn line(&self, line: &str) -> String {
        let mut line = line.to_owned();
        for minute in 0..7 {
            line = line.replace(&format!("T{minute}"), &format!("@{}", self.start + minute * MINUTE));
        }
        format!("{line} --bootstrap {}", self.server.bootstrap())
    }

    #[track_caller]
    fn out(&self, line: &str) -> String {
        loggos_ok(&Vec::from_iter(self.line(line).split(' ')))
    }

    /// What a command shows in a terminal.
    fn in_terminal(&self, line: &str) -> String {
        let command = format!("{} {}", binary().display(), self.line(line));
        let mut script = Command::new("script");
        script.args(["--quiet", "--return", "--command", &command, "/dev/null"]).stdin(Stdio::null());
        let output = script.output().expect("util-linux has `script`");

        let shown = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{shown}");
        shown
    }
}

#[test]
fn a_late_record_hides_no_newer_one_among_the_last() {
    let site = Site::new();
    let last = |count: u32| site.out(&format!("consume t -f %k --last {count}"));
    assert_eq!([0, 2, 3, 4, 9].map(last), ["", "ef", "efg", "efgd", "bcefgda"]);

    let line = json!({ "partition": 0, "key": "h", "value": "" });
    site.dir.produce(&site.line("t --json --keep-partitions"), line.to_string());
    assert_eq!(last(4), "efgh");
    assert_eq!(site.out("consume t -f %k --last 4 -p 0"), "gdah");
}

#[test]
fn a_time_range_and_filters_find_records_in_any_order_of_timestamps() {
    let site = Site::new();
    let keys = |arguments: &str| site.out(&format!("consume t -f %k {arguments}"));
    for (arguments, expected) in [
        ("--from T2 --until T5", "cde"),
        ("--until T2", "ab"),
        ("--from T3 -e", "efgd"),
        ("--until T1 --last 1", "a"),
        ("--from T2 --until T5 --max 1", "c"),
        ("-e --key d", "d"),
        ("-e --header parity=1", "bdf"),
        ("-e --text KÖLN", "bca"),
        ("-e --where minute>4", "fg"),
        ("--from T1 --until T6 --header parity=1 --text bonn", "df"),
        ("--last 2 --header parity=1 -p 1", "bf"),
        ("--from -2 -e --header parity=0", "ae"),
        ("--from beginning --key a --max 1", "a"),
    ] {
        assert_eq!(keys(arguments), expected, "{arguments}");
    }

    // These stop at the record g, which precedes d.
    for arguments in ["--from T2 --until T5 --quick-stop", "--from T2 --until T5 --follow", "-o sT2 -o eT5"] {
        let mut keys = keys(arguments).into_bytes();
        keys.sort_unstable();
        assert_eq!(keys, b"ce", "{arguments}");
    }

    site.dir.run(&site.line("consume t -e --where minute>"), 2, &["--where"]);
    site.dir.run(&site.line("consume t --group g --key a"), 2, &["would lose"]);
    site.dir.run(&site.line("consume t --share s --key a"), 2, &["would lose"]);

    let follower = site.dir.start(&site.line("consume t --last 1 --follow --key f -f [%o]"));
    eventually("it prints the last match", || follower.log() == "[2]");
    site.dir.produce(&site.line("t -p 1 -K :"), "other:1\nf:2\n");
    eventually("it prints only the new match", || follower.log() == "[2][4]");

    site.out("topic delete-records t -p 0 --before 2 --execute");
    site.dir.run(&site.line("consume t -p 0 --from 1 --until T6"), 1, &["out of range"]);
}

#[test]
fn the_hints_of_consume_lead_to_the_records() {
    let site = Site::new();
    for (kind, group) in [("--group", "g"), ("--share", "s")] {
        let consume = format!("consume t -e -f %k {kind} {group}");
        let first = loggos(&Vec::from_iter(site.line(&consume).split(' ')));
        assert!(first.status.success() && first.stdout.is_empty());

        let hint = String::from_utf8(first.stderr).expect("text");
        let command = hint.split('`').nth(1).and_then(|command| command.strip_prefix("loggos "));
        site.out(command.expect("a command"));
        assert_eq!(site.out(&consume).len(), 7, "{hint}");
    }

    site.dir.produce(&site.line("binary"), b"\0\0\0\0\x07a\n\xff\n".repeat(2));
    let shown = site.in_terminal("consume binary -e");
    assert_eq!((shown.matches("--decode").count(), shown.matches("--json").count()), (1, 1), "{shown}");
    assert!(!site.in_terminal("consume binary -e --json").contains("loggos:"));
    assert!(site.in_terminal("consume t --max 0").contains("--last"));
}

/// Each batch has more matches than its partition's share of the buffer.
#[test]
fn a_search_of_a_wide_topic_fetches_its_batches_about_once() {
    const PARTITIONS: i32 = 80;
    const RECORDS: usize = 700;

    let server = Server::start(&STEADY);
    let bootstrap = server.bootstrap();
    let brokers = Brokers::new(&bootstrap);
    brokers.create("wide", PARTITIONS, 1, &[]);
    let mut stored = 0;
    for partition in 0..PARTITIONS {
        let batch = batch_of(std::iter::repeat_n([b'x'; 520], RECORDS));
        stored += batch.len();
        brokers.produce("wide", partition, &batch);
    }

    let printed =
        loggos_ok(&["consume", "wide", "-e", "--from", "1h", "-f", "%p\\n", "--bootstrap", &bootstrap]);
    assert_eq!(printed.lines().count(), PARTITIONS as usize * RECORDS);

    let metrics = http_get(server.addresses().http, "/metrics").1;
    let series = r#"loggos_response_bytes_total{api="Fetch"} "#;
    let fetched = metrics.lines().find_map(|line| line.strip_prefix(series)).expect("the series");
    let fetched: f64 = fetched.parse().expect("a number");
    assert!(fetched <= 1.5 * stored as f64, "{fetched} bytes were fetched for {stored}");
}
