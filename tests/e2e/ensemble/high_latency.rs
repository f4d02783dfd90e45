//! Servers with a high latency between them: leadership is stable, a write costs one round trip, no live
//! session expires, and brokers' timeouts follow the latency.
//!
//! Peers reach each server through a relay that delays what it forwards.

use std::net::Ipv4Addr;
use std::time::Duration;

use loggos_harness::{Ensemble, Node, Server, eventually, free_port, loggos, loggos_ok};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use zookeeper_client::{Acls, CreateMode};

use crate::support::tree_client::{Writer, check, connect};

/// The one-way delay between servers.
const DELAY: Duration = Duration::from_millis(150);
const OPTIONS: [&str; 4] = ["--heartbeat-ms", "200", "--lease-ms", "1000"];
/// An idle time, in which the leader must not change.
const CALM: Duration = Duration::from_secs(20);

/// Where a server listens.
const NEAR: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 1);
/// Where the others find it, at the same port.
const FAR: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// Chunks in flight in one direction of a connection.
const IN_FLIGHT_MAX: usize = 1024;
const PIECE_BYTES: usize = 16 << 10;

/// The current delay; `None` during an outage.
type Delay = watch::Receiver<Option<Duration>>;

async fn travel_time(delay: &mut Delay) -> Duration {
    delay.wait_for(Option::is_some).await.ok().and_then(|delay| *delay).unwrap_or(DELAY)
}

/// Relays connections from `FAR` to `NEAR`.
async fn relay(port: u16, delay: Delay) {
    let listener = TcpListener::bind((FAR, port)).await.expect("nobody else listens there");
    loop {
        let (dialler, _) = listener.accept().await.expect("a connection");
        let mut delay = delay.clone();
        tokio::spawn(async move {
            // Connecting takes a round trip too.
            sleep(travel_time(&mut delay).await * 2).await;
            let Ok(server) = TcpStream::connect((NEAR, port)).await else { return };
            for stream in [&dialler, &server] {
                stream.set_nodelay(true).expect("a socket");
            }
            let (from_client, to_client) = dialler.into_split();
            let (from_server, to_server) = server.into_split();
            tokio::join!(carry(from_client, to_server, delay.clone()), carry(from_server, to_client, delay));
        });
    }
}

