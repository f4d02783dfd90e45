//! Replays of history whose local segments are gone, by a bare client that only counts batches. Prints a
//! Markdown table.
//!
//! `cargo bench -p loggos-benches --bench tier_reads -- directory` (or `minio`, `crowd`, `seek`)

#![allow(clippy::print_stdout, reason = "a bench reports on stdout")]

use std::error::Error;
use std::io::Write;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use loggos_benches::broker::{Broker, Extra, Kind};
use loggos_benches::kernel;
use loggos_benches::load::{self, Shape, TIMEOUT};
use loggos_benches::table::{Figures, in_turn, side_by_side};
use loggos_harness::wire::{Client, name, text};
use loggos_harness::{Minio, Server, StoreFault, StoreProxy, http_get};
use loggos_protocol::batch::{self, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId};
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use loggos_protocol::kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use loggos_protocol::kafka::messages::{
    BrokerId, FetchRequest, IncrementalAlterConfigsRequest, ListOffsetsRequest,
};
use loggos_protocol::registry::record::Record;
use loggos_store_sim::MemoryStore;
use loggos_tier::part::{Builder, PART_BYTES};
use loggos_tier::store::{self, Store};
use loggos_tier::{Head, History, PARTS, Page};
use tempfile::TempDir;

const TOPIC: &str = "history";
const MIB: f64 = (1 << 20) as f64;
const LATEST: i64 = -1;
const EARLIEST_LOCAL: i64 = -4;
const ADDED_LATENCY: Duration = Duration::from_millis(50);
const PLAIN_GETS: usize = 32;
/// Kafka with the plug-in of its own tests, which copies segments to a directory.
const KAFKA_PLUG_IN: [(&str, &str); 8] = [
    ("remote.log.storage.system.enable", "true"),
    (
        "remote.log.storage.manager.class.name",
        "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
    ),
    ("remote.log.metadata.manager.listener.name", "PLAINTEXT"),
    ("rlmm.config.remote.log.metadata.topic.replication.factor", "1"),
    ("rlmm.config.remote.log.metadata.topic.min.isr", "1"),
    ("remote.log.manager.task.interval.ms", "1000"),
    ("log.retention.check.interval.ms", "1000"),
    ("log.initial.task.delay.ms", "1000"),
];

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Clone, Copy, ValueEnum)]
enum Scenario {
    /// From a directory, beside Kafka's test plug-in
    Directory,
    /// From MinIO with 50 ms added, beside plain parallel GETs
    Minio,
    /// 1,000 partitions through a cache of 256 MiB
    Crowd,
    /// The GETs of a cold seek in a large manifest, and the size of its head
    Seek,
}

#[derive(Parser)]
struct Options {
    #[arg(value_enum)]
    scenario: Scenario,
    /// The brokers of the scenario `directory`
    #[arg(long, value_enum, value_delimiter = ',', default_value = "loggos,kafka")]
    kinds: Vec<Kind>,
    /// Partitions [default: 1 for directory, 1,100 for minio, 1000 for crowd]
    #[arg(long, value_delimiter = ',')]
    partitions: Vec<i32>,
    /// MiB of history
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Before a replay from MinIO, fill and free as much page cache as the history takes. A virtual machine
    /// that returns free memory to its host writes ten times slower to pages that it has not just used
    #[arg(long)]
    warm_memory: bool,
    /// TiB in the manifest of the scenario `seek`; 8 make a million parts
    #[arg(long, default_value_t = 1)]
    tib: i64,
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// The directory that has `kafka-4.4.0/lib` with the plug-in
    #[arg(long, default_value = "target/peers/tiered")]
    peers: PathBuf,
    /// Cargo passes it
    #[arg(long, hide = true)]
    bench: bool,
}

/// A broker's topic, all of which is evicted.
struct Evicted {
    client: Client,
    ends: Vec<i64>,
}

