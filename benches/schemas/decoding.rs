//! Decoding: records of about 200 bytes per second on one core, and `loggos load` with and without
//! `--decode`. Prints a Markdown table.
//!
//! `cargo bench -p loggos-benches --bench decoding`, or smaller: `-- --records 10000`

#![expect(clippy::print_stdout, reason = "a bench prints its figures")]

use std::error::Error;
use std::hint::black_box;
use std::time::Instant;

use clap::Parser;
use loggos_client::{ClusterConfig, Message, Producer, ProducerConfig};
use loggos_harness::{Server, loggos_ok};
use loggos_schema::{Format, Frame, JsonEncoding, Schema, SchemaId, Strictness};
use serde_json::json;

const AVRO: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"},
    {"name":"at","type":{"type":"long","logicalType":"timestamp-millis"}},{"name":"customer","type":"string"},
    {"name":"state","type":{"type":"enum","name":"State","symbols":["NEW","PAID"]}},
    {"name":"total","type":"double"},{"name":"note","type":["null","string"]},
    {"name":"items","type":{"type":"array","items":{"type":"record","name":"Item","fields":[
        {"name":"sku","type":"string"},{"name":"count","type":"int"}]}}}]}"#;
const PROTOBUF: &str = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto";
    message Order { int64 id = 1; google.protobuf.Timestamp at = 2; string customer = 3; State state = 4;
        double total = 5; optional string note = 6; repeated Item items = 7; }
    message Item { string sku = 1; int32 count = 2; } enum State { NEW = 0; PAID = 1; }"#;
const JSON: &str = r#"{"type":"object","properties":{"id":{"type":"integer"},"at":{"type":"string"},
    "customer":{"type":"string"},"state":{"type":"string"},"total":{"type":"number"},"note":{"type":"string"},
    "items":{"type":"array","items":{"type":"object","properties":{"sku":{"type":"string"},"count":{"type":"integer"}}}}}}"#;
const RUNS: usize = 3;

#[derive(Parser)]
struct Options {
    /// Of each format
    #[arg(long, default_value_t = 400_000)]
    records: u64,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

fn order(id: u64) -> String {
    let mixed = id.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let items: Vec<_> = (1..4)
        .map(|n| json!({ "sku": format!("article-{:08}", (mixed >> n) % 5_000), "count": n }))
        .collect();
    let note =
        format!("Please leave parcel {mixed:016x} with the neighbour if nobody opens the door by noon");
    let at = format!("2026-01-31T12:{:02}:{:02}.{:03}Z", id / 60_000 % 60, id / 1_000 % 60, id % 1_000);
    let (customer, total) =
        (format!("customer-{:08}@example.com", mixed % 100_000), (mixed % 100_000) as f64 / 100.0);
    json!({ "id": id, "at": at, "customer": customer, "state": "PAID", "total": total, "note": note, "items": items })
        .to_string()
}

/// The median of the runs, in records per second.
fn rate(records: u64, mut run: impl FnMut(usize)) -> f64 {
    let mut seconds: [f64; RUNS] = std::array::from_fn(|turn| {
        let began = Instant::now();
        run(turn);
        began.elapsed().as_secs_f64()
    });
    seconds.sort_by(f64::total_cmp);
    records as f64 / seconds[RUNS / 2]
}

async fn produce(bootstrap: &str, topic: &str, values: Vec<Vec<u8>>) -> Result<(), Box<dyn Error>> {
    let mut config = ProducerConfig::default();
    config.cluster.bootstrap = ClusterConfig::new(bootstrap).bootstrap;
    let (producer, mut deliveries) = (Producer::new(config), Vec::new());
    for value in values {
        deliveries.push(producer.queue(&topic.into(), None, Message::of(value)).await?);
    }
    for delivery in deliveries {
        delivery.await?;
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let (records, server, dir) = (Options::parse().records, Server::start(&[]), tempfile::tempdir()?);
    let (bootstrap, runtime) = (server.bootstrap(), tokio::runtime::Runtime::new()?);
    let http = ureq::Agent::config_builder().proxy(None).build().new_agent();
    println!("| Records/s | Bytes | Decoded | Printed as JSON | `load` | `load --decode` | Ratio |");
    println!("|---|---|---|---|---|---|---|");
    for (format, text) in [(Format::Avro, AVRO), (Format::Protobuf, PROTOBUF), (Format::Json, JSON)] {
        let url = format!("http://{}/subjects/{format}-value/versions", server.addresses().http);
        let mut response =
            http.post(url).send(json!({ "schemaType": format, "schema": text }).to_string())?;
        let registered: serde_json::Value = serde_json::from_reader(response.body_mut().as_reader())?;
        let framing = SchemaId::Id(registered["id"].as_i64().ok_or("no id")? as i32).framing(format, &[]);
        let schema = Schema::parse(format, text, &[], Strictness::Strict)?;
        let encode = |id| {
            schema.encode(&[], &order(id), JsonEncoding::Plain).map(|data| [&framing[..], &data].concat())
        };
        let values: Vec<Vec<u8>> = (0..records).map(encode).collect::<Result<_, _>>()?;
        let bytes = values.iter().map(Vec::len).sum::<usize>() / values.len();
        let [decoded, printed] = [false, true].map(|prints| {
            rate(records, |_| {
                for value in &values {
                    let payload =
                        Frame::read(value, None).and_then(|frame| frame.payload(format)).expect("framed");
                    let value = black_box(schema.decode(&payload).expect("valid"));
                    black_box(prints.then(|| value.to_string()));
                }
            })
        });
        runtime.block_on(produce(&bootstrap, format.name(), values))?;
        let [untyped, typed] = [None, Some("--decode")].map(|flag| {
            rate(records, |turn| {
                let to = format!("{}/{turn}-{}", dir.path().display(), flag.is_some());
                let load = ["load", format.name(), "--to", &to, "--bootstrap", &bootstrap];
                loggos_ok(&[&load, flag.as_slice()].concat());
            })
        });
        let ratio = typed / untyped;
        println!(
            "| {format} | {bytes} | {decoded:.0} | {printed:.0} | {untyped:.0} | {typed:.0} | {ratio:.2} |"
        );
    }
    Ok(())
}
