//! The translation of older request versions, with a log in memory in place of a broker.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use loggos_protocol::batch::{
    self, Batch, BatchBuilder, BatchOptions, Compression, Limits, RecordView, split_any_format,
};
use loggos_protocol::error::WireError;
use loggos_protocol::ids::{Offset, PartitionId, Timestamp, TopicId, TopicName};
use loggos_protocol::kafka::api::{self, APIS};
use loggos_protocol::kafka::fetch_response::{
    FetchAnswer, FetchedPartition, FetchedTopic, Part, encode_fetch,
};
use loggos_protocol::kafka::messages::{FetchRequest, ProduceRequest};
use loggos_protocol::kafka::older::{self, DecompressionLimits, FETCH_BYTES, OlderFetch};
use loggos_protocol::kafka::{ApiKey, ErrorCode, Request, RequestHeader};
use proptest::collection::vec;
use proptest::prelude::*;

const NOW: Timestamp = Timestamp::new(1_000_000);
const LIMITS: DecompressionLimits = DecompressionLimits { set_bytes: 1 << 16, request_bytes: 3 << 15 };
/// An array with the one topic `t`.
const ONE_TOPIC: &[u8] = b"\0\0\0\x01\0\x01t";

/// A record's time, key and value.
type Content = (i64, Option<Vec<u8>>, Option<Vec<u8>>);

fn content() -> impl Strategy<Value = Content> {
    let field = || proptest::option::of(vec(any::<u8>(), 0..40));
    (0..5000_i64, field(), field())
}

fn request(key: ApiKey, version: i16, body: Vec<u8>) -> Request {
    let api = api::of(key).expect("a known key");
    Request { header: RequestHeader { api, version, correlation_id: 7, client_id: None }, body: body.into() }
}

fn message(offset: i64, magic: u8, codec: Compression, (time, key, value): &Content) -> Vec<u8> {
    let mut body = vec![magic, codec.code()];
    if magic == 1 {
        body.put_i64(*time);
    }
    for field in [key, value] {
        body.put_i32(field.as_ref().map_or(-1, |bytes| bytes.len() as i32));
        body.put_slice(field.as_deref().unwrap_or_default());
    }

    let length = body.len() as i32 + 4;
    let crc = crc_fast::crc32_iso_hdlc(&body);
    [&offset.to_be_bytes()[..], &length.to_be_bytes(), &crc.to_be_bytes(), &body].concat()
}

/// Compresses messages into one. LZ4's frame has a size and the wrong checksum, as in some clients.
fn wrapped(magic: u8, codec: Compression, messages: Vec<u8>) -> Vec<u8> {
    let packed = match codec {
        Compression::Snappy => snap::raw::Encoder::new().compress_vec(&messages).expect("a small block"),
        Compression::Lz4 => {
            let info = lz4_flex::frame::FrameInfo::new().content_size(Some(messages.len() as u64));
            let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
            std::io::Write::write_all(&mut encoder, &messages).expect("memory");
            let mut frame = encoder.finish().expect("memory");
            frame[14] ^= u8::from(magic == 0);
            frame
        }
        _ => return messages,
    };
    message(0, magic, codec, &(0, None, Some(packed)))
}

/// Upgrades a Produce with a partition for each set. Returns their records, and the first error.
fn produce(sets: &[Vec<u8>]) -> (Vec<Bytes>, Option<ErrorCode>) {
    produce_if(true, sets)
}

fn produce_if(is_allowed: bool, sets: &[Vec<u8>]) -> (Vec<Bytes>, Option<ErrorCode>) {
    let mut body = [&[0, 1, 0, 0, 0, 9], ONE_TOPIC].concat();
    body.put_i32(sets.len() as i32);
    for (partition, set) in (0..).zip(sets) {
        body.put_i32(partition);
        body.put_i32(set.len() as i32);
        body.put_slice(set);
    }

    let request = request(ApiKey::Produce, 2, body);
    assert_eq!(older::survey(&request, |topic| assert_eq!(topic, "t")), Ok(Some(sets.len())));
    let (upgraded, downgrade) = older::upgrade(&request, NOW, LIMITS, |_| is_allowed).expect("valid");
    let topic = upgraded.decode::<ProduceRequest>().expect("a current request").topic_data.remove(0);
    let records = topic.partition_data.into_iter().map(|data| data.records.unwrap_or_default());
    (records.collect(), downgrade.first_refusal().map(|(code, _)| code))
}

