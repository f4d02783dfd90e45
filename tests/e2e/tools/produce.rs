//! `loggos produce` with input that isn't short lines of UTF-8, and how it collects acknowledgements.

use std::io::Write;

use loggos_client::{Message, Producer, ProducerConfig};
use loggos_harness::{STEADY, Server};

use crate::support::scratch::{Scratch, records, values};

#[test]
fn long_lines_are_listed_at_the_end_and_windows_files_arrive_as_utf8() {
    let (server, dir) = (Server::start(&STEADY), Scratch::new());
    let (bootstrap, long) = (server.bootstrap(), "x".repeat(3_000_000));
    dir.write("a", format!("\u{feff}before\r\n{long}\r\nafter\r\n{long}"));
    dir.write("b", "\u{feff}Köln\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>());
    dir.run(
        &format!("produce t a b --bootstrap {bootstrap}"),
        1,
        &["2 of 5", "a, line 2: it is longer", "a, line 4"],
    );
    assert_eq!(values(&records(&bootstrap, "t", 3)), ["before", "after", "Köln"]);
    let larger = format!("a --max-record-bytes 4000000 --bootstrap {bootstrap}");
    dir.run(&format!("produce t {larger}"), 1, &["2 of 4", "a, line 2", "MESSAGE_TOO_LARGE"]);
    dir.ok(&format!("topic create large --config max.message.bytes=4000000 --bootstrap {bootstrap}"));
    dir.ok(&format!("produce large {larger}"));
}

#[test]
fn the_lines_of_gzip_and_zstd_files_are_read_and_other_compression_is_named() {
    let server = Server::start(&STEADY);
    let dir = Scratch::new();
    let bootstrap = server.bootstrap();
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(b"one\r\ntwo").expect("it compresses");
    let gzip = gzip.finish().expect("it compresses");
    dir.write("app.log.2", &gzip);
    dir.write("app.log.1", zstd::bulk::compress(b"three\n", 1).expect("it compresses"));
    dir.write("app.log.xz", b"\xfd7zXZ\0\0\x04\n");
    dir.write("logs.tar.xz", b"\xfd7zXZ\0\0\x04\n");
    dir.write("cut.gz", &gzip[..12]);

    dir.ok(&format!("produce t app.log.2 app.log.1 --bootstrap {bootstrap}"));
    dir.run(
        &format!("produce t app.log.xz --bootstrap {bootstrap}"),
        1,
        &["app.log.xz: it is compressed with xz"],
    );
    dir.run(&format!("produce t logs.tar.xz --bootstrap {bootstrap}"), 1, &["`tar -xOf logs.tar.xz |"]);
    dir.run(&format!("produce t cut.gz --bootstrap {bootstrap}"), 1, &["cut.gz: decompressing gzip failed"]);
    assert_eq!(values(&records(&bootstrap, "t", 3)), ["one", "two", "three"]);

    dir.ok(&format!("produce archives --whole-file app.log.2 --bootstrap {bootstrap}"));
    let hex = records(&bootstrap, "archives", 1)[0]["value"]["hex"].clone();
    assert_eq!(hex.as_str().map(str::len), Some(2 * gzip.len()));
}

#[test]
fn a_parquet_file_is_refused_before_the_files_ahead_of_it_are_sent() {
    let server = Server::start(&STEADY);
    let dir = Scratch::new();
    let bootstrap = server.bootstrap();
    dir.write("app.log", "one\n");
    dir.write("it's.parquet", b"PAR1\x15\x04\n\x15");

    let advice = ["it's.parquet: it is a Parquet file", r"< 'it'\''s.parquet' | loggos produce"];
    dir.run(&format!("produce t app.log it's.parquet --bootstrap {bootstrap}"), 1, &advice);
    dir.ok(&format!("produce t --raw it's.parquet --bootstrap {bootstrap}"));
    dir.ok(&format!("produce t --whole-file it's.parquet --bootstrap {bootstrap}"));

    assert!(!records(&bootstrap, "t", 3).iter().any(|record| record["value"] == "one"));
}

#[tokio::test]
async fn any_number_of_outcomes_can_be_taken_without_yielding() {
    let (server, mut config) = (Server::start(&STEADY), ProducerConfig::default());
    config.cluster.bootstrap = vec![server.bootstrap()];
    let (producer, mut deliveries) = (Producer::new(config), Vec::new());
    for _ in 0..1_000 {
        deliveries.push(producer.queue(&"t".into(), None, Message::of("x")).await.expect("queued"));
    }
    producer.flush().await.expect("written");
    assert!(deliveries.iter_mut().all(|delivery| matches!(delivery.try_outcome(), Some(Ok(_)))));
}
