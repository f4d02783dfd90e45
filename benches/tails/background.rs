//! Acknowledgements at a steady load: calm, beside each kind of Loggos's background work, and for a bare
//! writer that syncs the same bytes.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use loggos_benches::bare::Requests;
use loggos_benches::broker::Kind;
use loggos_benches::cluster::Cluster;
use loggos_benches::load::{self, Latencies, Shape, TIMEOUT};
use loggos_benches::raw_disk;
use loggos_benches::table::Figures;
use loggos_harness::wire::{Client, name};
use loggos_protocol::kafka::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use loggos_protocol::kafka::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use loggos_protocol::kafka::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, CreateTopicsRequest, FetchRequest,
    IncrementalAlterConfigsRequest,
};
use loggos_protocol::kafka::{KafkaRequest, StrBytes, encode_request};

use crate::{Options, Outcome, ms, note_latencies};

const RECORD_BYTES: usize = 1024;
/// The records of a steady request, as in a batch of the Java producer, and of one that fills the backlog.
const STEADY_RECORDS: usize = 15;
const BULK_RECORDS: usize = 960;
const BULK: &str = "bulk";
/// How often a phase checks whether it is over.
const POLL: Duration = Duration::from_millis(100);
/// The resource types of configs.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

pub type Work = fn(&Run<'_>) -> Outcome<Latencies>;

/// Each with the servers that it needs. Compaction is the last on one server, because it shrinks the log.
pub const WORK: [(&str, usize, Work); 6] = [
    ("bare-writer", 1, bare_writer),
    ("plain-reader", 1, plain_reader),
    ("backlog", 1, backlog),
    ("scrubber", 1, scrubber),
    ("compaction", 1, compaction),
    ("catch-up", 3, catch_up),
];

pub fn measure(kind: &Kind, servers: usize, options: &Options, figures: &mut Figures) -> Outcome {
    let work: Vec<_> = WORK.into_iter().filter(|work| work.1 == servers && options.selects(work.0)).collect();
    if work.is_empty() {
        return Ok(());
    }
    let run = Run::start(kind, servers, options)?;
    // The first phase lets the journal prepare its files.
    run.for_a_phase()?;
    let calm = run.for_a_phase()?;
    note_latencies(figures, &format!("calm on {servers}"), &calm);
    let mut plain_p99 = None;
    for (name, _, work) in work {
        let began = Instant::now();
        let latencies = work(&run)?;
        figures.note(format!("{name}: seconds"), began.elapsed().as_secs_f64());
        note_latencies(figures, name, &latencies);
        figures.note(format!("{name}: p99 against calm"), ms(&latencies, 0.99) / ms(&calm, 0.99));

        if name == "plain-reader" {
            plain_p99 = Some(ms(&latencies, 0.99));
        } else if name == "backlog"
            && let Some(plain_p99) = plain_p99
        {
            figures.note("backlog: p99 against the plain reader", ms(&latencies, 0.99) / plain_p99);
        }
    }
    Ok(())
}

pub struct Run<'a> {
    options: &'a Options,
    cluster: Cluster,
    /// The address of the server that leads everything.
    leader: String,
    steady: Requests,
    interval: Duration,
}

