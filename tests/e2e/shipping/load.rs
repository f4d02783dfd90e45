//! `loggos load`: files that hold each record once, whatever kills the runs that write them; Parquet as
//! pyarrow and DuckDB read it; an S3-compatible store.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use base64::Engine;
use loggos_harness::{
    DEADLINE, Process, Server, binary, child_log, eventually, free_port, loggos, loggos_ok,
};
use loggos_seeds::sized;
use rand::RngExt;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::librdkafka;
use crate::support::load::{has_module, python, visible};
use crate::support::random::seeded;

const PARTITIONS: i32 = 3;

/// A record's partition and offset.
type At = (i64, i64);

/// A produced record.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Produced {
    timestamp: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
}

/// Records of every kind: with and without keys, tombstones, bytes that are no text, none to two headers.
fn record(number: i64) -> Produced {
    let text = format!("value {number} {}", "x".repeat(usize::try_from(number % 200).expect("small")));
    let value = match number % 11 {
        0 => None,
        1 => Some(Vec::new()),
        2 => Some(vec![0xff, 0, number as u8, 0xfe]),
        _ => Some(text.into_bytes()),
    };
    let headers = match number % 3 {
        0 => Vec::new(),
        1 => vec![("who".to_owned(), Some(b"test".to_vec()))],
        _ => vec![("who".to_owned(), None), ("n".to_owned(), Some(number.to_be_bytes().to_vec()))],
    };
    let key = (number % 7 > 0).then(|| format!("key {}", number % 50).into_bytes());
    Produced { timestamp: 1_700_000_000_000 + number, key, value, headers }
}

/// Appends records, and returns them by position. They are numbered from `first`, which is a multiple of the
/// partitions.
fn fill(bootstrap: &str, topic: &str, numbers: std::ops::Range<i64>) -> BTreeMap<At, Produced> {
    let producer =
        librdkafka::producer(bootstrap, "enable.idempotence=true queue.buffering.max.messages=1000000");
    let mut produced = BTreeMap::new();
    for number in numbers {
        let one = record(number);
        let partition = number % i64::from(PARTITIONS);
        let mut headers = OwnedHeaders::new();
        for (key, value) in &one.headers {
            headers = headers.insert(Header { key, value: value.as_ref() });
        }
        let mut sent: BaseRecord<'_, [u8], [u8]> = BaseRecord::to(topic)
            .timestamp(one.timestamp)
            .partition(i32::try_from(partition).expect("small"))
            .headers(headers);
        sent.key = one.key.as_deref();
        sent.payload = one.value.as_deref();
        producer.send(sent).map_err(|(error, _)| error).expect("queued");
        produced.insert((partition, number / i64::from(PARTITIONS)), one);
    }
    producer.flush(DEADLINE).expect("acknowledged");
    produced
}

fn create(bootstrap: &str, topic: &str) {
    let partitions = PARTITIONS.to_string();
    loggos_ok(&["topic", "create", topic, "--partitions", &partitions, "--bootstrap", bootstrap]);
}

fn cell(object: &Value, name: &str) -> Option<Vec<u8>> {
    if let Some(text) = object.get(format!("{name}_base64")).and_then(Value::as_str) {
        return Some(base64::engine::general_purpose::STANDARD.decode(text).expect("base64"));
    }
    object[name].as_str().map(|text| text.as_bytes().to_vec())
}

/// The records of JSON lines. None may be duplicated, and no line may be truncated.
fn parsed(texts: impl IntoIterator<Item = String>) -> BTreeMap<At, Produced> {
    let mut records = BTreeMap::new();
    for text in texts {
        assert!(text.ends_with('\n'), "half a file");
        for line in text.lines() {
            let object: Value = serde_json::from_str(line).expect("a whole line");
            let number = |name: &str| object[name].as_i64().expect("a number");
            let headers = object["headers"].as_array().expect("a list").iter();
            let record = Produced {
                timestamp: number("timestamp"),
                key: cell(&object, "key"),
                value: cell(&object, "value"),
                headers: headers
                    .map(|header| (header["key"].as_str().expect("text").to_owned(), cell(header, "value")))
                    .collect(),
            };
            let at = (number("partition"), number("offset"));
            assert!(records.insert(at, record).is_none(), "{at:?} twice");
        }
    }
    records
}

