//! Requests that cost far more than their bytes leave a server within 256 MiB, while a producer goes on.

use std::io::{self, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use bytes::BufMut;
use loggos_harness::wire::{Client, name, read_frame};
use loggos_harness::{DEADLINE, Server, eventually, loggos_ok};
use loggos_protocol::batch::{Compression, split_any_format};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{FetchRequest, MetadataRequest, fetch_request, metadata_request};
use loggos_seeds::sized;

use super::overload::{USED, flags, metric, records, with_topic, within_memory};

/// The budget that a server takes under a limit of 256 MiB.
const BUDGET: &str = "queued.max.request.bytes=33554432";
/// What that limit leaves beside an idle server.
const SPARE_MIB: i64 = 200;
/// Costly requests take turns, so the last one waits for all the others. Each takes seconds in a debug build.
const RESPONSE_TIMEOUT: Duration = DEADLINE.saturating_mul(5);

const PRODUCE: u8 = 0;
const FETCH: u8 = 1;
const LIST_OFFSETS: u8 = 2;
const OFFSET_COMMIT: u8 = 8;
const OFFSET_FETCH: u8 = 9;

/// A request in a version without tagged fields: the fields before its topic, and after each partition's id.
struct Shape<'a> {
    key: u8,
    version: u8,
    head: &'a [u8],
    partition: &'a [u8],
}

/// A consumer that doesn't wait, and takes 1 GiB.
const FETCH_3: Shape<'_> = Shape {
    key: FETCH,
    version: 3,
    head: b"\xff\xff\xff\xff\0\0\0\0\0\0\0\0\x40\0\0\0",
    partition: b"\0\0\0\0\0\0\0\0\x40\0\0\0",
};
const FETCH_4: Shape<'_> =
    Shape { version: 4, head: b"\xff\xff\xff\xff\0\0\0\0\0\0\0\0\x40\0\0\0\0", ..FETCH_3 };
const PRODUCE_3: Shape<'_> =
    Shape { key: PRODUCE, version: 3, head: b"\xff\xff\0\x01\0\0\0\0", partition: &[0; 4] };

impl Shape<'_> {
    /// The whole frame. The client's id is the topic's name.
    fn frame(&self, topic: &str, partitions: i32) -> Vec<u8> {
        let topic = [&(topic.len() as i16).to_be_bytes(), topic.as_bytes()].concat();
        let mut body = [&[0, self.key, 0, self.version, 0, 0, 0, 1][..], &topic, self.head].concat();
        body.put_i32(1);
        body.put_slice(&topic);
        body.put_i32(partitions);
        for partition in 0..partitions {
            body.put_i32(partition);
            body.put_slice(self.partition);
        }
        [&(body.len() as u32).to_be_bytes(), &body[..]].concat()
    }
}

fn send(server: &Server, frames: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(server.addresses().kafka).expect("it listens");
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT)).expect("a timeout");
    socket.write_all(frames).expect("sent");
    socket
}

fn receive(socket: &TcpStream) -> io::Result<Vec<u8>> {
    let mut frame = Vec::new();
    read_frame(socket, &mut frame)?;
    Ok(frame)
}

/// Runs `work` on so many threads, and writes to `t` until they have ended.
fn beside_a_producer(producer: &mut Client, threads: usize, work: impl Fn() + Sync) {
    thread::scope(|scope| {
        let threads = Vec::from_iter((0..threads).map(|_| scope.spawn(&work)));
        loop {
            assert_eq!(producer.produce("t", records(Compression::None, 1, 10_000)), ErrorCode::NONE);
            if threads.iter().all(|thread| thread.is_finished()) {
                break;
            }
        }
    });
}

fn topic_with(client: &mut Client, topic: &str, compression: Compression, count: u8, bytes: usize) {
    client.create(topic, &[1], &[]);
    let batch = records(compression, count, bytes);
    eventually("it is written", || client.produce(topic, batch.clone()).is_none());
}