fn records_of(batches: &[Batch]) -> Vec<(i64, Content)> {
    let data = batches.iter().filter(|batch| !batch.header.is_control());
    let records =
        data.flat_map(|batch| batch::records(batch).expect("readable").map(|one| one.expect("valid")));
    let content =
        |one: batch::Record| (one.timestamp.raw(), one.key.map(Vec::from), one.value.map(Vec::from));
    records.map(|one| (one.offset.raw(), content(one))).collect()
}

fn stored_batch(base: i64, options: BatchOptions, records: &[(i32, Content)], last_gap: i32) -> Batch {
    let mut builder = BatchBuilder::new(options);
    for (gap, (time, key, value)) in records {
        builder.skip(*gap);
        let timestamp = Timestamp::new(*time);
        builder.push(&RecordView { timestamp, key: key.as_deref(), value: value.as_deref(), headers: &[] });
    }
    builder.skip(last_gap + i32::from(records.is_empty()));

    let mut batch = builder.build();
    batch.header.base_offset = Offset::new(base);
    batch
}

/// A partition's batches: in any codec, with gaps, emptied, and control batches.
fn log() -> impl Strategy<Value = Vec<Batch>> {
    let batch = (0..Compression::ALL.len(), any::<bool>(), vec((0..3, content()), 0..5), 0..3);
    vec(batch, 0..10).prop_map(|batches| {
        let mut log = Vec::<Batch>::new();
        for (codec, control, records, last_gap) in batches {
            let base = log.last().map_or(0, |last| last.header.next_offset().raw());
            let options =
                BatchOptions { compression: Compression::ALL[codec], control, ..Default::default() };
            log.push(stored_batch(base, options, &records, last_gap));
        }
        log
    })
}

/// Responds as a broker does: with the bytes from the offset's batch on, and with at least that batch.
fn read(logs: &[Vec<Batch>], request: &Request) -> Vec<Part<Option<Bytes>>> {
    let body = request.decode::<FetchRequest>().expect("a current request");
    let partitions = body.topics.iter().flat_map(|topic| &topic.partitions).map(|asked| {
        let log = logs[asked.partition as usize].iter();
        let batches =
            Vec::from_iter(log.filter(|batch| batch.header.next_offset().raw() > asked.fetch_offset));
        let mut bytes = Vec::from_iter(batches.iter().flat_map(|batch| batch.to_bytes()));
        bytes
            .truncate(batches.first().map_or(0, |first| first.len().max(asked.partition_max_bytes as usize)));
        FetchedPartition {
            partition: PartitionId::new(asked.partition),
            error: ErrorCode::NONE,
            high_watermark: Offset::ZERO,
            log_start: Offset::ZERO,
            diverging: None,
            leader: None,
            preferred: None,
            records: Some(Bytes::from(bytes)),
        }
    });

    let topic =
        FetchedTopic { name: TopicName::new("t"), id: TopicId::NONE, partitions: partitions.collect() };
    let answer =
        FetchAnswer { error: ErrorCode::NONE, session_id: 0, topics: vec![topic], endpoints: vec![] };
    let loaded = |part| match part {
        Part::Bytes(bytes) => Part::Bytes(bytes),
        Part::Records(records) => Part::Records(Some(records)),
    };
    encode_fetch(&request.header, answer).into_iter().map(loaded).collect()
}