fn loaded(root: &Path) -> BTreeMap<At, Produced> {
    parsed(visible(root, "jsonl").iter().map(|file| fs::read_to_string(file).expect("readable")))
}

/// All visible records are right, and form a prefix of each partition.
fn check(found: &BTreeMap<At, Produced>, expected: &BTreeMap<At, Produced>) {
    for (at, record) in found {
        assert_eq!(expected.get(at), Some(record), "{at:?}");
        assert!(at.1 == 0 || found.contains_key(&(at.0, at.1 - 1)), "a gap before {at:?}");
    }
}

fn same(found: &BTreeMap<At, Produced>, expected: &BTreeMap<At, Produced>) {
    check(found, expected);
    assert_eq!(found.len(), expected.len());
}

fn spawn(arguments: &[&str]) -> Process {
    let mut command = Command::new(binary());
    command.arg("load").args(arguments).stdin(Stdio::null());
    Process::start_watched(&mut command)
}

/// Waits until `loaded` has grown by `more`, or a run has loaded everything.
fn wait_for_progress(runs: &mut [Process], more: usize, loaded: impl Fn() -> usize) {
    let goal = loaded() + more;
    let has_ended = |run: &mut Process| run.try_wait().expect("our own child").is_some();
    eventually("loading is under way", || loaded() >= goal || runs.iter_mut().any(has_ended));
}

fn load(arguments: &[&str]) -> String {
    let output = loggos(&[&["load"], arguments].concat());
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{printed}");
    printed
}

