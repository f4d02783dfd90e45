//! `loggos load` before batches that it can't read, and with timestamps that readers can't.

use std::fs::{self, File};

use bytes::Bytes;
use loggos_harness::wire::Client;
use loggos_harness::{Server, eventually};
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, Compression, RecordView};
use loggos_protocol::ids::{Offset, Timestamp};
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::RowAccessor;
use serde_json::{Value, json};

use crate::support::load::visible;
use crate::support::scratch::Scratch;

/// A batch at `base`, with a record for each of `times`. A record's value is its offset.
fn batch(base: i64, times: &[i64]) -> Batch {
    let mut builder =
        BatchBuilder::new(BatchOptions { compression: Compression::Gzip, ..BatchOptions::default() });
    for (offset, time) in (base..).zip(times) {
        let value = offset.to_string();
        let timestamp = Timestamp::new(*time);
        builder.push(&RecordView { timestamp, key: None, value: Some(value.as_bytes()), headers: &[] });
    }

    let mut batch = builder.build();
    batch.header.give_offset(Offset::new(base));
    batch
}

/// A server with a mirror's copy, which takes any records.
fn server_with(batches: impl IntoIterator<Item = Batch>) -> Server {
    let server = Server::start(&["--broker-id", "1"]);
    let mut client = Client::connect(&server);
    client.create("t", &[1], &[("loggos.append.offsets", "given"), ("retention.ms", "-1")]);

    for mut batch in batches {
        batch.seal();
        eventually("the batch is written", || client.produce("t", batch.to_bytes()).is_none());
    }
    server
}

#[test]
fn a_load_stops_before_an_unreadable_batch_until_a_flag_names_it() {
    let [first, second, third] = [0, 2, 4].map(|base| batch(base, &[1, 1]));
    let padded = Batch { payload: [&first.payload[..], &[0; 9]].concat().into(), ..first };
    let unreadable = Batch { payload: Bytes::from_static(b"no gzip"), ..second };
    let server = server_with([padded, unreadable, third]);

    let dir = Scratch::new();
    let load = |flags: &str| format!("load t --bootstrap {} {flags}", server.bootstrap());
    let raw = |flags: &str| load(&format!("--to lake --format raw {flags}"));
    let values = || {
        let files = visible(&dir.path("lake"), "raw");
        String::from_iter(files.iter().map(|file| fs::read_to_string(file).expect("text")))
    };

    for flags in ["", "--skip-batch 1:2 --skip-batch 0:3 --skip-batch 0:4"] {
        dir.run(&raw(flags), 1, &["batch of t-0 at offset 2", "`--skip-batch 0:2`"]);
        assert_eq!(values(), "0\n1\n");
    }
    dir.run(&load("--to parquet"), 1, &["2 records in 1 files", "`--skip-batch 0:2`"]);
    dir.run(&raw("--skip-batch 2"), 2, &["PARTITION:OFFSET"]);

    dir.run(&raw("--skip-batch 0:2"), 0, &["left out offsets 2 to before 4"]);
    dir.ok(&raw(""));
    assert_eq!(values(), "0\n1\n4\n5\n");
    let manifest = fs::read(dir.path("lake/t/partition=0/_manifest.json")).expect("a manifest");
    let manifest: Value = serde_json::from_slice(&manifest).expect("JSON");
    assert_eq!(manifest["skipped"], json!([{"start": 2, "end": 4}]));

    dir.run(&raw("--rewind beginning"), 1, &["`--skip-batch 0:2`"]);
}

#[test]
fn parquet_has_no_timestamp_outside_the_years_1_to_9999() {
    let server = server_with([batch(0, &[5, 1 << 61, -(1 << 61)])]);
    let dir = Scratch::new();
    dir.run(
        &format!("load t --to lake --bootstrap {}", server.bootstrap()),
        0,
        &["2 have a timestamp outside"],
    );

    let file = File::open(&visible(&dir.path("lake"), "parquet")[0]).expect("a file");
    let reader = SerializedFileReader::new(file).expect("Parquet");
    let rows = reader.get_row_iter(None).expect("rows");
    let times = Vec::from_iter(rows.map(|row| row.expect("a row").get_timestamp_millis(1).expect("a time")));
    assert_eq!(times, [5, 253_402_300_799_999, -62_135_596_800_000]);
}
