//! The first consumer of a backlog that has left the page cache.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};

use loggos_client::{Message, TransactionalConfig, TransactionalProducer};
use loggos_harness::cluster::segments;
use loggos_harness::{STEADY, Server, binary, eventually};
use rustix::fs::{Advice, fadvise};
use tempfile::TempDir;

use crate::http_records::fixture::{Http, Site};
use crate::schemas::cluster::{Cluster, leader_in_sync};
use crate::support::faulty_disk::Fault;

const LINES: usize = 1600;
const LINE_BYTES: usize = 10_000;

fn direct_bytes(http: &Http) -> usize {
    let metrics = http.get("/metrics");
    let value = |line: &str| line.strip_prefix("loggos_broker_direct_read_bytes_total ")?.parse().ok();
    metrics.as_str().expect("text").lines().find_map(value).unwrap_or(0)
}

#[test]
fn it_reads_around_the_page_cache_and_gets_no_corrupt_batch() {
    let lines: String = (0..LINES).map(|number| format!("{number:0LINE_BYTES$}\n")).collect();
    for (flags, batch_bytes) in [(&[][..], 16_384), (&["--secure"], 300_000)] {
        // The system's temporary directory may be in memory.
        let dir = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        // On a slow machine the scrubber would find the corruption first, and fill the page cache.
        let no_scrubbing = ["--set", "loggos.scrub.bytes.per.second=0"];
        let all_flags = [&STEADY[..], &no_scrubbing, flags].concat();
        let mut site = Site::of(Server::start_in(&dir.path().join("data"), &all_flags));
        let segments = ["intact", "corrupt"].map(|topic| {
            assert!(
                site.tool(&format!("produce {topic} --batch-bytes {batch_bytes}"), &lines).status.success()
            );
            let path = site.server.data_dir().join(format!("broker/{topic}-0/{:020}.log", 0));
            File::options().write(true).open(path).expect("a segment")
        });
        site.server.stop();
        segments[1].write_all_at(b"corrupt", (lines.len() / 2 + LINE_BYTES / 2) as u64).expect("written");
        site.server.restart();
        site = Site::of(site.server);
        if !flags.is_empty() {
            site.http = site.user("admin", "--admin");
        }
        for segment in &segments {
            segment.sync_all().expect("synced");
            fadvise(segment, 0, None, Advice::DontNeed).expect("evicted");
        }

        assert!(site.run("consume intact -e") == lines);
        let first = direct_bytes(&site.http);
        assert!(first > 0, "nothing was read directly");
        assert!(site.run("consume intact -e") == lines);
        assert_eq!(direct_bytes(&site.http), first, "the second consumer fills the page cache");

        // A client that found the corruption itself would not make the broker log it.
        let output = site.tool("consume corrupt -e", "");
        assert!(!output.status.success() && lines.as_bytes().starts_with(&output.stdout));
        assert!(direct_bytes(&site.http) > first);
        site.server.logs(&["corrupt-0", "position"]);
    }
}

/// Writes 60 MB in transactions, of which every third aborts. Returns the numbers of the committed records.
async fn write_transactions(bootstrap: &str, topic: &str) -> Vec<usize> {
    let mut producer =
        TransactionalProducer::init(TransactionalConfig::new(bootstrap, topic)).await.expect("an epoch");
    let mut committed = Vec::new();
    for transaction in 0..30 {
        let numbers = transaction * 200..(transaction + 1) * 200;
        let mut deliveries = Vec::new();
        for number in numbers.clone() {
            let value = format!("{number:0LINE_BYTES$}").into_bytes();
            let message = Message { key: Some(number.to_string().into()), ..Message::of(value) };
            deliveries.push(producer.queue(&topic.into(), None, message).await.expect("queued"));
        }
        futures::future::try_join_all(deliveries).await.expect("written");
        if transaction % 3 == 0 {
            producer.abort().await.expect("aborted");
        } else {
            producer.commit().await.expect("committed");
            committed.extend(numbers);
        }
    }
    committed
}

#[test]
#[ignore = "takes a minute, and a temporary directory on a disk: make chaos"]
fn chaos_of_cold_backlogs() {
    let Cluster { servers, disks, apis, dir } = &mut Cluster::start(false);
    let bootstrap = servers.iter().map(Server::bootstrap).collect::<Vec<_>>().join(",");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for topic in ["killed", "compacted", "mirrored", "hung", "failed"] {
        dir.ok(&format!(
            "topic create {topic} --partitions 1 --replication-factor 3 -b {bootstrap} \
             -c segment.bytes=50000000 -c min.cleanable.dirty.ratio=0"
        ));
        let committed = runtime.block_on(write_transactions(&bootstrap, topic));
        // A clean stop syncs the segments.
        for at in 0..servers.len() {
            leader_in_sync(servers, apis, topic);
            servers[at].stop();
            servers[at].restart();
        }
        let leader = leader_in_sync(servers, apis, topic);
        for (path, _) in servers.iter().flat_map(|server| segments(server, topic)) {
            fadvise(File::open(path).unwrap(), 0, None, Advice::DontNeed).unwrap();
        }
        let copy = (topic == "mirrored").then(|| Server::start(&STEADY));
        let source = copy.as_ref().map_or(bootstrap.clone(), Server::bootstrap);
        if copy.is_some() {
            dir.ok(&format!("mirror --once --from {bootstrap} --to {source} --topics {topic}"));
        }
        let arguments = ["consume", topic, "-e", "--read-committed", "-b", &source];
        let mut consumer = Command::new(binary()).args(arguments).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(consumer.stdout.take().unwrap()).lines();
        let mut numbers = lines.map(|line| line.unwrap().parse::<usize>().unwrap());
        // The full pipe holds the consumer in the middle of the backlog.
        let mut read: Vec<_> = numbers.by_ref().take(500).collect();
        assert!(direct_bytes(&Http::at(servers[leader].addresses().http)) > 0, "{topic}");
        match topic {
            "killed" => servers[leader].kill(),
            "hung" => disks[leader].inject(Fault::Hung, "/broker/"),
            "failed" => disks[leader].inject(Fault::Failed, "/broker/"),
            "compacted" => {
                dir.ok(&format!("topic alter {topic} -c cleanup.policy=compact -b {bootstrap}"));
                let is_cleaned = || {
                    let path = servers[leader].data_dir().join(format!("broker/{topic}-0/{:020}.log", 0));
                    path.metadata().is_ok_and(|file| file.len() < 40_000_000)
                };
                eventually("the aborted records are removed", is_cleaned);
            }
            _ => {}
        }
        // A write makes the leader notice its disk.
        dir.produce(&format!("{topic} --key later -b {bootstrap}"), "0\n");
        read.extend(numbers);
        assert!(consumer.wait().unwrap().success() && read == committed, "{topic}");
        disks[leader].heal();
        if topic == "killed" {
            servers[leader].restart();
        }
    }
}