#[test]
fn a_request_that_names_too_many_partitions_is_refused_and_those_below_take_turns() {
    let server = Server::start(&flags(&[BUDGET]));
    let mut producer = with_topic(&server, &[1], &[]);
    let shapes = [
        FETCH_3,
        FETCH_4,
        PRODUCE_3,
        Shape { version: 0, head: &PRODUCE_3.head[2..], ..PRODUCE_3 },
        Shape { key: LIST_OFFSETS, version: 0, head: &[0xff; 4], partition: &[0; 12] },
        Shape { key: LIST_OFFSETS, version: 1, head: &[0xff; 4], partition: &[0; 8] },
        Shape { key: OFFSET_COMMIT, version: 0, head: b"\0\x01g", partition: &[0; 10] },
        Shape { key: OFFSET_FETCH, version: 1, head: b"\0\x01g", partition: &[] },
    ];
    // The limit is 100,000, or 50,000 for a fetch, and two for the cluster's partition.
    let excessive = shapes.map(|shape| shape.frame("t", sized(100_003, 900_000)));
    let largest_fetch = FETCH_4.frame("t", sized(20_000, 50_002));

    within_memory(&server, SPARE_MIB, || {
        beside_a_producer(&mut producer, sized(1, 8), || {
            for frame in &excessive {
                let error = receive(&send(&server, frame)).expect_err("no response");
                assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
            }
        });
        beside_a_producer(&mut producer, sized(3, 8), || {
            receive(&send(&server, &largest_fetch)).expect("a response");
        });
        receive(&send(&server, &PRODUCE_3.frame("t", 100_002))).expect("a response");
    });
    server.logs(&["Fetch", "names more than 50002 partitions"]);
    eventually("all is given back", || metric(&server, USED) == 0.0);

    // A session can't gather what no request may name.
    let mut client = Client::connect(&server);
    for (partitions, expected) in [(10, ErrorCode::NONE), (3000, ErrorCode::INVALID_FETCH_SESSION_EPOCH)] {
        let partitions =
            (0..partitions).map(|id| fetch_request::FetchPartition::default().with_partition(id));
        let topic =
            fetch_request::FetchTopic::default().with_topic(name("t")).with_partitions(partitions.collect());
        let full = FetchRequest::default().with_session_epoch(0).with_topics(vec![topic]);
        let id = client.call(12, &full).session_id;
        let incremental = FetchRequest::default().with_session_id(id).with_session_epoch(1);
        assert_eq!(ErrorCode::new(client.call(12, &incremental).error_code), expected);
    }

    // Nor does a topic's repeated name multiply its partitions.
    let topic = metadata_request::MetadataRequestTopic::default().with_name(Some(name("t")));
    assert_eq!(client.call(9, &MetadataRequest::default().with_topics(Some(vec![topic; 9]))).topics.len(), 1);
}

#[test]
fn older_consumers_are_counted_by_what_they_get() {
    /// The bytes of a response to Fetch 3 before its messages, without the topic's name.
    const FIELDS_LEN: usize = 36;
    const PIPELINED: usize = 12;

    let server = Server::start(&flags(&[BUDGET, "quota.window.num=1"]));
    let mut producer = with_topic(&server, &[1], &[]);
    topic_with(&mut producer, "document", Compression::Zstd, 1, sized(3_000_000, 12_000_000));
    topic_with(&mut producer, "backlog", Compression::None, 10, 100_000);
    let backlog = receive(&send(&server, &FETCH_3.frame("backlog", 1))).expect("a response");
    assert!(backlog.len() > 1_000_000);

    within_memory(&server, SPARE_MIB, || {
        // Their responses exceed the sockets' buffers, and together their part of the budget.
        let requests = FETCH_3.frame("backlog", 1).repeat(PIPELINED);
        let stalled = Vec::from_iter((0..sized(20, 300)).map(|_| send(&server, &requests)));

        beside_a_producer(&mut producer, sized(4, 24), || {
            let mut response = receive(&send(&server, &FETCH_3.frame("document", 1))).expect("a response");
            assert!(response.len() < 1_000_000, "the document stays compressed");
            let messages = response.split_off(FIELDS_LEN + "document".len());
            assert_eq!(split_any_format(messages.into()).expect("valid messages").len(), 1);
        });

        eventually("no unread response is in memory", || metric(&server, USED) == 0.0);
        for _ in 0..PIPELINED {
            assert!(receive(&stalled[0]).expect("it is still connected") == backlog);
        }
    });

    // The first is stored in far less than its quota, and the second in far more than it gets.
    topic_with(&mut producer, "zeros", Compression::Zstd, 1, 500_000);
    topic_with(&mut producer, "lines", Compression::None, 250, 2000);
    loggos_ok(&[
        "quota",
        "set",
        "--client-id",
        "lines",
        "--consume",
        "50KB/s",
        "--bootstrap",
        &server.bootstrap(),
    ]);
    loggos_ok(&[
        "quota",
        "set",
        "--client-id",
        "zeros",
        "--consume",
        "50KB/s",
        "--bootstrap",
        &server.bootstrap(),
    ]);
    let is_throttled = |topic| {
        let response = receive(&send(&server, &FETCH_3.frame(topic, 1))).expect("a response");
        assert!(response.len() > 2000, "it has records");
        response[4..8] != [0; 4]
    };
    assert_eq!(["zeros", "lines"].map(is_throttled), [true, false]);
}
