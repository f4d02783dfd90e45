//! The cluster secret and the security mode in cells of several servers: forming, joining, changing and rotating.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use loggos_trust::ClusterSecret;
use tempfile::TempDir;

use crate::support::combined_cluster::cluster;
use crate::support::paths::root;
use crate::support::process::{DEADLINE, STEADY, Server, binary, eventually, free_port, loggos, loggos_ok};
use crate::support::scratch::{Running, Scratch};

const ANY_PORTS: &str =
    "--coordinator-listen 127.0.0.1:0 --http-listen 127.0.0.1:0 --bulk-listen 127.0.0.1:0";

fn wait_until_ready(data_dir: &std::path::Path, count: usize) {
    eventually("all servers are ready", || {
        std::thread::sleep(Duration::from_millis(200));
        let status = loggos(&["security", "--data-dir", &data_dir.to_string_lossy()]).stdout;
        String::from_utf8_lossy(&status).lines().filter(|line| line.ends_with(" ready")).count() == count
    });
}

fn says(server: &Running, words: &str) {
    eventually(words, || server.said().contains(words));
}

/// What a peer port answers to a plain connection with these frames after its hello.
fn peer_answer(address: &str, channel: u8, frames: &[u8]) -> String {
    let mut socket = TcpStream::connect(address).expect("the port is open");
    socket.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    socket
        .write_all(&[b"\0\0\0\x23lgpeer02", &[channel][..], &[0; 26], frames].concat())
        .expect("the port reads");
    let mut answer = Vec::new();
    let _ = socket.read_to_end(&mut answer);
    String::from_utf8_lossy(&answer).into_owned()
}

fn assert_refuses_strangers(address: &str) {
    assert_eq!(peer_answer(address, 1, &[]), "", "no Paxos channel");
    let (transfer, remove, policy) =
        (b"\0\0\0\x03\x03\0\0", b"\0\0\0\x06\x02\x03\0\0\0\0", b"\0\0\0\x02\x06\0");
    for question in [&transfer[..], remove, policy] {
        assert!(peer_answer(address, 3, question).contains("needs the cluster secret"), "{question:?}");
    }
}

#[test]
fn a_secured_cell_forms_rotates_its_secret_and_admits_only_holders_of_it() {
    let scratch = Scratch::new();
    let peers = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let start = |at: usize, extra: &str| {
        let list = peers.join(",");
        scratch.start(&format!(
            "coordinator --data-dir {at} --servers {list} --peer-listen {} {ANY_PORTS} {extra}",
            peers[at]
        ))
    };
    let secret = |at: usize| ClusterSecret::read(&scratch.path(&format!("{at}/secret"))).unwrap();
    let (_witness, first, second) =
        (start(0, "--secure --witness"), start(1, "--secure"), start(2, "--secure"));
    says(&second, "clients need TLS and a login");
    says(&first, "clients need TLS and a login");
    assert_eq!((secret(0), secret(2)), (secret(1).for_witness(), secret(1)));
    assert_refuses_strangers(&peers[1]);
    says(&first, "peer port without the cluster secret");

    let old = secret(1);
    drop(second);
    scratch.run("secret rotate --data-dir 1", 0, &["server 3", "unavailable"]);
    scratch.run("secret rotate --drop-old --data-dir 1", 1, &["nothing is changed", "server 3"]);
    let second = start(2, "--secure");
    wait_until_ready(&scratch.path("1"), 3);
    scratch.ok("secret rotate --drop-old --data-dir 1");
    assert_eq!((secret(0), secret(2)), (secret(1).for_witness(), secret(1)));

    drop(second);
    scratch.write("old", old.to_text().as_bytes());
    for (flags, complaint) in
        [("--secure", "--secret FILE"), ("", "--secret FILE"), ("--secret old", "another cluster secret")]
    {
        std::fs::remove_dir_all(scratch.path("2")).unwrap();
        says(&start(2, flags), complaint);
        assert!(ClusterSecret::read(&scratch.path("2/secret")).ok().is_none_or(|own| own == old));
    }
    // On the directory that was given the wrong secret.
    says(&start(2, "--secret 1/secret"), "clients need TLS and a login");
}

