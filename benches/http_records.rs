//! Records over HTTP, and the cost of validation by the broker. Prints a Markdown table.
//!
//! `cargo bench -p loggos-benches --bench http_records -- --runs 3`

use std::error::Error;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use clap::Parser;
use loggos_benches::kernel::cpu_time;
use loggos_benches::table::{Figures, in_turn};
use loggos_harness::brokers::{Brokers, batch_of, produce_request};
use loggos_harness::wire::Client;
use loggos_harness::{STEADY, Server};
use loggos_protocol::kafka::messages::ProduceRequest;
use serde_json::{Value, json};

const RECORD_BYTES: usize = 200;
const HTTP_BATCH: usize = 100;
/// About 64 KB, as a busy producer sends them.
const KAFKA_BATCH: usize = 300;
const IN_FLIGHT: i32 = 5;
const CLIENTS: usize = 8;
const V2_JSON: &str = "application/vnd.kafka.json.v2+json";
const SCHEMA: &str =
    r#"{"type":"record","name":"R","fields":[{"name":"id","type":"long"},{"name":"text","type":"string"}]}"#;

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Parser)]
struct Options {
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// The records of each measurement
    #[arg(long, default_value_t = 1_200_000)]
    records: usize,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() {
    let options = Options::parse();
    let measure = |_: &(), figures: &mut Figures| {
        let server = Server::start(&STEADY);
        let measured = http(&server, options.records, figures);
        measured
            .and_then(|()| validation(&server, options.records, figures))
            .map_err(|error| error.to_string())
    };
    in_turn(options.runs, &[()], |()| "Loggos", measure);
}

/// A connection that is kept alive.
struct Http(BufReader<TcpStream>);

impl Http {
    fn connect(address: SocketAddr) -> Outcome<Self> {
        let socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        Ok(Self(BufReader::new(socket)))
    }

    fn call(&mut self, line: &str, media_type: &str, body: &str) -> Outcome<String> {
        let headers =
            format!("Host: localhost\r\nContent-Type: {media_type}\r\nContent-Length: {}", body.len());
        self.0.get_mut().write_all(format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes())?;
        let mut head = String::new();
        while self.0.read_line(&mut head)? > "\r\n".len() {}
        let length =
            head.lines().find_map(|line| line.strip_prefix("content-length: ")).ok_or("no length")?;
        let mut reply = vec![0; length.parse()?];
        self.0.read_exact(&mut reply)?;
        let reply = String::from_utf8(reply)?;
        if head.starts_with("HTTP/1.1 200") { Ok(reply) } else { Err(format!("{line}: {reply:.300}").into()) }
    }
}

/// Runs `work` on each of some threads. Returns the time, and the server's CPU time.
fn timed(
    server: &Server,
    threads: usize,
    work: impl Fn(usize) -> Outcome + Sync,
) -> Outcome<(Duration, Duration)> {
    let addresses: Value = serde_json::from_slice(&std::fs::read(server.data_dir().join("addresses.json"))?)?;
    let (pid, work) = (addresses["pid"].as_u64().ok_or("no pid")? as u32, &work);
    let (began, cpu) = (Instant::now(), cpu_time(pid));
    std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads).map(|index| scope.spawn(move || work(index))).collect();
        running.into_iter().try_for_each(|thread| thread.join().expect("no panic"))
    })?;
    Ok((began.elapsed(), cpu_time(pid) - cpu))
}

fn note(figures: &mut Figures, name: &str, records: usize, (time, cpu): (Duration, Duration)) {
    figures.note(format!("{name}, records/s"), records as f64 / time.as_secs_f64());
    figures.note(format!("{name}, server CPU µs per record"), cpu.as_secs_f64() * 1e6 / records as f64);
}