/// Forwards each chunk, and the end of the stream, after the delay.
async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut delay: Delay) {
    let (sender, mut under_way) = mpsc::channel(IN_FLIGHT_MAX);
    let reading = async move {
        loop {
            let mut piece = Vec::with_capacity(PIECE_BYTES);
            let is_end = !matches!(from.read_buf(&mut piece).await, Ok(1..));
            let takes = travel_time(&mut delay).await;
            if sender.send((Instant::now() + takes, piece)).await.is_err() || is_end {
                return;
            }
        }
    };
    let writing = async move {
        while let Some((arrival, piece)) = under_way.recv().await {
            sleep_until(arrival).await;
            if piece.is_empty() || to.write_all(&piece).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(reading, writing);
}

/// Servers that are far from one another, and near to their clients.
fn form_apart() -> Ensemble {
    let dir = TempDir::with_prefix("loggos-ensemble-").expect("a temporary directory");
    let ports = [(); 3].map(|()| free_port());
    let servers = ports.map(|port| format!("{FAR}:{port}")).join(",");
    let mut arguments = vec!["--servers".to_owned(), servers];
    arguments.extend(OPTIONS.map(str::to_owned));
    let node =
        |(at, port)| Node::new(dir.path().join(format!("server{at}")), &arguments, format!("{NEAR}:{port}"));
    let nodes = ports.into_iter().enumerate().map(node).collect();
    let delay = watch::channel(Some(DELAY)).1;
    for port in ports {
        tokio::spawn(relay(port, delay.clone()));
    }
    let mut ensemble = Ensemble { nodes, dir };
    ensemble.nodes.iter_mut().for_each(Node::start);
    let status = ensemble.nodes[ensemble.wait_for_leader()].status();
    for member in status["members"].as_array().expect("a list") {
        let bulk = member["bulk_port"].as_u64().expect("a port");
        tokio::spawn(relay(u16::try_from(bulk).expect("a port"), delay.clone()));
    }
    ensemble
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_far_apart_keep_their_leader_and_their_clients() {
    let mut ensemble = form_apart();
    let leader = ensemble.wait_for_leader();
    let ballot = ensemble.nodes[leader].status()["ballot"].clone();
    // Its heartbeats are delayed too.
    let owner = connect(&ensemble.nodes[(leader + 1) % 3].client).await;
    let ephemeral = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
    owner.create("/mine", b"", &ephemeral).await.expect("a new node");
    let writer = Writer::start(connect(&ensemble.addresses()).await, "/far");
    let near = connect(&ensemble.nodes[leader].client).await;
    let mut quickest = Duration::MAX;
    let calm = Instant::now();
    while calm.elapsed() < CALM {
        let began = Instant::now();
        near.set_data("/mine", b"", None).await.expect("a majority");
        quickest = quickest.min(began.elapsed());
    }
    assert_eq!(ensemble.nodes[leader].status()["ballot"], ballot, "nobody else has led meanwhile");
    assert!((DELAY * 2..DELAY * 3).contains(&quickest), "{quickest:?} is no round trip");
    ensemble.nodes[leader].kill();
    let killed = Instant::now();
    let next = ensemble.wait_for_leader();
    eprintln!("a write takes {quickest:?}; another one leads after {:?}", killed.elapsed());
    assert_ne!(next, leader);
    writer.wait_for(5).await;
    let (_client, written) = writer.end().await;
    eprintln!("{} writes, the longest pause {:?}", written.acknowledged.len(), written.gap);
    ensemble.wait_for_agreement();
    check(&ensemble, "/far", &written).await;
    assert!(owner.check_stat("/mine").await.expect("the session lives").is_some(), "it was in time");
}

/// Three combined servers whose coordinators talk through relays.
fn combined_apart(dir: &TempDir, delay: &Delay, extra: &[&str]) -> Vec<Server> {
    let ports = [(); 3].map(|()| (free_port(), free_port()));
    let list = ports.map(|(peer, _)| format!("{FAR}:{peer}")).join(",");
    for port in ports.into_iter().flat_map(<[u16; 2]>::from) {
        tokio::spawn(relay(port, delay.clone()));
    }
    let start = |(peer, bulk): (u16, u16)| {
        let (data, peer, bulk) =
            (dir.path().join(peer.to_string()), format!("{NEAR}:{peer}"), format!("{NEAR}:{bulk}"));
        Server::start_in(
            &data,
            &[&["--servers", &list, "--peer-listen", &peer, "--bulk-listen", &bulk], extra].concat(),
        )
    };
    std::thread::scope(|scope| {
        ports
            .map(|ports| scope.spawn(move || start(ports)))
            .map(|server| server.join().expect("it starts"))
            .into()
    })
}

/// The brokers' sessions, with the timeouts that they have declared in milliseconds.
fn declared_timeouts(server: &Server) -> Vec<(String, u64)> {
    let coordinator = server.addresses().coordinator.expect("a combined server").to_string();
    let read = |verb, path: &str| {
        let output = loggos(&["registry", verb, path, "--coordinator", &coordinator]);
        String::from_utf8(output.stdout).expect("text")
    };
    let names = read("ls", "/zookeeper");
    let declared =
        |name: &str| Some((name.to_owned(), read("get", &format!("/zookeeper/{name}")).trim().parse().ok()?));
    names.lines().filter(|name| name.starts_with("timeout-")).filter_map(declared).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_on_the_defaults_follow_a_round_trip_that_rises() {
    let dir = TempDir::with_prefix("loggos-distance-").expect("a temporary directory");
    let (distance, delay) = watch::channel(Some(Duration::ZERO));
    let servers = combined_apart(&dir, &delay, &[]);
    let bootstrap = servers[0].bootstrap();
    loggos_ok(&["topic", "create", "far", "--partitions", "3", "--bootstrap", &bootstrap]);
    distance.send_replace(Some(DELAY / 2));
    eventually("all brokers have lengthened their timeouts", || {
        declared_timeouts(&servers[0]).iter().filter(|(_, timeout)| *timeout > 600).count() == 3
    });
    let lines = dir.path().join("lines");
    std::fs::write(&lines, "far\n").expect("a file");
    for partition in ["0", "1", "2"] {
        loggos_ok(&[
            "produce",
            "far",
            lines.to_str().expect("a path"),
            "--partition",
            partition,
            "--bootstrap",
            &bootstrap,
        ]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_of_the_whole_network_costs_no_broker_its_session() {
    let dir = TempDir::with_prefix("loggos-outage-").expect("a temporary directory");
    let (distance, delay) = watch::channel(Some(Duration::ZERO));
    let servers = combined_apart(&dir, &delay, &["--session-timeout-ms", "2500"]);
    let sessions = || declared_timeouts(&servers[0]).into_iter().map(|(name, _)| name).collect::<Vec<_>>();
    eventually("each broker has one session", || sessions().len() == 3);
    let before = sessions();
    distance.send_replace(None);
    sleep(Duration::from_secs(4)).await;
    distance.send_replace(Some(Duration::ZERO));
    // Longer than an abandoned session would last.
    sleep(Duration::from_secs(7)).await;
    eventually("the same sessions go on", || sessions() == before);
}