/// Each partition's error code and message set, in the response to an older Fetch.
fn fetch(logs: &[Vec<Batch>], version: i16, offsets: &[i64], limit: usize, turn: usize) -> Vec<(i16, Bytes)> {
    let mut body = [[0xff; 4], [0; 4], [0; 4]].concat();
    if version >= 3 {
        body.put_i32(i32::MAX);
    }
    body.put_slice(ONE_TOPIC);
    body.put_i32(offsets.len() as i32);
    for (partition, offset) in (0..).zip(offsets) {
        body.put_i32(partition);
        body.put_i64(*offset);
        body.put_i32(limit as i32);
    }

    let request = request(ApiKey::Fetch, version, body);
    assert_eq!(older::survey(&request, |_| {}), Ok(Some(offsets.len())));
    let mut fetch = OlderFetch::new(&request, turn).expect("valid");
    let mut sources = Vec::new();
    loop {
        let parts = read(logs, &fetch.next_read(Duration::ZERO));
        let records = Vec::from_iter(parts.iter().filter_map(|part| match part {
            Part::Bytes(_) => None,
            Part::Records(records) => Some(records.clone()),
        }));
        let used = fetch.add_read(parts).expect("a current response");
        sources.extend(used.into_iter().map(|position| records[position].clone()));
        if !fetch.must_read_on() {
            break;
        }
    }

    let (mut response, recipe) = fetch.response(0);
    assert!(recipe.build(&sources).is_some_and(|rebuilt| rebuilt == response), "it can be built again");
    if let Some(last) = sources.last_mut() {
        *last = Some(Bytes::new());
        assert!(recipe.build(&sources).is_none(), "a changed source is noticed");
    }

    response.advance(if version >= 1 { 12 } else { 8 } + ONE_TOPIC.len());
    let partitions = (0..response.get_i32()).map(|partition| {
        assert_eq!(response.get_i32(), partition, "the order of the request");
        let code = response.get_i16();
        let _high_watermark = response.get_i64();
        let length = response.get_i32();
        (code, response.split_to(length as usize))
    });
    partitions.collect()
}

#[test]
fn decompression_is_bounded_for_a_set_and_for_a_request() {
    let set = |bytes| {
        wrapped(1, Compression::Lz4, message(0, 1, Compression::None, &(0, None, Some(vec![0; bytes]))))
    };
    for (sizes, expected) in [([70_000, 9], [false, true]), ([60_000, 60_000], [true, false])] {
        let (records, refusal) = produce(&sizes.map(set));
        assert_eq!(Vec::from_iter(records.iter().map(|records| !records.is_empty())), expected);
        assert_eq!(refusal, Some(ErrorCode::MESSAGE_TOO_LARGE));
    }
}

#[test]
fn a_denied_set_is_neither_read_nor_passed_on() {
    let valid = message(0, 1, Compression::None, &(0, None, None));
    let not_gzip = message(0, 1, Compression::Gzip, &(0, None, Some(vec![0; 9])));
    assert_eq!(produce_if(false, &[valid, not_gzip]), (vec![Bytes::new(); 2], None));
}

#[test]
fn a_large_record_stays_compressed_and_gets_its_turn() {
    let options = BatchOptions { compression: Compression::Zstd, ..Default::default() };
    let large = (7, Some(b"key".to_vec()), Some(vec![1; FETCH_BYTES + 1]));
    let small = (7, None, None);
    let logs = [
        vec![stored_batch(0, options, &[(0, small.clone())], 0)],
        vec![stored_batch(0, options, &[(0, small.clone()), (0, large.clone()), (0, small.clone())], 0)],
    ];

    for version in [1, 3] {
        let second_partition = |offset, turn| {
            let (code, set) = fetch(&logs, version, &[0, offset], 1 << 30, turn).remove(1);
            assert!(code == 0 && set.len() < FETCH_BYTES / 10);
            records_of(&split_any_format(set).expect("valid messages"))
        };
        let sent = |offset, (time, key, value): Content| {
            [(offset, (if version < 2 { -1 } else { time }, key, value))]
        };

        assert!(second_partition(0, 1) == sent(0, small.clone()));
        assert!(second_partition(1, 0).is_empty(), "it is the other partition's turn");
        assert!(second_partition(1, 1) == sent(1, large.clone()));
        assert!(second_partition(2, 1) == sent(2, small.clone()));
    }
}

#[test]
fn a_response_is_bounded_and_shared_however_far_its_batches_expand() {
    let options = BatchOptions { compression: Compression::Zstd, ..Default::default() };
    let log = vec![stored_batch(0, options, &vec![(0, (0, None, Some(vec![0; 100_000]))); 15], 0)];

    let few = fetch(&vec![log.clone(); 3], 2, &[0; 3], 1 << 30, 0);
    assert!(few.iter().all(|(_, set)| (FETCH_BYTES / 4..FETCH_BYTES / 2).contains(&set.len())));
    let many = fetch(&vec![log; 40], 2, &[0; 40], 1 << 30, 39);
    assert!(many.iter().map(|(_, set)| set.len()).sum::<usize>() < 2 * FETCH_BYTES + 101_000);
    assert!(!many[39].1.is_empty(), "it is this partition's turn");
}