impl Evicted {
    fn fill(bootstrap: &str, partitions: i32, mib: u64) -> Outcome<Self> {
        let shape = Shape { topic: TOPIC.to_owned(), partitions, record_bytes: 1024, linger_ms: 20 };
        load::create_topic(bootstrap, &shape)?;
        let client = Client::try_connect(bootstrap.parse::<SocketAddr>()?, TIMEOUT)?;
        let mut topic = Self { client, ends: vec![0; partitions as usize] };
        topic.configure(&[("remote.storage.enable", "true"), ("segment.bytes", "134217728")])?;
        load::produce(bootstrap, &shape, mib << 10)?;
        topic.configure(&[("local.retention.ms", "1000")])?;
        topic.ends = topic.offsets(LATEST)?;
        let began = Instant::now();
        while topic.offsets(EARLIEST_LOCAL)? != topic.ends {
            if began.elapsed() > TIMEOUT {
                return Err("the segments were not evicted in time".into());
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        // The writeback of the history is not part of a replay.
        rustix::fs::sync();
        Ok(topic)
    }

    fn configure(&mut self, configs: &[(&str, &str)]) -> Outcome {
        let config = |(key, value): &(&str, &str)| {
            AlterableConfig::default().with_name(text(key)).with_value(Some(text(value)))
        };
        let resource = AlterConfigsResource::default().with_resource_type(2).with_resource_name(text(TOPIC));
        let resources = vec![resource.with_configs(configs.iter().map(config).collect())];
        let response =
            self.client.try_call(1, &IncrementalAlterConfigsRequest::default().with_resources(resources))?;
        match &response.responses[0] {
            result if result.error_code == 0 => Ok(()),
            result => Err(format!("can't set {configs:?}: {:?}", result.error_message).into()),
        }
    }

    fn offsets(&mut self, timestamp: i64) -> Outcome<Vec<i64>> {
        let one = |id| ListOffsetsPartition::default().with_partition_index(id).with_timestamp(timestamp);
        let partitions = (0..self.ends.len() as i32).map(one).collect();
        let topic = ListOffsetsTopic::default().with_name(name(TOPIC)).with_partitions(partitions);
        let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
        let mut found = self.client.try_call(9, &request)?.topics.remove(0).partitions;
        found.sort_by_key(|partition| partition.partition_index);
        Ok(found.iter().map(|partition| partition.offset).collect())
    }

    /// Reads everything with the Java consumer's limits, and returns the MiB and the seconds.
    fn replay(&mut self) -> Outcome<(f64, f64)> {
        let (mut offsets, mut bytes, began) = (vec![0; self.ends.len()], 0, Instant::now());
        while offsets != self.ends {
            let behind = (0..offsets.len()).filter(|id| offsets[*id] < self.ends[*id]).map(|id| {
                let partition =
                    FetchPartition::default().with_partition(id as i32).with_fetch_offset(offsets[id]);
                partition.with_partition_max_bytes(1 << 20)
            });
            let topic = FetchTopic::default().with_topic(name(TOPIC)).with_partitions(behind.collect());
            let request =
                FetchRequest::default().with_max_wait_ms(500).with_min_bytes(1).with_max_bytes(50 << 20);
            let response = self.client.try_call(12, &request.with_topics(vec![topic]))?;
            for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
                if data.error_code != 0 || began.elapsed() > TIMEOUT {
                    return Err(format!("error {} after {:?}", data.error_code, began.elapsed()).into());
                }
                for view in batch::scan(data.records.as_deref().unwrap_or_default()).map_while(Result::ok) {
                    offsets[data.partition_index as usize] = view.header.next_offset().raw();
                    bytes += view.bytes.len();
                }
            }
        }
        Ok((bytes as f64 / MIB, began.elapsed().as_secs_f64()))
    }
}

fn directory(options: &Options, kind: &Kind, partitions: i32, figures: &mut Figures) -> Outcome {
    let store = TempDir::with_prefix("loggos-bench-")?;
    let path = store.path().display().to_string();
    // A lone Loggos keeps its store in its data directory.
    let settings = if kind.is_kafka() {
        [&KAFKA_PLUG_IN[..], &[("rsm.config.dir", &path)]].concat()
    } else {
        Vec::new()
    };
    // The plug-in's jar makes Kafka create a log file below its working directory.
    let here = std::env::current_dir()?;
    std::env::set_current_dir(if kind.is_kafka() { store.path() } else { here.as_path() })?;
    let broker = Broker::start_with(kind, &options.peers, Extra { settings: &settings, ..Extra::default() });
    std::env::set_current_dir(&here)?;
    let broker = broker?;
    let mut topic = Evicted::fill(&broker.bootstrap, partitions, options.mib)?;
    let before = kernel::cpu_time(broker.pid());
    let (mib, seconds) = topic.replay()?;
    let cpu = kernel::cpu_time(broker.pid()) - before;
    figures.note(format!("{partitions} partitions: MiB/s"), mib / seconds);
    figures.note(format!("{partitions} partitions: CPU ms per MiB"), cpu.as_secs_f64() * 1e3 / mib);
    figures.note(format!("{partitions} partitions: most resident MiB"), kernel::memory_mib(broker.pid()).1);
    Ok(())
}

/// The file has no name, so its pages are free again at the end.
fn warm_memory(mib: u64) -> Outcome {
    let mut file = tempfile::tempfile()?;
    let zeros = vec![0; 1 << 20];
    Ok((0..mib).try_for_each(|_| file.write_all(&zeros))?)
}

fn minio(options: &Options, partitions: i32, figures: &mut Figures) -> Outcome {
    let minio = Minio::start().ok_or("no MinIO")?;
    let proxy = StoreProxy::start(minio.address());
    let server = Server::start(&["--tier", &proxy.url("bench")]);
    let mut topic = Evicted::fill(&server.bootstrap(), partitions, options.mib)?;
    proxy.set_for("GET", StoreFault::Delay(ADDED_LATENCY));
    if options.warm_memory {
        warm_memory(options.mib)?;
    }
    let (mib, seconds) = topic.replay()?;
    figures.note(
        format!("{partitions} partitions: GETs per GiB"),
        proxy.count("GET", "/parts/") as f64 * 1024.0 / mib,
    );

    let (store, mut objects) = (store::open(&proxy.url("bench"))?, Vec::new());
    store.list(PARTS, &mut |object| objects.push(object))?;
    let (next, began) = (AtomicUsize::new(0), Instant::now());
    std::thread::scope(|scope| {
        for _ in 0..PLAIN_GETS {
            scope.spawn(|| {
                while let Some(object) = objects.get(next.fetch_add(1, Ordering::Relaxed)) {
                    store.read(&object.name, None, &mut |_| ControlFlow::Continue(())).expect("a GET");
                }
            });
        }
    });
    let plain =
        objects.iter().map(|object| object.len).sum::<u64>() as f64 / MIB / began.elapsed().as_secs_f64();
    figures.note(format!("{partitions} partitions: MiB/s"), mib / seconds);
    figures.note(format!("{partitions} partitions: MiB/s of {PLAIN_GETS} plain GETs"), plain);
    figures.note(format!("{partitions} partitions: % of that"), 100.0 * mib / seconds / plain);
    Ok(())
}

fn crowd(options: &Options, partitions: i32, figures: &mut Figures) -> Outcome {
    let server = Server::start(&["--set", "loggos.tier.cache.bytes=268435456"]);
    let (mib, seconds) = Evicted::fill(&server.bootstrap(), partitions, options.mib)?.replay()?;
    let metrics = http_get(server.addresses().http, "/metrics").1;
    let downloaded =
        metrics.lines().find_map(|line| line.strip_prefix("loggos_tier_downloaded_bytes_total "));
    let downloaded: f64 = downloaded.ok_or("nothing was downloaded")?.parse()?;
    figures.note(format!("{partitions} partitions: MiB/s"), mib / seconds);
    figures.note(
        format!("{partitions} partitions: bytes downloaded per 100 read"),
        100.0 * downloaded / MIB / mib,
    );
    Ok(())
}

/// The manifest has the parts of so many TiB, but each has one small record.
fn seek(tib: i64, figures: &mut Figures) -> Outcome {
    let (store, parts) = (Arc::new(MemoryStore::default()), (tib << 40) / PART_BYTES as i64);
    let (topic_id, partition) = (TopicId::from_bytes([1; 16]), PartitionId::new(0));
    let mut builder = Builder {
        topic_id,
        partition,
        writer: (1, LeaderEpoch::new(0)),
        head: Head::default(),
        root: Page::default(),
    };
    let mut kept = Vec::new();
    for offset in (0..parts).map(Offset::new) {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.push(&RecordView::default());
        let mut batch = batch.build();
        batch.header.base_offset = offset;
        let built = builder
            .push(batch.to_bytes().to_vec(), Vec::new(), None, 0, Timestamp::new(0))
            .ok_or("no part")?;
        if [0, parts - 1].contains(&offset.raw()) {
            figures.note(
                format!("Bytes in the registry at part {}", offset.next()),
                built.head.to_bytes().len() as f64,
            );
        }
        // Only the parts with pages are kept, since the roots of all would take gigabytes.
        if built.root.entries.last().is_some_and(|entry| entry.level > 0) {
            store.put(&built.name.to_string(), built.content)?;
            kept.push(offset);
        }
    }
    for offset in kept.into_iter().step_by(97) {
        let (history, before) = (History::new(store.clone()), store.reads.load(Ordering::Relaxed));
        history.body(&history.parts_from(&builder.head, offset, 1)?[0])?;
        figures.note(
            format!("GETs of a cold seek in {tib} TiB"),
            (store.reads.load(Ordering::Relaxed) - before) as f64,
        );
    }
    Ok(())
}

fn main() -> Outcome {
    let (options, mut figures) = (Options::parse(), Figures::default());
    let each = |usual: &[i32]| {
        if options.partitions.is_empty() { usual.to_vec() } else { options.partitions.clone() }
    };
    for _ in 0..options.runs {
        match options.scenario {
            Scenario::Directory => {
                in_turn(options.runs, &options.kinds, Kind::name, |kind, figures| {
                    let measured = each(&[1])
                        .into_iter()
                        .try_for_each(|count| directory(&options, kind, count, figures));
                    measured.map_err(|error| error.to_string())
                });
                return Ok(());
            }
            Scenario::Minio => {
                each(&[1, 100]).into_iter().try_for_each(|count| minio(&options, count, &mut figures))?
            }
            Scenario::Crowd => {
                each(&[1000]).into_iter().try_for_each(|count| crowd(&options, count, &mut figures))?
            }
            Scenario::Seek => seek(options.tib, &mut figures)?,
        }
    }
    println!("{}", side_by_side(&["loggos"], &[figures]));
    Ok(())
}
