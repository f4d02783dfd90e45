//! Loads by requests that were encoded beforehand, so that the client costs little more than its system
//! calls.

use std::io::{self, BufReader, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_harness::wire::{name, read_frame};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use loggos_protocol::kafka::messages::{ApiVersionsRequest, ProduceRequest};
use loggos_protocol::kafka::{decode_response, encode_request};
use loggos_storage::probe::incompressible;

use crate::idempotence::IdempotentRequests;
use crate::load::{self, Latencies, Shape, TIMEOUT};

const PRODUCE_VERSION: i16 = 9;
/// The Java producer's `max.request.size`.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// What a broker acknowledged of an unpaced load.
#[derive(Clone, Copy, Debug, Default)]
pub struct Acknowledged {
    /// The bytes of the requests.
    pub bytes: u64,
    /// The longest time in which one connection got no response.
    pub longest_stall: Duration,
    /// The longest time from a request to its response.
    pub longest_latency: Duration,
}

/// Requests that are sent in turn.
pub struct Requests {
    frames: Vec<Bytes>,
    check: fn(Bytes) -> io::Result<()>,
    is_idempotent: bool,
}

impl Requests {
    /// For each partition, a Produce with `acks=all` and one batch of this many records.
    pub fn produce(shape: &Shape, records: usize) -> io::Result<Self> {
        let batch = batch(shape, records, None);
        Self::of_batches(
            shape,
            (0..shape.partitions).map(|partition| (partition..partition + 1, batch.clone())),
        )
    }

    /// So many such requests for the first partition, in which all keys differ.
    pub fn keyed(shape: &Shape, records: usize, count: usize) -> io::Result<Self> {
        Self::of_batches(
            shape,
            (0..count).map(|number| (0..1, batch(shape, records, Some(number * records)))),
        )
    }

    /// Requests like a busy Java producer's: one batch for each partition, in as few requests as hold them.
    pub fn across_partitions(shape: &Shape, records: usize) -> io::Result<Self> {
        let batch = batch(shape, records, None);
        let batches_max = (REQUEST_BYTES_MAX / batch.len()).max(1);
        let requests = (shape.partitions as usize).div_ceil(batches_max) as i32;
        let first = |request| request * shape.partitions / requests;
        Self::of_batches(
            shape,
            (0..requests).map(|request| (first(request)..first(request + 1), batch.clone())),
        )
    }

    fn of_batches(shape: &Shape, batches: impl Iterator<Item = (Range<i32>, Bytes)>) -> io::Result<Self> {
        let frame = |(partitions, batch): (Range<i32>, Bytes)| {
            let data = partitions.map(|index| {
                PartitionProduceData::default().with_index(index).with_records(Some(batch.clone()))
            });
            let topic =
                TopicProduceData::default().with_name(name(&shape.topic)).with_partition_data(data.collect());
            let request = ProduceRequest::default()
                .with_acks(-1)
                .with_timeout_ms(TIMEOUT.as_millis() as i32)
                .with_topic_data(vec![topic]);
            encode_request(PRODUCE_VERSION, 0, None, &request).map_err(io::Error::other)
        };
        Ok(Self {
            frames: batches.map(frame).collect::<io::Result<_>>()?,
            check: is_acknowledged,
            is_idempotent: false,
        })
    }

    /// Makes each connection of [`Requests::exchange`] an idempotent producer.
    #[must_use]
    pub fn idempotent(self) -> Self {
        Self { is_idempotent: true, ..self }
    }

    /// A request that writes nothing.
    pub fn echo() -> io::Result<Self> {
        let frame = encode_request(0, 0, None, &ApiVersionsRequest::default()).map_err(io::Error::other)?;
        Ok(Self { frames: vec![frame], check: |_| Ok(()), is_idempotent: false })
    }

    /// Sends `count` of them on one connection, one per `interval`, without waiting for responses. Returns
    /// the latencies.
    pub fn send(&self, broker: &str, count: u32, interval: Duration) -> io::Result<Latencies> {
        let socket = &connect(broker)?;
        let (sent, times) = mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let (began, mut socket) = (Instant::now(), socket);
                for (number, frame) in (0..count).zip(self.frames.iter().cycle()) {
                    std::thread::sleep((interval * number).saturating_sub(began.elapsed()));
                    // The reading side reports a failure.
                    if sent.send(Instant::now()).is_err() || socket.write_all(frame).is_err() {
                        return;
                    }
                }
            });
            self.receive(socket, count, times)
        })
    }

    /// Sends `count` of them on each connection, with `in_flight` awaiting their responses. Each connection
    /// has a single thread and times nothing, so this is the cheapest load.
    pub fn exchange(
        &self,
        broker: &str,
        connections: usize,
        in_flight: usize,
        count: usize,
    ) -> io::Result<()> {
        on_threads(connections, |number| {
            let socket = &connect(broker)?;
            let mut idempotent =
                self.is_idempotent.then(|| IdempotentRequests::new(socket, &self.frames)).transpose()?;
            let mut writer = socket;
            let mut send = |index| match &mut idempotent {
                Some(requests) => writer.write_all(requests.next_frame(index)),
                None => writer.write_all(&self.frames[index]),
            };

            let first = number * self.frames.len() / connections;
            let mut unsent = (0..self.frames.len()).cycle().skip(first).take(count);
            unsent.by_ref().take(in_flight).try_for_each(&mut send)?;

            let mut reader = BufReader::new(socket);
            for _ in 0..count {
                let mut response = Vec::new();
                read_frame(&mut reader, &mut response)?;
                (self.check)(response.into())?;

                if let Some(index) = unsent.next() {
                    send(index)?;
                }
            }
            Ok(())
        })
    }

    /// Keeps `in_flight` requests in flight on each connection for `time`, and waits for the last responses.
    pub fn saturate(
        &self,
        broker: &str,
        connections: usize,
        in_flight: usize,
        time: Duration,
    ) -> io::Result<Acknowledged> {
        let end = Instant::now() + time;
        std::thread::scope(|scope| {
            let spawn = |number| {
                let first = number * self.frames.len() / connections;
                scope.spawn(move || self.pipeline(&connect(broker)?, first, in_flight, end))
            };
            let threads: Vec<_> = (0..connections).map(spawn).collect();

            let mut all = Acknowledged::default();
            for thread in threads {
                let one = thread.join().expect("a producer doesn't panic")?;
                all.bytes += one.bytes;
                all.longest_stall = all.longest_stall.max(one.longest_stall);
                all.longest_latency = all.longest_latency.max(one.longest_latency);
            }
            Ok(all)
        })
    }

    /// Sends from the frame `first` on. A thread writes, so that a full socket delays no response's timing.
    fn pipeline(
        &self,
        mut socket: &TcpStream,
        first: usize,
        in_flight: usize,
        end: Instant,
    ) -> io::Result<Acknowledged> {
        // The reader holds one more request than the channel.
        let (sent, awaited) = mpsc::sync_channel(in_flight - 1);
        let mut reader = BufReader::new(socket);
        std::thread::scope(|scope| {
            let (started, start_times) = mpsc::channel();
            scope.spawn(move || {
                for frame in self.frames.iter().cycle().skip(first) {
                    if Instant::now() >= end || sent.send(frame.len()).is_err() {
                        return;
                    }
                    // The reading side reports a failure.
                    if started.send(Instant::now()).is_err() || socket.write_all(frame).is_err() {
                        return;
                    }
                }
            });

            let mut acknowledged = Acknowledged::default();
            let mut last_response = Instant::now();
            let mut frame = Vec::new();
            for (bytes, began) in awaited.into_iter().zip(start_times) {
                read_frame(&mut reader, &mut frame)?;
                (self.check)(Bytes::copy_from_slice(&frame))?;

                acknowledged.bytes += bytes as u64;
                acknowledged.longest_stall = acknowledged.longest_stall.max(last_response.elapsed());
                acknowledged.longest_latency = acknowledged.longest_latency.max(began.elapsed());
                last_response = Instant::now();
            }
            Ok(acknowledged)
        })
    }

    fn receive(
        &self,
        socket: &TcpStream,
        count: u32,
        times: mpsc::Receiver<Instant>,
    ) -> io::Result<Latencies> {
        let (mut socket, mut latencies) = (BufReader::new(socket), load::latencies());
        for _ in 0..count {
            let mut frame = Vec::new();
            read_frame(&mut socket, &mut frame)?;
            latencies.saturating_record(times.recv().map_err(io::Error::other)?.elapsed().as_micros() as u64);
            (self.check)(frame.into())?;
        }
        Ok(latencies)
    }
}

