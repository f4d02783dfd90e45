//! The schema registry: how long a broker takes to load many schemas, and the latency of lookups and of
//! registrations, one request at a time. Prints a Markdown table.
//!
//! `cargo bench -p loggos-benches --bench schema_registry`

#![expect(clippy::print_stdout, reason = "the table is the result")]

use std::time::Instant;

use clap::Parser;
use loggos_benches::kernel::memory_mib;
use loggos_benches::table::{Figures, side_by_side};
use loggos_harness::schemas::{Schemas, record};
use loggos_harness::{STEADY, Server, combined, loggos_ok};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The versions of each subject.
const VERSIONS: usize = 5;

#[derive(Parser)]
struct Options {
    /// The fields of a schema; 450 schemas of 1,350 are 29 MB
    #[arg(long, default_value_t = 10)]
    fields: usize,
    /// Stored Avro schemas
    #[arg(long, default_value_t = 100_000)]
    schemas: usize,
    /// Requests of each kind
    #[arg(long, default_value_t = 2000)]
    requests: usize,
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Cargo passes this
    #[arg(long, hide = true)]
    bench: bool,
}

fn schema(number: usize, fields: usize) -> String {
    record("Event", (0..fields).map(|field| format!("field_{number}_{field}")))
}

fn subject(number: usize) -> String {
    format!("topic{}-value", number / VERSIONS)
}

fn resident_mib(server: &Server) -> f64 {
    let addresses = std::fs::read(server.data_dir().join("addresses.json")).expect("a running server");
    let pid = serde_json::from_slice::<Value>(&addresses).expect("JSON")["pid"].as_u64();
    memory_mib(pid.expect("a process id") as u32).0
}

fn measure(figures: &mut Figures, name: &str, count: usize, request: impl Fn(usize)) {
    let timed = (0..count).map(|number| {
        let began = Instant::now();
        request(number);
        began.elapsed().as_secs_f64() * 1000.0
    });
    let mut times: Vec<f64> = timed.collect();
    times.sort_by(f64::total_cmp);
    figures.note(format!("{name}, p50 ms"), times[count / 2]);
    figures.note(format!("{name}, p99 ms"), times[count * 99 / 100]);
}

fn run(
    servers: &[Server],
    input: &str,
    Options { schemas, requests, fields, .. }: &Options,
    figures: &mut Figures,
) {
    let (server, bootstrap) = (&servers[0], servers[0].bootstrap());
    let tool = |line: &str| loggos_ok(&line.split(' ').chain(["-b", &bootstrap]).collect::<Vec<_>>());
    tool("topic create _schemas --partitions 1 -c cleanup.policy=compact");
    tool(&format!("produce _schemas -K | {input}"));
    tool("topic alter _schemas -c loggos.schemas.writable=true");
    let (api, before, began) = (Schemas::of(server), resident_mib(server), Instant::now());
    while api.send(&format!("GET /schemas/ids/{schemas}"), Value::Null).0 == 503 {}
    figures.note("Load, s", began.elapsed().as_secs_f64());
    figures.note("Memory of the load, MiB", resident_mib(server) - before);
    measure(figures, "First miss", schemas.div_ceil(VERSIONS).min(*requests), |number| {
        api.fails(
            40403,
            &format!("POST /subjects/{}", subject(number * VERSIONS)),
            json!({ "schema": schema(*schemas, *fields) }),
        );
    });
    figures.note("Memory after the misses, MiB", resident_mib(server) - before);
    let scattered = |number: usize| number * 7919 % schemas;
    measure(figures, "By id", *requests, |number| {
        drop(api.get(&format!("/schemas/ids/{}", scattered(number) + 1)))
    });
    measure(figures, "Latest version", *requests, |number| {
        api.get(&format!("/subjects/{}/versions/latest", subject(scattered(number))));
    });
    measure(figures, "By text", *requests, |number| {
        api.ok(
            &format!("POST /subjects/{}", subject(scattered(number))),
            json!({ "schema": schema(scattered(number), *fields) }),
        );
    });
    measure(figures, "Registration", *requests, |number| {
        api.register(&subject(scattered(number)), &schema(schemas + number, *fields));
    });
}

fn main() {
    let (options, directory) =
        (Options::parse(), || TempDir::with_prefix("loggos-schemas-").expect("a directory"));
    let line = |number: usize| {
        let (subject, version) = (subject(number), number % VERSIONS + 1);
        let value = json!({ "subject": subject, "version": version, "id": number + 1, "schema": schema(number, options.fields), "deleted": false });
        format!(
            "{{\"keytype\":\"SCHEMA\",\"subject\":\"{subject}\",\"version\":{version},\"magic\":1}}|{value}\n"
        )
    };
    let (scratch, mut figures) = (directory(), [Figures::default(), Figures::default()]);
    let input = scratch.path().join("input").display().to_string();
    std::fs::write(&input, (0..options.schemas).map(line).collect::<String>()).expect("a file");
    for _ in 0..options.runs {
        run(&[Server::start(&STEADY)], &input, &options, &mut figures[0]);
        let dir = directory();
        run(&combined::cluster(&dir, &STEADY), &input, &options, &mut figures[1]);
    }
    println!("{}", side_by_side(&["One server", "Three servers"], &figures));
}