impl<'a> Run<'a> {
    fn start(kind: &Kind, servers: usize, options: &'a Options) -> Outcome<Self> {
        let settings = [("log.cleaner.backoff.ms", "100"), ("loggos.scrub.bytes.per.second", "0")];
        let cluster = Cluster::of_size(servers, kind, Path::new(""), &settings)?;
        let shape = |topic: &str, partitions| Shape {
            topic: topic.to_owned(),
            partitions,
            record_bytes: RECORD_BYTES,
            linger_ms: 0,
        };
        let (steady, bulk) = (shape("steady", 6), shape(BULK, 1));
        let run = Self {
            options,
            leader: cluster.bootstrap().split(',').next().ok_or("no server")?.to_owned(),
            cluster,
            steady: Requests::produce(&steady, STEADY_RECORDS)?,
            interval: Duration::from_secs_f64((STEADY_RECORDS * RECORD_BYTES) as f64 / options.rate / 1e6),
        };
        run.create(&steady, servers)?;
        run.create(&bulk, 1)?;
        run.configure(TOPIC, BULK, "segment.bytes", &(options.megabytes * 100_000).to_string())?;
        Requests::keyed(&bulk, BULK_RECORDS, options.megabytes as usize / 10)?.send(
            &run.leader,
            options.megabytes,
            Duration::ZERO,
        )?;
        raw_disk::evict(&run.bulk_dir())?;
        Ok(run)
    }

    fn call<T: KafkaRequest>(&self, version: i16, request: &T) -> Outcome<T::Response> {
        Ok(Client::try_connect(self.leader.parse()?, TIMEOUT)?.try_call(version, request)?)
    }

    fn create(&self, shape: &Shape, replicas: usize) -> Outcome {
        let assignments = (0..shape.partitions).map(|partition| {
            CreatableReplicaAssignment::default()
                .with_partition_index(partition)
                .with_broker_ids(brokers(replicas))
        });
        let topic = CreatableTopic::default()
            .with_name(name(&shape.topic))
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments(assignments.collect());
        succeeded(
            self.call(5, &CreateTopicsRequest::default().with_topics(vec![topic]))?.topics[0].error_code,
        )?;
        Ok(load::produce(&self.leader, shape, shape.partitions as u64).map(drop)?)
    }

    fn configure(&self, kind: i8, resource: &'static str, key: &'static str, value: &str) -> Outcome {
        let config = AlterableConfig::default()
            .with_name(key.into())
            .with_value(Some(StrBytes::from_string(value.to_owned())));
        let resource = AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(resource.into())
            .with_configs(vec![config]);
        succeeded(
            self.call(1, &IncrementalAlterConfigsRequest::default().with_resources(vec![resource]))?
                .responses[0]
                .error_code,
        )
    }

    fn bulk_dir(&self) -> PathBuf {
        self.cluster.log_dir(0).join(format!("{BULK}-0"))
    }

    /// The files of that log's segments, in order.
    fn bulk_segments(&self) -> io::Result<Vec<PathBuf>> {
        let mut segments: Vec<_> = self.bulk_dir().read_dir()?.flatten().map(|entry| entry.path()).collect();
        segments.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
        segments.sort();
        Ok(segments)
    }

    fn requests_in(&self, time: Duration) -> u32 {
        time.div_duration_f64(self.interval) as u32
    }

    fn for_a_phase(&self) -> Outcome<Latencies> {
        let began = Instant::now();
        self.until(|| began.elapsed().as_secs() >= self.options.seconds)
    }

    /// Sends the steady load.
    fn until(&self, is_over: impl Fn() -> bool) -> Outcome<Latencies> {
        let (began, mut latencies) = (Instant::now(), load::latencies());
        while !is_over() {
            if began.elapsed() > TIMEOUT {
                return Err("the background work did not finish".into());
            }
            latencies.add(self.steady.send(&self.leader, self.requests_in(POLL), self.interval)?)?;
        }
        Ok(latencies)
    }
}

fn brokers(count: usize) -> Vec<BrokerId> {
    (1..).take(count).map(BrokerId).collect()
}

fn succeeded(code: i16) -> Outcome {
    if code == 0 { Ok(()) } else { Err(format!("a request failed with error code {code}").into()) }
}

/// The broker is idle meanwhile.
fn bare_writer(run: &Run<'_>) -> Outcome<Latencies> {
    let count = run.requests_in(Duration::from_secs(run.options.seconds));
    Ok(raw_disk::append_latencies(
        &run.cluster.log_dir(0),
        STEADY_RECORDS * RECORD_BYTES,
        count,
        run.interval,
    )?)
}