fn http(server: &Server, records: usize, figures: &mut Figures) -> Outcome {
    let (address, requests) = (server.addresses().http, (records / HTTP_BATCH / CLIENTS).max(1));
    let records = requests * HTTP_BATCH * CLIENTS;
    Brokers::new(&server.bootstrap()).create("http", 1, 1, &[]);
    let value = json!({ "id": 1, "text": "x".repeat(RECORD_BYTES - r#"{"id":1,"text":""}"#.len()) });
    let body = json!({ "records": vec![json!({ "value": value }); HTTP_BATCH] }).to_string();
    let produced = timed(server, CLIENTS, |_| {
        let mut http = Http::connect(address)?;
        (0..requests).try_for_each(|_| http.call("POST /topics/http", V2_JSON, &body).map(drop))
    })?;
    note(figures, "HTTP produce, v2 JSON in batches of 100", records, produced);
    let consumed = timed(server, 1, |_| {
        let (mut http, mut query) = (Http::connect(address)?, "since=beginning".to_owned());
        while !query.ends_with(&format!("~{records}")) {
            let page = http.call(&format!("GET /topics/http/records?{query}"), "", "")?;
            query = format!("after={}", page.rsplit('"').nth(1).ok_or("no cursor")?);
        }
        Ok(())
    })?;
    note(figures, "HTTP consume, one client", records, consumed);
    Ok(())
}

/// The same uncompressed batches go to each topic in turn, so that a drift of the disk hits all alike. The
/// client does next to nothing, which shows the broker's cost at its largest.
fn validation(server: &Server, records: usize, figures: &mut Figures) -> Outcome {
    const ROUNDS: usize = 4;
    let on = ("confluent.value.schema.validation", "true");
    let topics =
        [("off", &[][..]), ("id", &[on]), ("payload", &[on, ("loggos.schema.validation", "payload")])];
    let (brokers, mut http, mut id) =
        (Brokers::new(&server.bootstrap()), Http::connect(server.addresses().http)?, 0);
    for (topic, configs) in topics {
        brokers.create(topic, 2, 1, configs);
        let line = format!("POST /subjects/{topic}-value/versions");
        let registered = http.call(&line, "application/json", &json!({ "schema": SCHEMA }).to_string())?;
        id = serde_json::from_str::<Value>(&registered)?["id"].as_u64().ok_or("no id")? as u32;
    }
    // The id 1, and a string of 192 bytes.
    let value = [&[0][..], &id.to_be_bytes(), &[2, 0x80, 3], &[b'x'; 192]].concat();
    assert_eq!(value.len(), RECORD_BYTES);
    let (batch, batches) = (batch_of(vec![value; KAFKA_BATCH]), (records / KAFKA_BATCH / 2 / ROUNDS) as i32);
    let mut totals = [(Duration::ZERO, Duration::ZERO); 3];
    for round in 0..ROUNDS * topics.len() {
        let (topic, total) = (topics[round % topics.len()].0, &mut totals[round % topics.len()]);
        let (time, cpu) = timed(server, 2, |partition| {
            let (mut client, request) =
                (Client::connect(server), produce_request(topic, partition as i32, batch.clone()));
            let mut sent = 0;
            for received in 1..=batches {
                while sent < batches.min(received - 1 + IN_FLIGHT) {
                    client.send(9, &request)?;
                    sent += 1;
                }
                let response = client.receive_pipelined::<ProduceRequest>(9, sent - received)?;
                let written = &response.responses[0].partition_responses[0];
                if written.error_code != 0 {
                    return Err(format!("{topic}: {written:?}").into());
                }
            }
            Ok(())
        })?;
        *total = (total.0 + time, total.1 + cpu);
    }
    for ((topic, _), total) in topics.iter().zip(totals) {
        note(figures, &format!("Validation {topic}"), batches as usize * KAFKA_BATCH * 2 * ROUNDS, total);
    }
    figures.note(
        "Validation id, % of throughput lost",
        100.0 * (1.0 - totals[0].0.div_duration_f64(totals[1].0)),
    );
    Ok(())
}
