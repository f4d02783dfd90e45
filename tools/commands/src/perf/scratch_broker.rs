//! A temporary broker on loopback, and a cheap producer whose requests are encoded once.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_client::admin::{Admin, NewTopic};
use loggos_client::{Cluster, ClusterConfig, ConsumerConfig, OffsetSpec, SimpleConsumer};
use loggos_config::BrokerConfig;
use loggos_platform::process::{cpu_time_of, own_program};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{PartitionId, TopicPartition};
use loggos_protocol::kafka::messages::ProduceRequest;
use loggos_protocol::kafka::{decode_response, encode_request, produce};
use loggos_runtime::options::now;
use loggos_storage::probe::incompressible;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::ChildStdout;

use super::report::BrokerFigures;
use super::workload::{APPEND_BYTES, Budget, FILES, RECORD_BYTES, time_lone_writes};
use crate::Failure;

const TOPIC: &str = "perf";
const PRODUCE_VERSION: i16 = 9;
/// Requests in flight.
const WINDOW: usize = 16;
/// How long the broker may take to start, and to respond.
const DEADLINE: Duration = Duration::from_secs(30);

/// A `loggos serve --temporary`. It is killed when the value is dropped, and ends by itself if this process
/// is killed.
pub struct ScratchBroker {
    process: Child,
    address: String,
}

impl ScratchBroker {
    /// Starts it in a new directory below `dir`.
    pub async fn start(dir: &Path) -> Result<Self, Failure> {
        // A temporary server's small journal would limit the rate.
        let journal = format!("--set=loggos.journal.bytes={}", BrokerConfig::default().loggos_journal_bytes);
        let mut command = Command::new(own_program()?);
        command.env_clear().args(["serve", "--temporary", "--log=error", &journal]).env("TMPDIR", dir);

        let process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut broker = Self { process, address: String::new() };
        let address = tokio::time::timeout(DEADLINE, broker.read_address()).await.ok().flatten();
        broker.address =
            address.ok_or_else(|| Failure::failed("the broker for the measurement did not start"))?;

        let cluster = Cluster::new(ClusterConfig::new(&broker.address));
        let topic = NewTopic {
            name: TOPIC.into(),
            partitions: Some(FILES as i32),
            replication_factor: None,
            configs: Default::default(),
        };
        Admin::new(cluster.clone()).create_topic(&topic).await?;

        // This returns once every partition has a leader.
        SimpleConsumer::with_cluster(cluster, ConsumerConfig::default())
            .offsets(&topic.name, OffsetSpec::Latest)
            .await?;
        Ok(broker)
    }

    /// The server prints its addresses when it is ready.
    async fn read_address(&mut self) -> Option<String> {
        let stdout = ChildStdout::from_std(self.process.stdout.take()?).ok()?;
        let line = BufReader::new(stdout).lines().next_line().await.ok()??;
        let addresses: serde_json::Value = serde_json::from_str(&line).ok()?;
        addresses["kafka"].as_str().map(str::to_owned)
    }

    pub fn client(&self) -> Client {
        Client { address: self.address.clone(), broker_pid: self.process.id() }
    }
}

impl Drop for ScratchBroker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The producer. It blocks its thread.
pub struct Client {
    address: String,
    broker_pid: u32,
}

impl Client {
    pub fn measure(&self, budget: Budget) -> io::Result<BrokerFigures> {
        let mut socket = TcpStream::connect(&self.address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(DEADLINE))?;
        socket.set_write_timeout(Some(DEADLINE))?;

        let large =
            (0..FILES).map(|partition| request(partition, APPEND_BYTES)).collect::<io::Result<Vec<_>>>()?;
        stream(&mut socket, &large, budget.warm_up())?;

        let began = Instant::now();
        let before = cpu_time_of(self.broker_pid)?;
        let bytes = stream(&mut socket, &large, budget)?;
        let seconds = began.elapsed().as_secs_f64();
        let cpu = cpu_time_of(self.broker_pid)? - before;

        let small = request(0, RECORD_BYTES)?;
        let latency =
            time_lone_writes(|| socket.write_all(&small).and_then(|()| read_acknowledgement(&mut socket)))?;
        Ok(BrokerFigures {
            bytes_per_second: bytes as f64 / seconds,
            processors_used: cpu.as_secs_f64() / seconds,
            latency,
        })
    }
}

/// Sends large requests in turn; returns the bytes of their records once all are acknowledged.
fn stream(socket: &mut TcpStream, requests: &[Bytes], budget: Budget) -> io::Result<usize> {
    let mut sent = 0;
    for (_, request) in budget.appends(1).zip(requests.iter().cycle()) {
        if sent >= WINDOW {
            read_acknowledgement(socket)?;
        }
        socket.write_all(request)?;
        sent += 1;
    }

    (0..sent.min(WINDOW)).try_for_each(|_| read_acknowledgement(socket))?;
    Ok(sent * APPEND_BYTES)
}

/// A Produce with `acks=all` and so many bytes of records.
fn request(partition: usize, bytes: usize) -> io::Result<Bytes> {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    let timestamp = now();
    for value in incompressible(bytes).chunks(RECORD_BYTES) {
        batch.push(&RecordView { key: None, value: Some(value), headers: &[], timestamp });
    }

    let target = TopicPartition::new(TOPIC, PartitionId::new(partition as i32));
    let request = produce::request([(&target, batch.build().to_bytes())], DEADLINE);
    encode_request(PRODUCE_VERSION, 0, None, &request).map_err(io::Error::other)
}

fn read_acknowledgement(socket: &mut TcpStream) -> io::Result<()> {
    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    let mut frame = Vec::new();
    socket.take(u32::from_be_bytes(length).into()).read_to_end(&mut frame)?;

    let (_, response) =
        decode_response::<ProduceRequest>(frame.into(), PRODUCE_VERSION).map_err(io::Error::other)?;
    match produce::only_result(response).filter(|partition| partition.error_code != 0) {
        Some(rejected) => {
            Err(io::Error::other(format!("it rejected a batch with error code {}", rejected.error_code)))
        }
        None => Ok(()),
    }
}
