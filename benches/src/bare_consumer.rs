//! A consumer's requests without a client library, cheap also in an unoptimised build.

use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_harness::wire::{name, read_frame, text};
use loggos_protocol::batch;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use loggos_protocol::kafka::messages::{FetchRequest, FetchResponse, GroupId, OffsetCommitRequest};
use loggos_protocol::kafka::{decode_response, encode_request};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::bare::connect;
use crate::load::{Shape, TIMEOUT};

/// The last version that names topics.
const FETCH_VERSION: i16 = 12;
/// The last version without tagged fields, whose response ends with the partition's error code.
const COMMIT_VERSION: i16 = 7;
/// From a request's only offset to its end: the offset, a leader epoch, and the length of empty metadata.
const OFFSET_FROM_END: usize = 8 + 4 + 2;

/// Reads one partition from its beginning, on a connection of its own.
pub struct Fetcher {
    socket: TcpStream,
    request: FetchRequest,
}

impl Fetcher {
    /// Each Fetch will ask for `max_bytes`.
    pub fn connect(broker: &str, topic: &str, partition: i32, max_bytes: i32) -> io::Result<Self> {
        let partition =
            FetchPartition::default().with_partition(partition).with_partition_max_bytes(max_bytes);
        let topic = FetchTopic::default().with_topic(name(topic)).with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_max_wait_ms(500)
            .with_min_bytes(1)
            .with_max_bytes(50 << 20)
            .with_session_epoch(-1)
            .with_topics(vec![topic]);
        Ok(Self { socket: connect(broker)?, request })
    }

    fn call(&mut self) -> io::Result<FetchResponse> {
        let request = encode_request(FETCH_VERSION, 0, None, &self.request).map_err(io::Error::other)?;
        self.socket.write_all(&request)?;

        // `read_frame` clears its buffer byte by byte in an unoptimised build.
        let mut length = [0; 4];
        self.socket.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.socket.read_exact(&mut frame)?;

        let (_, response) =
            decode_response::<FetchRequest>(Bytes::from(frame), FETCH_VERSION).map_err(io::Error::other)?;
        Ok(response)
    }

    /// Fetches the next batches, and returns whether more follow.
    pub fn fetch(&mut self) -> io::Result<bool> {
        let response = self.call()?;
        let partition = response.responses.first().and_then(|topic| topic.partitions.first());
        let Some(partition) = partition.filter(|partition| partition.error_code == 0) else {
            return Err(io::Error::other(format!("a Fetch was refused: {response:?}")));
        };

        let batches = batch::split(partition.records.clone().unwrap_or_default()).map_while(Result::ok);
        let last = batches.last().ok_or_else(|| io::Error::other("a Fetch returned no batch"))?;
        let next = last.header.next_offset().raw();
        self.request.topics[0].partitions[0].fetch_offset = next;
        Ok(next < partition.high_watermark)
    }
}

/// Reads partitions to their ends on one connection, with a limit of `max_bytes` for each in a Fetch. Returns
/// the bytes of their batches.
pub fn drain(
    broker: &str,
    topic: &str,
    partitions: impl Iterator<Item = i32>,
    max_bytes: i32,
) -> io::Result<u64> {
    let mut fetcher = Fetcher::connect(broker, topic, 0, max_bytes)?;
    let wanted = &mut fetcher.request.topics[0].partitions;
    let template = wanted.remove(0);
    wanted.extend(partitions.map(|partition| template.clone().with_partition(partition)));

    let mut bytes = 0;
    while !fetcher.request.topics[0].partitions.is_empty() {
        let response = fetcher.call()?;
        let wanted = &mut fetcher.request.topics[0].partitions;
        for found in response.responses.iter().flat_map(|topic| &topic.partitions) {
            let index = wanted.iter().position(|one| one.partition == found.partition_index);
            let Some(index) = index.filter(|_| found.error_code == 0) else {
                return Err(io::Error::other(format!("a Fetch was refused: {found:?}")));
            };

            for view in batch::scan(found.records.as_deref().unwrap_or_default()).map_while(Result::ok) {
                bytes += view.bytes.len() as u64;
                wanted[index].fetch_offset = view.header.next_offset().raw();
            }
            if wanted[index].fetch_offset >= found.high_watermark {
                wanted.remove(index);
            }
        }
    }
    Ok(bytes)
}

/// Commits growing offsets for `time`, and returns how many. Each partition has a connection with one commit
/// in flight.
pub fn commit(broker: &str, group: &str, shape: &Shape, time: Duration) -> io::Result<u64> {
    let sockets = (0..shape.partitions).map(|_| connect(broker)).collect::<io::Result<Vec<_>>>()?;
    let mut connections = Vec::new();
    for (mut socket, partition) in sockets.iter().zip(0..) {
        let request = commit_request(group, &shape.topic, partition)?;
        socket.write_all(&request)?;
        connections.push((BufReader::new(socket), request));
    }

    let mut polled: Vec<_> = sockets.iter().map(|socket| PollFd::new(socket, PollFlags::IN)).collect();
    let timeout = Timespec::try_from(TIMEOUT).map_err(io::Error::other)?;
    let mut response = Vec::new();
    let mut count = 0_u64;
    let began = Instant::now();
    while began.elapsed() < time {
        if poll(&mut polled, Some(&timeout))? == 0 {
            return Err(io::ErrorKind::TimedOut.into());
        }
        for (polled, (socket, request)) in polled.iter().zip(&mut connections) {
            if polled.revents().is_empty() {
                continue;
            }
            receive_commit(socket, &mut response)?;
            count += 1;
            send_commit(socket.get_mut(), request, count)?;
        }
    }
    Ok(count)
}

/// Commits `count` growing offsets of a topic's first partition, each after the response to the last.
pub fn commit_in_turn(broker: &str, group: &str, topic: &str, count: usize) -> io::Result<()> {
    let mut socket = BufReader::new(connect(broker)?);
    let mut request = commit_request(group, topic, 0)?;
    let mut response = Vec::new();

    for offset in 0..count as u64 {
        send_commit(socket.get_mut(), &mut request, offset)?;
        receive_commit(&mut socket, &mut response)?;
    }
    Ok(())
}

fn send_commit(socket: &mut impl Write, request: &mut [u8], offset: u64) -> io::Result<()> {
    let position = request.len() - OFFSET_FROM_END;
    request[position..position + 8].copy_from_slice(&offset.to_be_bytes());
    socket.write_all(request)
}

fn receive_commit(socket: &mut impl Read, response: &mut Vec<u8>) -> io::Result<()> {
    read_frame(socket, response)?;
    if !response.ends_with(&[0, 0]) {
        return Err(io::Error::other(format!("a commit was refused: {response:?}")));
    }
    Ok(())
}

fn commit_request(group: &str, topic: &str, partition: i32) -> io::Result<Vec<u8>> {
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(partition)
        .with_committed_metadata(Some(text("")));
    let topic = OffsetCommitRequestTopic::default().with_name(name(topic)).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    encode_request(COMMIT_VERSION, 0, None, &request).map(Vec::from).map_err(io::Error::other)
}