#[test]
fn killed_runs_leave_whole_files_and_each_record_once() {
    let server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    create(&bootstrap, "bulk");
    let expected = fill(&bootstrap, "bulk", 0..sized(24_000, 60_000));
    let dir = TempDir::with_prefix("loggos-load-").expect("a directory");
    let (to, root) = (dir.path().display().to_string(), dir.path().join("bulk"));
    let arguments =
        ["bulk", "--to", &to, "--format", "jsonl", "--max-records", "700", "--bootstrap", &bootstrap];
    let mut random = seeded("kills");
    for _ in 0..sized(4, 12) {
        // Two runs at a time share the partitions: each takes what the other hasn't.
        let mut runs: Vec<_> = (0..2).map(|_| spawn(&arguments)).collect();
        wait_for_progress(&mut runs, random.random_range(1..6), || visible(&root, "jsonl").len());
        drop(runs);
        check(&loaded(&root), &expected);
    }
    load(&arguments);
    same(&loaded(&root), &expected);
    let files = visible(&root, "jsonl");
    load(&arguments);
    assert_eq!(visible(&root, "jsonl"), files, "a repeated run finds nothing to do");
    let hidden = fs::read_dir(root.join("partition=0")).expect("there").flatten();
    let left: Vec<_> = hidden.filter(|file| file.file_name().to_string_lossy().starts_with("_tmp")).collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn a_load_goes_on_and_is_rewound_to_a_time() {
    let server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    create(&bootstrap, "days");
    let mut expected = fill(&bootstrap, "days", 0..9_000);
    let dir = TempDir::with_prefix("loggos-load-").expect("a directory");
    let (to, root) = (dir.path().display().to_string(), dir.path().join("days"));
    let arguments =
        ["days", "--to", &to, "--format", "jsonl", "--max-records", "500", "--bootstrap", &bootstrap];
    load(&arguments);
    same(&loaded(&root), &expected);
    expected.extend(fill(&bootstrap, "days", 9_000..12_000));
    load(&arguments);
    same(&loaded(&root), &expected);
    // A corrupt file is written again, and nothing before it is touched.
    let (first, last) = (visible(&root, "jsonl")[0].clone(), visible(&root, "jsonl").pop().expect("files"));
    fs::write(&last, "broken").expect("writable");
    let age = |file: &Path| fs::metadata(file).expect("there").modified().expect("a time");
    let before = age(&first);
    let printed = load(&[&arguments[..], &["--rewind", "@1700000008000"]].concat());
    same(&loaded(&root), &expected);
    assert!(age(&first) == before && !printed.contains(" 12000 records"), "{printed}");
    load(&[&arguments[..], &["--rewind", "2023-01-01T00:00:00Z"]].concat());
    same(&loaded(&root), &expected);
    assert!(!first.exists(), "it was made again, under another name");
    // Another format, and another topic of the same name, don't go there.
    let rejected = |more: &[&str]| {
        let output = loggos(&[&["load"], &arguments[..3], &["--bootstrap", &bootstrap], more].concat());
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(rejected(&["--format", "raw"]).contains("holds jsonl files"));
    loggos_ok(&["topic", "delete", "days", "--bootstrap", &bootstrap]);
    create(&bootstrap, "days");
    assert!(rejected(&["--format", "jsonl"]).contains("deleted and made again"));
}

#[test]
fn a_follower_rolls_files_by_time_and_commits_when_it_is_stopped() {
    let server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    create(&bootstrap, "live");
    let mut expected = fill(&bootstrap, "live", 0..300);
    let dir = TempDir::with_prefix("loggos-load-").expect("a directory");
    let (to, root) = (dir.path().display().to_string(), dir.path().join("live"));
    let more = ["--max-seconds", "1", "--follow", "--bootstrap", &bootstrap];
    let mut run = spawn(&[&["live", "--to", &to, "--format", "jsonl"], &more[..]].concat());
    eventually("the first files", || loaded(&root).len() == 300);
    expected.extend(fill(&bootstrap, "live", 300..600));
    eventually("more files", || loaded(&root).len() == 600);
    rustix::process::kill_process(rustix::process::Pid::from_child(&run), rustix::process::Signal::TERM)
        .expect("a signal to our own child");
    assert!(run.wait().expect("it ends").success());
    same(&loaded(&root), &expected);
    // Shares divide what is there.
    let shared = TempDir::with_prefix("loggos-load-").expect("a directory");
    let to = shared.path().display().to_string();
    for share in ["1/2", "2/2"] {
        load(&["live", "--to", &to, "--format", "raw", "--share", share, "--bootstrap", &bootstrap]);
    }
    let bytes: usize = visible(&shared.path().join("live"), "raw")
        .iter()
        .map(|f| fs::read(f).expect("readable").len())
        .sum();
    let requested: usize = expected.values().map(|one| one.value.as_ref().map_or(0, Vec::len) + 1).sum();
    assert_eq!(bytes, requested);
}

mod with_peers {
    use super::*;

    #[test]
    fn parquet_is_read_back_by_pyarrow_and_duckdb() {
        let server = Server::start(&[]);
        let bootstrap = server.bootstrap();
        create(&bootstrap, "columns");
        let records = sized(9_000, 30_000);
        let expected = fill(&bootstrap, "columns", 0..records);
        let dir = TempDir::with_prefix("loggos-load-").expect("a directory");
        let (to, root) = (dir.path().display().to_string(), dir.path().join("columns"));
        let per_file = (records / 10).to_string();
        let arguments = ["columns", "--to", &to, "--max-records", &per_file, "--bootstrap", &bootstrap];
        let mut runs = [spawn(&arguments)];
        wait_for_progress(&mut runs, 1, || visible(&root, "parquet").len());
        drop(runs);
        load(&arguments);
        assert!(visible(&root, "parquet").len() >= 10, "{:?}", visible(&root, "parquet"));
        if !has_module("pyarrow") || !has_module("duckdb") {
            return;
        }
        let hex = |bytes: &Option<Vec<u8>>| {
            bytes.as_ref().map(|bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
        };
        let all = expected.iter().map(|((partition, offset), one)| {
            let headers = one.headers.iter().map(|(key, value)| json!([key, hex(value)]));
            json!({"partition": partition, "offset": offset, "timestamp": one.timestamp, "key": hex(&one.key),
                   "value": hex(&one.value), "headers": headers.collect::<Value>()})
        });
        let list = dir.path().join("expected.json");
        fs::write(&list, all.collect::<Value>().to_string()).expect("writable");
        let script = loggos_harness::root().join("tests/interop/python/load_read_back.py");
        let output = Command::new(python()).arg(script).arg(&root).arg(&list).output().expect("it runs");
        let printed =
            String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && printed.trim_end().ends_with("ok"), "{printed}");
    }
}

#[test]
fn runs_in_a_group_share_the_work_and_finish_that_of_one_that_is_killed() {
    let server = Server::start(&["--set", "group.consumer.session.timeout.ms=6000"]);
    let bootstrap = server.bootstrap();
    create(&bootstrap, "shared");
    let backlog = sized(24_000, 60_000);
    let step = sized(600, 3_000);
    let mut expected = fill(&bootstrap, "shared", 0..backlog);
    let dir = TempDir::with_prefix("loggos-load-").expect("a directory");
    let (to, root) = (dir.path().display().to_string(), dir.path().join("shared"));
    let arguments = [
        "shared",
        "--to",
        &to,
        "--format",
        "jsonl",
        "--max-records",
        "300",
        "--group",
        "loaders",
        "--bootstrap",
        &bootstrap,
    ];
    let mut runs: Vec<Process> = (0..3).map(|_| spawn(&arguments)).collect();
    eventually("they have begun", || !loaded(&root).is_empty());
    drop(runs.remove(1));
    for mut run in runs {
        // Each exits when all is loaded, by whichever run.
        assert!(run.wait().expect("it ends").success());
        same(&loaded(&root), &expected);
    }
    // One that follows hands over to another, and back.
    let follow = [&arguments[..], &["--follow", "--max-seconds", "1"]].concat();
    let first = spawn(&follow);
    expected.extend(fill(&bootstrap, "shared", backlog..backlog + step));
    eventually("one follows", || loaded(&root).len() == expected.len());
    let second = spawn(&follow);
    eventually("both are members", || {
        let described = loggos_ok(&["group", "describe", "loaders", "--bootstrap", &bootstrap]);
        described.lines().any(|line| line == "members 2")
    });
    expected.extend(fill(&bootstrap, "shared", backlog + step..backlog + 2 * step));
    eventually("two follow", || loaded(&root).len() == expected.len());
    drop(first);
    expected.extend(fill(&bootstrap, "shared", backlog + 2 * step..backlog + 3 * step));
    eventually("the other follows", || loaded(&root).len() == expected.len());
    drop(second);
    same(&loaded(&root), &expected);
}

/// moto's server in a process of its own, and an empty bucket in it.
struct ObjectStore {
    _process: Process,
    address: String,
}

const FETCH: &str = "
import sys, os, boto3
endpoint, directory = sys.argv[1:]
s3 = boto3.client('s3', endpoint_url=endpoint, region_name='us-east-1', aws_access_key_id='k', aws_secret_access_key='s')
if directory == 'new':
    s3.create_bucket(Bucket='lake')
    sys.exit()
for page in s3.get_paginator('list_objects_v2').paginate(Bucket='lake'):
    for item in page.get('Contents', []):
        path = os.path.join(directory, item['Key'])
        os.makedirs(os.path.dirname(path), exist_ok=True)
        s3.download_file('lake', item['Key'], path)
";

impl ObjectStore {
    fn start() -> Option<Self> {
        if !has_module("moto.server") {
            return None;
        }
        let port = free_port();
        let process = Process::start(
            Command::new(python())
                .args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &port.to_string()])
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null()),
        );
        let store = Self { _process: process, address: format!("127.0.0.1:{port}") };
        eventually("the store is up", || std::net::TcpStream::connect(&store.address).is_ok());
        store.script("new");
        Some(store)
    }

    fn script(&self, argument: &str) {
        let endpoint = format!("http://{}", self.address);
        let output =
            Command::new(python()).args(["-c", FETCH, &endpoint, argument]).output().expect("it runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Everything in the bucket, as files.
    fn copy(&self) -> TempDir {
        let dir = TempDir::with_prefix("loggos-bucket-").expect("a directory");
        self.script(&dir.path().display().to_string());
        dir
    }

    fn load(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command
            .arg("load")
            .args(arguments)
            .env("AWS_ENDPOINT", format!("http://{}", self.address))
            .env("AWS_ALLOW_HTTP", "true")
            .env("AWS_REGION", "us-east-1")
            .env("AWS_ACCESS_KEY_ID", "k")
            .env("AWS_SECRET_ACCESS_KEY", "s")
            .stdin(Stdio::null());
        command.stderr(child_log());
        command
    }
}

#[test]
#[ignore = "slow: make interop"]
fn interop_an_object_store_holds_each_record_once_too() {
    let Some(store) = ObjectStore::start() else { return };
    let server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    create(&bootstrap, "lake");
    let mut expected = fill(&bootstrap, "lake", 0..30_000);
    let arguments = [
        "lake",
        "--to",
        "s3://lake/in/here",
        "--format",
        "jsonl",
        "--max-records",
        "800",
        "--partition-by",
        "hour",
        "--bootstrap",
        &bootstrap,
    ];
    let found = || loaded(&store.copy().path().join("in/here/lake"));
    for round in 5..11 {
        expected.extend(fill(&bootstrap, "lake", round * 6_000..(round + 1) * 6_000));
        // Two runs at a time take the partitions from one another.
        let mut runs: Vec<_> = (0..2).map(|_| Process::start_watched(&mut store.load(&arguments))).collect();
        wait_for_progress(&mut runs, 1, || found().len());
        drop(runs);
        check(&found(), &expected);
    }
    // A run that was paused while another went on detects that before its files become visible.
    let before = found().len();
    expected.extend(fill(&bootstrap, "lake", 66_000..120_000));
    let mut sleeper = Process::start_watched(&mut store.load(&arguments));
    eventually("loading is under way", || found().len() > before);
    let pid = rustix::process::Pid::from_child(&sleeper);
    rustix::process::kill_process(pid, rustix::process::Signal::STOP).expect("a signal to our own child");
    assert!(store.load(&arguments).status().expect("it runs").success());
    rustix::process::kill_process(pid, rustix::process::Signal::CONT).expect("a signal to our own child");
    assert!(sleeper.wait().expect("it ends").success());
    same(&found(), &expected);
    assert!(
        store
            .load(&[&arguments[..], &["--rewind", "beginning"]].concat())
            .status()
            .expect("it runs")
            .success()
    );
    same(&found(), &expected);
}

#[test]
#[ignore = "slow: make interop"]
fn interop_a_large_object_is_put_in_pieces() {
    let Some(store) = ObjectStore::start() else { return };
    let server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    loggos_ok(&["topic", "create", "large", "--partitions", "1", "--bootstrap", &bootstrap]);
    let producer = librdkafka::producer(&bootstrap, "");
    let value = |n: u8| vec![b'a' + n; 900_000];
    for n in 0..20 {
        let record: BaseRecord<'_, [u8], [u8]> = BaseRecord::to("large").partition(0);
        producer.send(record.payload(&value(n))).map_err(|(error, _)| error).expect("queued");
        producer.flush(DEADLINE).expect("acknowledged");
    }
    let arguments = ["large", "--to", "s3://lake", "--format", "raw", "--bootstrap", &bootstrap];
    assert!(store.load(&arguments).status().expect("it runs").success());
    let copy = store.copy();
    let files = visible(&copy.path().join("large"), "raw");
    let requested: Vec<u8> = (0..20).flat_map(|n| [value(n), b"\n".to_vec()].concat()).collect();
    assert_eq!(files.len(), 1);
    assert!(fs::read(&files[0]).expect("readable") == requested, "the object differs");
}
