//! The producers of the failover bench. Each sends to the partitions in turn at a fixed rate until it is
//! stopped, and reports the number of each acknowledged record and when it was sent.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use futures::stream::{FuturesUnordered, StreamExt};
use loggos_benches::peer_java;
use loggos_client::{ClusterConfig, Message, Producer, ProducerConfig};
use loggos_harness::{kafka, root};
use loggos_protocol::ids::{PartitionId, TopicName};
use rdkafka::ClientContext;
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::producer::{BaseRecord, DeliveryResult, ProducerContext, ThreadedProducer};

pub const RECORD_BYTES: usize = 200;
const TICK: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Client {
    /// Ours. Only it carries a thousand partitions: librdkafka sends one request for each.
    Loggos,
    Librdkafka,
    Java,
}

/// Takes the number of an acknowledged record, and when it was sent.
pub type Report = Box<dyn Fn(u64, Instant) + Send + Sync>;

pub struct Load {
    pub bootstrap: String,
    pub topic: &'static str,
    pub partitions: u64,
    pub rate: u64,
    /// Of our client.
    pub retry_backoff: Duration,
    /// Of the others, as `name=value`.
    pub settings: Vec<String>,
    pub peers: PathBuf,
}

impl Load {
    pub fn run(&self, client: Client, report: Report, stop: &AtomicBool) -> Result<(), String> {
        match client {
            Client::Loggos => self.by_loggos(&report, stop),
            Client::Librdkafka => self.by_librdkafka(report, stop),
            Client::Java => self.by_java(&report, stop),
        }
    }

    fn due(&self, began: Instant) -> u64 {
        began.elapsed().as_millis() as u64 * self.rate / 1_000
    }

    const fn partition_of(&self, number: u64) -> i32 {
        (number % self.partitions) as i32
    }

    fn by_loggos(&self, report: &Report, stop: &AtomicBool) -> Result<(), String> {
        let cluster = ClusterConfig {
            retry_backoff: self.retry_backoff,
            retry_backoff_max: 5 * self.retry_backoff,
            ..ClusterConfig::new(self.bootstrap.as_str())
        };
        let topic = TopicName::new(self.topic);
        let record = Message { value: Some(vec![7; RECORD_BYTES].into()), ..Message::default() };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let producer = Producer::new(ProducerConfig { cluster, ..ProducerConfig::default() });
            let (began, mut sent) = (Instant::now(), 0_u64);
            let mut deliveries = FuturesUnordered::new();
            while !stop.load(Ordering::Acquire) {
                let first = sent;
                for number in first..self.due(began) {
                    let (partition, at) = (PartitionId::new(self.partition_of(number)), Instant::now());
                    let delivery = producer.queue(&topic, Some(partition), &record).await;
                    let delivery = delivery.map_err(|error| error.to_string())?;
                    deliveries.push(async move { (number, at, delivery.await) });
                    sent += 1;
                }
                let mut pause = std::pin::pin!(tokio::time::sleep(TICK));
                loop {
                    tokio::select! {
                        () = &mut pause => break,
                        Some((number, at, outcome)) = deliveries.next() => {
                            outcome.map_err(|error| error.to_string())?;
                            report(number, at);
                        }
                    }
                }
            }
            Ok(())
        })
    }

    fn by_librdkafka(&self, report: Report, stop: &AtomicBool) -> Result<(), String> {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.bootstrap).set_log_level(RDKafkaLogLevel::Emerg);
        for setting in &self.settings {
            let (name, value) =
                setting.split_once('=').ok_or_else(|| format!("{setting} is not name=value"))?;
            config.set(name, value);
        }
        let producer: ThreadedProducer<Reporting> =
            config.create_with_context(Reporting(report)).map_err(|error| error.to_string())?;
        let (began, mut sent, payload) = (Instant::now(), 0, [7_u8; RECORD_BYTES]);
        while !stop.load(Ordering::Acquire) {
            let record = BaseRecord::<(), _, _>::with_opaque_to(self.topic, Box::new((sent, Instant::now())))
                .partition(self.partition_of(sent))
                .payload(&payload[..]);
            // A full queue takes the record later.
            if sent < self.due(began) && producer.send(record).is_ok() {
                sent += 1;
            } else {
                std::thread::sleep(TICK);
            }
        }
        Ok(())
    }

    fn by_java(&self, report: &Report, stop: &AtomicBool) -> Result<(), String> {
        let mut command = peer_java(&self.peers, kafka::PEER).lean().log_level("error").command();
        command.arg(root().join("benches/peers/PacedProducer.java")).arg(self.topic);
        command.args([self.partitions, self.rate, RECORD_BYTES as u64].map(|number| number.to_string()));
        command.arg(format!("bootstrap.servers={}", self.bootstrap)).args(&self.settings);
        let mut java = command.stdout(Stdio::piped()).spawn().map_err(|error| error.to_string())?;
        let lines = BufReader::new(java.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
        let outcome = lines.take_while(|_| !stop.load(Ordering::Acquire)).try_for_each(|line| {
            let parsed = line.split_once(' ').and_then(|(a, b)| a.parse().ok().zip(b.parse().ok()));
            let (number, micros) = parsed.ok_or_else(|| line.clone())?;
            report(number, Instant::now() - Duration::from_micros(micros));
            Ok(())
        });
        java.kill().and_then(|()| java.wait()).map_err(|error| error.to_string())?;
        outcome
    }
}

struct Reporting(Report);

impl ClientContext for Reporting {}

impl ProducerContext for Reporting {
    type DeliveryOpaque = Box<(u64, Instant)>;

    /// A record that fails stays missing, which fails the run.
    fn delivery(&self, result: &DeliveryResult<'_>, sent: Self::DeliveryOpaque) {
        if result.is_ok() {
            (self.0)(sent.0, sent.1);
        }
    }
}
