//! Loads by requests that were encoded beforehand, so that the client costs little more than its system
//! calls.

use std::io::{self, BufReader, Write};
use std::net::TcpStream;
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

use crate::load::{self, Latencies, Shape, TIMEOUT};

const PRODUCE_VERSION: i16 = 9;

/// Requests that are sent in turn.
pub struct Requests {
    frames: Vec<Bytes>,
    check: fn(Bytes) -> io::Result<()>,
}

impl Requests {
    /// For each partition, a Produce with `acks=all` and one batch of this many records.
    pub fn produce(shape: &Shape, records: usize) -> io::Result<Self> {
        let batch = batch(shape, records, None);
        Self::of_batches(shape, (0..shape.partitions).map(|partition| (partition, batch.clone())))
    }

    /// So many such requests for the first partition, in which all keys differ.
    pub fn keyed(shape: &Shape, records: usize, count: usize) -> io::Result<Self> {
        Self::of_batches(shape, (0..count).map(|number| (0, batch(shape, records, Some(number * records)))))
    }

    fn of_batches(shape: &Shape, batches: impl Iterator<Item = (i32, Bytes)>) -> io::Result<Self> {
        let frame = |(partition, batch)| {
            let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch));
            let topic =
                TopicProduceData::default().with_name(name(&shape.topic)).with_partition_data(vec![data]);
            let request = ProduceRequest::default()
                .with_acks(-1)
                .with_timeout_ms(TIMEOUT.as_millis() as i32)
                .with_topic_data(vec![topic]);
            encode_request(PRODUCE_VERSION, 0, None, &request).map_err(io::Error::other)
        };
        Ok(Self { frames: batches.map(frame).collect::<io::Result<_>>()?, check: is_acknowledged })
    }

    /// A request that writes nothing.
    pub fn echo() -> io::Result<Self> {
        let frame = encode_request(0, 0, None, &ApiVersionsRequest::default()).map_err(io::Error::other)?;
        Ok(Self { frames: vec![frame], check: |_| Ok(()) })
    }

    /// Sends `count` of them on one connection, one per `interval`, without waiting for responses. Returns
    /// the latencies.
    pub fn send(&self, broker: &str, count: u32, interval: Duration) -> io::Result<Latencies> {
        let socket = &TcpStream::connect(broker)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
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
    let partition = response.responses.first().and_then(|topic| topic.partition_responses.first());
    match partition.map(|partition| partition.error_code) {
        Some(0) => Ok(()),
        code => Err(io::Error::other(format!("a batch was refused with {code:?}"))),
    }
}
