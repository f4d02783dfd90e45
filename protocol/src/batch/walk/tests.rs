//! What the walk lets pass, refuses and changes, in each codec.

use proptest::prelude::*;

use super::*;
use crate::batch::{
    BatchBuilder, BatchOptions, BatchProducer, Record, RecordHeader, RecordView, compress, records,
};
use crate::ids::{ProducerEpoch, ProducerId, Sequence};

const LIMIT: usize = 16 << 20;
const RULES: RecordRules = RecordRules::lenient(LIMIT);

/// A record's time, the lengths of its key and value, and the number of its headers.
type RecordShape = (i64, Option<usize>, Option<usize>, usize);

fn shapes(value_len_max: usize) -> impl Strategy<Value = Vec<RecordShape>> {
    let time = prop_oneof![-1..100_i64, any::<i64>()];
    let shape = (time, prop::option::of(0..9_usize), prop::option::of(0..value_len_max), 0..3_usize);
    prop::collection::vec(shape, 1..8)
}

fn codecs() -> impl Strategy<Value = Compression> {
    prop::sample::select(&Compression::ALL[..])
}

/// A batch of a transactional producer.
fn built(compression: Compression, shapes: &[RecordShape]) -> Batch {
    let producer = BatchProducer {
        id: ProducerId::new(7),
        epoch: ProducerEpoch::new(3),
        base_sequence: Sequence::new(40),
    };
    let options =
        BatchOptions { compression, producer: Some(producer), transactional: true, ..Default::default() };

    let mut builder = BatchBuilder::new(options);
    for &(time, key, value, headers) in shapes {
        builder.push(&RecordView {
            timestamp: Timestamp::new(time),
            key: key.map(|length| vec![1; length]).as_deref(),
            value: value.map(|length| vec![2; length]).as_deref(),
            headers: &vec![RecordHeader { key: "h".into(), value: None }; headers],
        });
    }
    builder.build()
}

/// A batch that claims `count` records.
fn with_payload(codec: Compression, payload: Vec<u8>, count: i32) -> Batch {
    let mut batch = built(codec, &vec![(0, None, None, 0); count as usize]);
    batch.payload = payload.into();
    batch.seal();
    batch
}

fn walked(mut batch: Batch, rules: &RecordRules) -> Result<Batch, BatchError> {
    walk(&mut batch, rules, &mut |_, fault| panic!("{fault:?}")).map(|_| batch)
}

fn decoded(batch: &Batch) -> Result<Vec<Record>, BatchError> {
    records(batch)?.collect()
}

