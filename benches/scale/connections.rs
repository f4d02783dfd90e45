//! Many connections to one broker: idle, all producing to one partition, and all waiting for its next record.

use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use loggos_benches::cluster::Cluster;
use loggos_benches::load::{self, TIMEOUT};
use loggos_harness::wire::{name, read_response};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use loggos_protocol::kafka::messages::{FetchRequest, ProduceRequest};
use loggos_protocol::kafka::{ErrorCode, KafkaRequest, encode_request};
use loggos_registry::clock;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::{Outcome, Run, shape, start};

const USUAL_CONNECTIONS: u32 = 1_000;
/// Requests of each kind, over all connections.
const REQUESTS: usize = 40_000;
const TOPIC: &str = "shared";
/// The last version of Produce and of Fetch that names topics.
const VERSION: i16 = 12;

pub fn measure(run: &mut Run<'_>) -> Outcome {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let cluster = start(1, &[])?;
    load::create_topic(&cluster.bootstrap(), &shape(TOPIC, 1, 0))?;
    let producer = [connect(&cluster)?];
    produce(&producer)?;

    let (count, empty, began) = (USUAL_CONNECTIONS * run.times, cluster.memory_mib(), Instant::now());
    let kib_each = || (cluster.memory_mib() - empty) * 1024.0 / f64::from(count);
    let sockets: Vec<TcpStream> = (0..count).map(|_| connect(&cluster)).collect::<Outcome<_>>()?;
    let mut end = produce(&sockets)?;
    run.note("connections", count.into());
    run.note("connected and a record acknowledged, µs each", micros(began.elapsed() / count));
    run.note("memory of each, KiB", kib_each());
    run.note_idle_cpu(&cluster);

    let rounds = REQUESTS.div_ceil(sockets.len()) as u32;
    let before = cluster.cpu_time();
    for _ in 0..rounds {
        end = produce(&sockets)?;
    }
    run.note("all produce: CPU µs per request", micros((cluster.cpu_time() - before) / (rounds * count)));

    let before = cluster.cpu_time();
    for _ in 0..rounds {
        send(&sockets, &fetch_from(end))?;
        end = produce(&producer)?;
        sockets.iter().try_for_each(receive_record)?;
    }
    run.note(
        "all wait for a record: CPU µs per fetch",
        micros((cluster.cpu_time() - before) / (rounds * count)),
    );
    run.note("memory of each afterwards, KiB", kib_each());
    Ok(())
}

fn micros(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

fn connect(cluster: &Cluster) -> Outcome<TcpStream> {
    let socket = TcpStream::connect(cluster.bootstrap())?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

/// Produces a record on each connection at once. Returns the log's end.
fn produce(sockets: &[TcpStream]) -> Outcome<i64> {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(&RecordView { key: None, value: Some(&[7; 100]), headers: &[], timestamp: clock::now() });
    let partition = PartitionProduceData::default().with_records(Some(batch.build().to_bytes()));
    let topic = TopicProduceData::default().with_name(name(TOPIC)).with_partition_data(vec![partition]);
    let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(TIMEOUT.as_millis() as i32);
    send(sockets, &request.with_topic_data(vec![topic]))?;
    sockets.iter().try_fold(0, |end, socket| {
        let response = &read_response::<ProduceRequest>(socket, VERSION)?.responses[0].partition_responses[0];
        ErrorCode::new(response.error_code).ok().map_err(|code| code.to_string())?;
        Ok(end.max(response.base_offset + 1))
    })
}

/// A fetch without a session, as librdkafka sends it.
fn fetch_from(offset: i64) -> FetchRequest {
    let partition = FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(name(TOPIC)).with_partitions(vec![partition]);
    let request = FetchRequest::default().with_max_wait_ms(TIMEOUT.as_millis() as i32).with_min_bytes(1);
    request.with_session_epoch(-1).with_topics(vec![topic])
}

fn receive_record(socket: &TcpStream) -> Outcome {
    match &read_response::<FetchRequest>(socket, VERSION)?.responses[0].partitions[0].records {
        Some(records) if !records.is_empty() => Ok(()),
        _ => Err("a fetch returned no record".into()),
    }
}

fn send(sockets: &[TcpStream], request: &impl KafkaRequest) -> Outcome {
    let frame = encode_request(VERSION, 1, Some("bench"), request)?;
    Ok(sockets.iter().try_for_each(|mut socket| socket.write_all(&frame))?)
}