#[test]
fn an_open_cell_gives_its_secret_to_a_server_that_joins_and_refuses_other_strangers() {
    let (scratch, peer) = (Scratch::new(), format!("127.0.0.1:{}", free_port()));
    let open = format!("coordinator --names cell.example {ANY_PORTS}");
    let first = scratch.start(&format!("{open} --data-dir a --peer-listen {peer}"));
    says(&first, "start a new cluster with --secure");
    assert_refuses_strangers(&peer);
    scratch.ok("registry set /before joined --create --data-dir a");
    // This one listens on loopback only, and has no security option.
    let _second = scratch
        .start(&format!("coordinator {ANY_PORTS} --data-dir b --peer-listen 127.0.0.1:0 --join {peer}"));
    wait_until_ready(&scratch.path("b"), 2);
    scratch.run("registry get /before --data-dir b", 0, &["joined"]);
}

#[test]
fn a_cluster_is_secured_and_opened_again_under_load() {
    let (dir, scratch) = (TempDir::new().unwrap(), Scratch::new());
    let servers = cluster(&dir, &[&["--names", "cluster.example"], &STEADY[..]].concat());
    let (own, plain) = (servers[0].as_server(), format!("--bootstrap {}", servers[1].bootstrap()));
    wait_until_ready(servers[0].data_dir(), 6);
    scratch.ok(&format!("topic create orders --partitions 3 {plain}"));
    scratch.ok(&format!("user create shop --produce orders {own}"));
    let mut producer = Command::new(binary());
    producer.args(["produce", "orders", "--client-config"]).arg(scratch.path("shop.properties"));
    let mut producer = producer.stdin(Stdio::piped()).spawn().unwrap();
    let (mut input, (stop, stopped)) = (producer.stdin.take().unwrap(), mpsc::channel::<()>());
    let load = std::thread::spawn(move || {
        let goes_on = |_: &usize| {
            stopped.recv_timeout(Duration::from_millis(20)) == Err(mpsc::RecvTimeoutError::Timeout)
        };
        (0..).take_while(goes_on).inspect(|number| writeln!(input, "{number}").unwrap()).collect::<Vec<_>>()
    });
    let data_dir = servers[0].data_dir().to_str().unwrap();
    let registrations = || loggos_ok(&["registry", "ls", "-l", "/brokers/ids", "--data-dir", data_dir]);
    let before = registrations();

    scratch.run(&format!("security required {own}"), 1, &["shop", "--yes"]);
    scratch.ok(&format!("security required --yes {own}"));
    scratch.run(&format!("topic list {plain}"), 1, &[]);
    scratch.produce(&format!("replicated {own}"), "by all three\n");
    scratch.ok(&format!("secret rotate {own}"));
    scratch.ok(&format!("security open --yes {own}"));
    scratch.run(&format!("topic list {plain}"), 0, &["orders"]);

    drop(stop);
    let sent = load.join().unwrap();
    assert!(producer.wait().unwrap().success());
    scratch.ok(&format!("secret rotate --drop-old {own}"));
    let count = sent.len().to_string();
    let read =
        loggos_ok(&["consume", "orders", "--from", "beginning", "--max", &count, "--data-dir", data_dir]);
    let mut read: Vec<usize> = read.lines().map(|line| line.parse().unwrap()).collect();
    read.sort_unstable();
    assert_eq!(read, sent);
    assert_eq!(registrations(), before, "no broker has lost its session");
}

#[test]
fn released_data_is_secured_and_a_broker_alone_needs_the_secret() {
    let scratch = Scratch::new();
    let archive = std::fs::File::open(root().join("tests/released/fcea402/killed.tar.zst")).unwrap();
    scratch.write("data.tar", zstd::decode_all(archive).unwrap());
    assert!(
        Command::new("tar")
            .args(["xf", "data.tar"])
            .current_dir(scratch.path(""))
            .status()
            .unwrap()
            .success()
    );
    let mut server = Server::start_in(&scratch.path("data"), &STEADY);
    let topics = loggos_ok(&["topic", "list", "--bootstrap", &server.bootstrap()]);
    assert_eq!(server.stop(), Some(0));
    server.restart_with(&[&["--secure"], &STEADY[..]].concat());
    scratch.run("topic list --data-dir data", 0, &[&topics]);
    assert_eq!(server.stop(), Some(0));
    server.restart_with(&STEADY);

    let coordinator = server.addresses().coordinator.unwrap();
    let broker =
        format!("serve --data-dir alone --listen 127.0.0.1:0 {ANY_PORTS} --coordinator {coordinator}");
    scratch.run(&broker, 2, &["--secret FILE"]);
    let alone = scratch.start(&format!("{broker} --secret data/secret {}", STEADY.join(" ")));
    says(&alone, "clients need TLS and a login");
    wait_until_ready(server.data_dir(), 3);
    scratch.ok("secret rotate --data-dir data");
    assert_eq!(&ClusterSecret::read(&scratch.path("alone/secret")).unwrap(), server.credentials().secret());
}
