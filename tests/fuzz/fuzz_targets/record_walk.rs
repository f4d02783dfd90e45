//! A leader's walk survives any records in any codec, and what it lets pass can be consumed. Our gzip agrees
//! with flate2, whose backend `miniz_oxide` shares no code with ours.
//!
//! The input is the codec, the topic's codec, the count of records, and then the payload.
#![no_main]

use std::io::{self, Read};

use bytes::Bytes;
use flate2::Crc;
use flate2::bufread::{DeflateDecoder, MultiGzDecoder};
use libfuzzer_sys::fuzz_target;
use loggos_protocol::batch::{self, Batch, Compression, CompressionSetting, Record, RecordRules};
use loggos_protocol::ids::{LeaderEpoch, Offset};

const LIMIT: usize = 1 << 20;
/// A gzip header without optional fields.
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3];

fn consumed(batch: &Batch) -> Vec<Record> {
    let records = batch::records_within(batch, usize::MAX).expect("the walk has decompressed them");
    records.collect::<Result<_, _>>().expect("the walk has read them")
}

/// Reads one byte beyond the limit at most, so that a longer output equals none of ours.
fn read_all(decoder: impl Read) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    decoder.take(LIMIT as u64 + 1).read_to_end(&mut plain)?;
    Ok(plain)
}

/// If we and flate2 decompress `gzip`, both must get the same bytes. Returns whether both do. Like Java, we
/// also read a stream with a tail or with reserved flags.
fn assert_flate2_agrees(gzip: &[u8]) -> bool {
    let Ok(ours) = batch::decompress(Compression::Gzip, &Bytes::copy_from_slice(gzip), LIMIT) else {
        return false;
    };

    let Ok(theirs) = read_all(MultiGzDecoder::new(gzip)) else { return false };
    assert!(ours == theirs, "flate2 reads other bytes");
    true
}

/// Gives the deflate stream in `gzip` the checksum and the length of what flate2 reads. A mutated stream
/// would otherwise fail its checksum, whatever our decoder has made of it.
fn resealed(gzip: &[u8]) -> Option<Vec<u8>> {
    let stream = gzip.get(GZIP_HEADER.len()..)?;
    let mut rest = stream;
    let plain = read_all(DeflateDecoder::new(&mut rest)).ok().filter(|plain| plain.len() <= LIMIT)?;
    let stream = &stream[..stream.len() - rest.len()];

    let mut crc = Crc::new();
    crc.update(&plain);
    Some([&GZIP_HEADER, stream, &crc.sum().to_le_bytes(), &crc.amount().to_le_bytes()].concat())
}

fuzz_target!(|data: &[u8]| {
    let [codec, topic_codec, count, ref payload @ ..] = *data else { return };
    let Some(codec) = Compression::from_code(codec) else { return };

    if codec == Compression::Gzip {
        assert_flate2_agrees(payload);
        if let Some(resealed) = resealed(payload) {
            assert!(
                assert_flate2_agrees(&resealed),
                "we refuse a stream that flate2 reads, or read other bytes"
            );
        }
    }

    let mut sent = Batch::placeholder(Offset::ZERO, i32::from(count) - 1, LeaderEpoch::NONE);
    sent.header.attributes = sent.header.attributes.with_compression(codec);
    sent.header.record_count = count.into();
    sent.payload = Bytes::copy_from_slice(payload);
    sent.seal();

    let compression =
        Compression::from_code(topic_codec).map(|codec| CompressionSetting { codec, level: None });
    let rules = RecordRules { compression, ..RecordRules::lenient(LIMIT) };
    let mut walked = sent.clone();
    if batch::walk(&mut walked, &rules, &mut |_, fault| panic!("{fault:?}")).is_err() {
        return;
    }

    let records = consumed(&walked);
    assert_eq!(walked.check_crc(), Ok(()));
    assert_eq!(records, consumed(&sent));
    assert!(records.iter().map(|record| record.offset.raw()).eq(0..count.into()));
    assert!(records.iter().all(|record| record.timestamp <= walked.header.max_timestamp));

    // The walk may have compressed the records itself.
    if walked.header.compression() == Ok(Compression::Gzip) {
        assert!(assert_flate2_agrees(&walked.payload));
    }
});