/// Runs `work` on so many threads, each with its number.
pub fn on_threads(count: usize, work: impl Fn(usize) -> io::Result<()> + Sync) -> io::Result<()> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|number| scope.spawn(move || work(number))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a client doesn't panic"))
    })
}

pub(crate) fn connect(broker: &str) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(broker)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

fn batch(shape: &Shape, records: usize, first_key: Option<usize>) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let timestamp = Timestamp::new((load::unix_nanos() / 1_000_000) as i64);
    for (number, value) in incompressible(records * shape.record_bytes).chunks(shape.record_bytes).enumerate()
    {
        let key = first_key.map(|first| (first + number).to_be_bytes());
        builder.push(&RecordView {
            key: key.as_ref().map(|key| &key[..]),
            value: Some(value),
            headers: &[],
            timestamp,
        });
    }
    builder.build().to_bytes()
}

fn is_acknowledged(frame: Bytes) -> io::Result<()> {
    let (_, response) =
        decode_response::<ProduceRequest>(frame, PRODUCE_VERSION).map_err(io::Error::other)?;
    let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    match partitions.map(|partition| partition.error_code).max_by_key(|code| *code != 0) {
        Some(0) => Ok(()),
        code => Err(io::Error::other(format!("a batch was refused with {code:?}"))),
    }
}