fn into(codec: Compression, level: Option<i32>) -> RecordRules {
    RecordRules { compression: Some(CompressionSetting { codec, level }), ..RULES }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn only_the_codec_and_a_wrong_greatest_time_change(
        shapes in shapes(100_000), from in codecs(), to in codecs(), claimed_time: i64,
    ) {
        let sent = built(from, &shapes);
        let mut wrong = sent.clone();
        wrong.header.max_timestamp = Timestamp::new(claimed_time);
        wrong.seal();

        let stored = walked(wrong, &into(to, None)).unwrap();
        stored.check_crc().unwrap();
        prop_assert!(decoded(&stored) == decoded(&sent));
        prop_assert!(from != to || stored.payload.as_ptr() == sent.payload.as_ptr());

        let expected = BatchHeader {
            attributes: sent.header.attributes.with_compression(to),
            max_timestamp: sent.header.max_timestamp.max(Timestamp::NONE),
            batch_length: stored.header.batch_length,
            crc: stored.header.crc,
            ..sent.header
        };
        prop_assert_eq!(stored.header, expected);
        prop_assert_eq!(stored.header.total_len(), stored.len());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    /// Each frame of zstd is a chunk of its own.
    #[test]
    fn what_passes_can_be_consumed_wherever_its_chunks_end(
        shapes in shapes(9),
        changes in prop::collection::vec((any::<prop::sample::Index>(), prop_oneof![0..20_u8, any::<u8>()]), 0..3),
        chunk_len in 1..40_usize,
    ) {
        let mut plain = built(Compression::None, &shapes).payload.to_vec();
        for (at, byte) in &changes {
            *at.get_mut(&mut plain) = *byte;
        }
        let count = shapes.len() as i32;
        let chunks =
            plain.chunks(chunk_len).flat_map(|chunk| compress(Compression::Zstd, None, chunk.to_vec()));
        let chunked = walked(with_payload(Compression::Zstd, chunks.collect(), count), &RULES);
        let whole = walked(with_payload(Compression::None, plain, count), &RULES);

        let greatest_time = |batch: &Batch| batch.header.max_timestamp;
        prop_assert_eq!(chunked.as_ref().map(greatest_time), whole.as_ref().map(greatest_time));
        prop_assert!(whole.is_ok() || !changes.is_empty());
        if let Ok(batch) = whole {
            let offsets = decoded(&batch).unwrap().into_iter().map(|record| record.offset.raw());
            prop_assert!(offsets.eq(0..count.into()));
        }
    }
}

#[test]
fn each_defect_of_a_record_is_refused_in_each_codec() {
    // Zigzag numbers: a length, attributes, two deltas, a null key, a null value, and no headers.
    const FIRST: &[u8] = &[12, 0, 0, 0, 1, 1, 0];
    let second_records: [(&str, &[u8]); 11] = [
        ("it is missing", &[]),
        ("it is cut short", &[12, 0, 0, 2, 1, 1]),
        ("a negative length", &[1]),
        ("a byte after its headers", &[14, 0, 0, 2, 1, 1, 0, 0]),
        ("a repeated offset", FIRST),
        ("a skipped offset", &[12, 0, 0, 4, 1, 1, 0]),
        ("a key of the length -2", &[12, 0, 0, 2, 3, 1, 0]),
        ("a value beyond its end", &[12, 0, 0, 2, 1, 4, 0]),
        ("a negative count of headers", &[12, 0, 0, 2, 1, 1, 9]),
        ("a header without a name", &[16, 0, 0, 2, 1, 1, 2, 1, 1]),
        ("a number of six bytes", &[22, 0, 0, 2, 1, 1, 0x80, 0x80, 0x80, 0x80, 0x80, 0]),
    ];

    for codec in Compression::ALL {
        let outcome = |second: &[u8], count| {
            let payload = compress(codec, None, [FIRST, second].concat());
            walked(with_payload(codec, payload, count), &RULES).map(drop)
        };
        let healthy = [12, 0, 0, 2, 1, 1, 0];
        assert_eq!(outcome(&healthy, 2), Ok(()), "{codec}");
        assert_eq!(outcome(&healthy, 1), Err(BatchError::Record { index: 1 }), "{codec}: one too many");

        for (defect, second) in second_records {
            assert_eq!(outcome(second, 2), Err(BatchError::Record { index: 1 }), "{codec}: {defect}");
        }
    }
}

#[test]
fn the_limits_hold_to_the_byte_after_decompression_and_after_recompression() {
    let shapes = [(5, None, Some(5 << 20), 1), (6, None, Some(9), 0)];
    let plain = built(Compression::None, &shapes);

    for &codec in &Compression::ALL[1..] {
        let sent = built(codec, &shapes);
        let limit = plain.payload.len() - 1;
        assert_eq!(walked(sent.clone(), &RecordRules::lenient(limit)), Err(BatchError::Bomb { limit }));

        let exact = RecordRules {
            decompressed_bytes_max: plain.payload.len(),
            batch_bytes_max: plain.len(),
            ..into(Compression::None, None)
        };
        assert!(walked(sent.clone(), &exact) == Ok(plain.clone()), "{codec}");

        let limit = plain.len() - 1;
        let refused = walked(sent, &RecordRules { batch_bytes_max: limit, ..exact });
        assert_eq!(refused, Err(BatchError::TooLarge { length: plain.len(), limit }), "{codec}");
    }
}

#[test]
fn the_levels_of_gzip_and_zstd_apply() {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for number in 0..2000_u64 {
        let line =
            format!("user u{} has paid {} for order {number}", number * number % 977, number * 31 % 101);
        builder.push(&RecordView { value: Some(line.as_bytes()), ..RecordView::default() });
    }
    let sent = builder.build();

    for (codec, fast, thorough) in [(Compression::Gzip, 1, 9), (Compression::Zstd, -50, 9)] {
        let length = |level| walked(sent.clone(), &into(codec, Some(level))).unwrap().len();
        assert!(length(thorough) < length(fast), "{codec}");
    }
}