#[test]
fn a_corrupt_batch_gets_no_new_checksum() {
    let batch = |base| stored_batch(base, BatchOptions::default(), &[(0, (0, None, None))], 0);
    let mut logs = [vec![batch(0), batch(1)]];
    logs[0][1].header.crc ^= 1;

    assert_eq!(
        fetch(&logs, 2, &[0], 1000, 0),
        [(0, message(0, 1, Compression::None, &(0, None, None)).into())]
    );
    assert_eq!(fetch(&logs, 2, &[1], 1000, 0), [(ErrorCode::CORRUPT_MESSAGE.raw(), Bytes::new())]);
}

proptest! {
    #[test]
    fn a_message_set_becomes_one_batch_of_its_records_or_nothing(
        messages in vec((any::<i64>(), content()), 1..8),
        magic in 0..2_u8,
        codec in prop_oneof![Just(Compression::None), Just(Compression::Snappy), Just(Compression::Lz4)],
    ) {
        let plain = messages.iter().flat_map(|(offset, one)| message(*offset, magic, Compression::None, one));
        let set = wrapped(magic, codec, plain.collect());
        let mut flipped = set.clone();
        flipped[set.len() - 1] ^= 1;

        let (records, refusal) = produce(&[set[..set.len() - 1].to_vec(), flipped, set]);
        prop_assert_eq!((records[0].len(), records[1].len()), (0, 0));
        prop_assert_eq!(refusal, Some(ErrorCode::CORRUPT_MESSAGE));

        let batches = [batch::validate(records[2].clone(), &Limits::produced(1 << 20)).expect("a valid batch")];
        let stamped = |(_, (time, key, value))| (if magic == 0 { NOW.raw() } else { time }, key, value);
        prop_assert_eq!(records_of(&batches), Vec::from_iter((0..).zip(messages.into_iter().map(stamped))));
        prop_assert_eq!(batches[0].header.compression(), Ok(codec));
    }

    #[test]
    fn a_consumer_gets_each_record_once_and_never_stalls(
        logs in vec(log(), 1..4),
        version in 0..4_i16,
        limit in 120..600_usize,
        turn in 0..4_usize,
    ) {
        let timed = |(offset, (time, key, value))| (offset, (if version < 2 { -1 } else { time }, key, value));
        let mut unread = Vec::from_iter(logs.iter().map(|log| Vec::from_iter(records_of(log).into_iter().map(timed))));
        let mut offsets = vec![0; logs.len()];
        loop {
            let before = offsets.clone();
            for (index, (code, set)) in fetch(&logs, version, &before, limit, turn).into_iter().enumerate() {
                prop_assert!(code == 0 && set.len() <= limit);
                let got = records_of(&split_any_format(set).expect("valid messages"));
                prop_assert_eq!(got.is_empty(), unread[index].is_empty());
                prop_assert!(unread[index].starts_with(&got));

                unread[index].drain(..got.len());
                offsets[index] = got.last().map_or(before[index], |(offset, _)| offset + 1);
            }
            if offsets == before {
                break;
            }
        }
    }

    #[test]
    fn every_older_version_is_translated_and_no_bytes_do_harm(
        bytes in vec(prop_oneof![6 => Just(0), 2 => 1..4_u8, 1 => Just(255)], 0..90),
    ) {
        for api in APIS {
            for version in api.advertised_min..api.versions.min {
                let request = request(api.key, version, bytes.clone());
                if api.key == ApiKey::Fetch {
                    if let Ok(fetch) = OlderFetch::new(&request, 1) {
                        prop_assert!(fetch.next_read(Duration::ZERO).decode::<FetchRequest>().is_ok());
                    }
                    continue;
                }

                match older::upgrade(&request, NOW, LIMITS, |_| true) {
                    Ok((_, downgrade)) => drop(downgrade.response(&bytes)),
                    Err(error) => prop_assert!(!matches!(error, WireError::UnsupportedVersion { .. }), "{error}"),
                }
            }
        }
    }
}
