//! Requests that need no disk, and that their own connection may still delay.

use std::io::Write;
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use loggos_benches::broker::{Broker, Extra, Kind};
use loggos_benches::load::{self, Latencies, Shape, TIMEOUT};
use loggos_benches::table::Figures;
use loggos_client::Security;
use loggos_harness::wire::{Client, name, read_response};
use loggos_harness::{free_address, root};
use loggos_protocol::kafka::encode_request;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use loggos_protocol::kafka::messages::{BrokerId, FetchRequest, ListOffsetsRequest};
use rustls::{ClientConnection, StreamOwned};
use tempfile::TempDir;

use crate::{Options, Outcome, note_latencies};

const FETCH_VERSION: i16 = 11;
const LIST_OFFSETS_VERSION: i16 = 5;
const LATEST: i64 = -1;

pub fn measure(kind: &Kind, options: &Options, figures: &mut Figures) -> Outcome {
    let stores = TempDir::new()?;
    let made = Command::new(root().join("tests/interop/security/stores")).current_dir(&stores).output()?;
    if !made.status.success() {
        return Err(String::from_utf8_lossy(&made.stderr).into());
    }

    let path = |name| stores.path().join(name).display().to_string();
    let keystore = path("app.p12");
    let settings = [
        ("ssl.keystore.location", keystore.as_str()),
        ("ssl.keystore.password", "store-pw"),
        ("ssl.keystore.type", "PKCS12"),
        ("ssl.client.auth", "none"),
        ("listener.security.protocol.map", "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL"),
    ];
    let tls_address = free_address().to_string();
    let listeners = format!(",SSL://{tls_address}");
    let extra = Extra { settings: &settings, listeners: &listeners, ..Extra::default() };
    let broker = Broker::start_with(kind, &options.peers, extra)?;
    let shape = load::ready_topic(&broker.bootstrap, 1, 100)?;

    let in_pieces = in_pieces_over_tls(&tls_address, &path("ca.crt"), &shape)?;
    note_latencies(figures, "a request in pieces over TLS", &in_pieces);
    note_latencies(figures, "a request behind a waiting Fetch", &behind_a_fetch(&broker, &shape)?);
    Ok(())
}

fn end_offset_request(shape: &Shape) -> ListOffsetsRequest {
    let partition = ListOffsetsPartition::default().with_timestamp(LATEST);
    let topic = ListOffsetsTopic::default().with_name(name(&shape.topic)).with_partitions(vec![partition]);
    ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic])
}

/// As librdkafka before 2025: with Nagle's algorithm, and a write for each piece of a request.
fn in_pieces_over_tls(address: &str, authority: &str, shape: &Shape) -> Outcome<Latencies> {
    let security =
        Security::from_properties(&[("security.protocol", "SSL"), ("ssl.ca.location", authority)])?;
    let config = security.settings().tls.clone().ok_or("no TLS")?;
    let socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let mut stream = StreamOwned::new(ClientConnection::new(config, "localhost".try_into()?)?, socket);

    let request = encode_request(LIST_OFFSETS_VERSION, 0, None, &end_offset_request(shape))?;
    let mut latencies = load::latencies();
    for number in 0..70 {
        let began = Instant::now();
        for piece in request.chunks(request.len().div_ceil(2)) {
            stream.write_all(piece)?;
        }
        read_response::<ListOffsetsRequest>(&mut stream, LIST_OFFSETS_VERSION)?;

        // The kernel acknowledges the first segments of a connection at once.
        if number >= 20 {
            latencies.saturating_record(began.elapsed().as_micros() as u64);
        }
    }
    Ok(latencies)
}

/// As `endOffsets` of a consumer that has caught up, on Java's defaults.
fn behind_a_fetch(broker: &Broker, shape: &Shape) -> Outcome<Latencies> {
    let partition = FetchPartition::default().with_fetch_offset(1).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(name(&shape.topic)).with_partitions(vec![partition]);
    let fetch = FetchRequest::default().with_max_wait_ms(500).with_min_bytes(1).with_topics(vec![topic]);

    let mut client = Client::try_connect(broker.bootstrap.parse()?, TIMEOUT)?;
    let mut latencies = load::latencies();
    for _ in 0..8 {
        client.send(FETCH_VERSION, &fetch)?;
        std::thread::sleep(Duration::from_millis(60));

        let began = Instant::now();
        client.send(LIST_OFFSETS_VERSION, &end_offset_request(shape))?;
        client.receive_pipelined::<FetchRequest>(FETCH_VERSION, 1)?;
        client.receive::<ListOffsetsRequest>(LIST_OFFSETS_VERSION)?;
        latencies.saturating_record(began.elapsed().as_micros() as u64);
    }
    Ok(latencies)
}