/// A thread reads the files of [`backlog`] from the disk as fast as it can, as `dd bs=1M` would. A backlog's
/// reader must disturb no more than this.
fn plain_reader(run: &Run<'_>) -> Outcome<Latencies> {
    let segments = run.bulk_segments()?;
    let reader = std::thread::spawn(move || -> io::Result<()> {
        let mut buffer = vec![0; 1 << 20];
        for segment in segments {
            let mut file = File::open(segment)?;
            while file.read(&mut buffer)? > 0 {}
        }
        Ok(())
    });
    let latencies = run.until(|| reader.is_finished())?;
    reader.join().map_err(|_| "the reader panicked")??;

    // The next work must find the log on the disk too.
    raw_disk::evict(&run.bulk_dir())?;
    Ok(latencies)
}

/// A consumer reads the log from the disk as fast as it can.
fn backlog(run: &Run<'_>) -> Outcome<Latencies> {
    let (mut socket, batches) = (TcpStream::connect(&run.leader)?, i64::from(run.options.megabytes));
    let consumer = std::thread::spawn(move || -> io::Result<()> {
        let (mut prefix, mut buffer) = ([0; 4], vec![0; 128 << 10]);
        for batch in 0..batches {
            let partition = FetchPartition::default()
                .with_fetch_offset(1 + batch * BULK_RECORDS as i64)
                .with_partition_max_bytes(1 << 20);
            let topic = FetchTopic::default().with_topic(name(BULK)).with_partitions(vec![partition]);
            let request =
                FetchRequest::default().with_max_wait_ms(500).with_min_bytes(1).with_topics(vec![topic]);
            socket.write_all(&encode_request(11, 0, None, &request).map_err(io::Error::other)?)?;
            socket.read_exact(&mut prefix)?;
            let mut response = (&socket).take(u32::from_be_bytes(prefix).into());
            assert!(response.limit() as usize > BULK_RECORDS * RECORD_BYTES, "each response has a batch");
            while response.read(&mut buffer)? > 0 {}
        }
        Ok(())
    });
    let latencies = run.until(|| consumer.is_finished())?;
    consumer.join().map_err(|_| "the consumer panicked")??;
    Ok(latencies)
}

/// Without its limit, so that it takes what it can get.
fn scrubber(run: &Run<'_>) -> Outcome<Latencies> {
    run.configure(BROKER, "", "loggos.scrub.interval.ms", "1000")?;
    run.configure(BROKER, "", "loggos.scrub.bytes.per.second", "2000000000")?;
    let latencies = run.for_a_phase()?;
    run.configure(BROKER, "", "loggos.scrub.bytes.per.second", "0")?;
    Ok(latencies)
}

fn compaction(run: &Run<'_>) -> Outcome<Latencies> {
    let segments = run.bulk_segments()?;
    let last_sealed = segments.iter().nth_back(1).ok_or("no sealed segment")?;
    let inode = last_sealed.metadata()?.ino();
    run.configure(TOPIC, BULK, "cleanup.policy", "compact")?;
    let mut latencies = run.until(|| !last_sealed.metadata().is_ok_and(|file| file.ino() == inode))?;
    // The disk frees the old segments after the swap.
    latencies.add(run.for_a_phase()?)?;
    Ok(latencies)
}

/// A follower of the steady load gets a replica of the log.
fn catch_up(run: &Run<'_>) -> Outcome<Latencies> {
    let partition = ReassignablePartition::default().with_replicas(Some(brokers(2)));
    let topic = ReassignableTopic::default().with_name(name(BULK)).with_partitions(vec![partition]);
    let response = run.call(0, &AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]))?;
    succeeded(response.responses[0].partitions[0].error_code)?;
    run.until(|| run.cluster.topic_state(0, BULK).is_ok_and(|state| state.in_sync == 2))
}
