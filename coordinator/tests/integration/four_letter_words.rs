//! The output of four-letter words, which operators, exporters and some clients parse.

use std::time::{Duration, Instant};

use loggos_harness::zookeeper::ZooKeeper;
use loggos_protocol::zookeeper::{ErrorCode, Request};

use crate::support::ensemble::Ensemble;
use crate::support::raw::Raw;
use crate::support::{DEADLINE, Server};

/// Keys of `mntr` that every ZooKeeper 3.9 has.
const KEYS: [&str; 23] = [
    "version",
    "server_state",
    "avg_latency",
    "max_latency",
    "min_latency",
    "packets_received",
    "packets_sent",
    "num_alive_connections",
    "outstanding_requests",
    "znode_count",
    "watch_count",
    "ephemerals_count",
    "approximate_data_size",
    "open_file_descriptor_count",
    "max_file_descriptor_count",
    "uptime",
    "global_sessions",
    "local_sessions",
    "connection_drop_probability",
    "auth_failed_count",
    "last_client_response_size",
    "min_client_response_size",
    "max_client_response_size",
];

async fn send_word(address: &str, word: &str) -> String {
    let mut raw = Raw::connect(address).await;
    raw.send_bytes(word.as_bytes()).await;
    raw.text().await
}

/// The text with `#` for each number, each line once, without the version and empty lines at the end.
fn shape(text: &str) -> String {
    let mut shape = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let hexadecimal =
            rest.strip_prefix("0x").map(|digits| digits.trim_start_matches(|c: char| c.is_ascii_hexdigit()));
        let decimal = rest.trim_start_matches(|c: char| c.is_ascii_digit());
        let after = hexadecimal.unwrap_or(decimal);
        if after.len() < rest.len() {
            shape.push('#');
            rest = after;
        } else {
            shape.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    let mut lines: Vec<&str> =
        shape.lines().filter(|line| !line.starts_with("Zookeeper version: ")).collect();
    lines.dedup();
    lines.join("\n").trim_end().to_owned()
}

/// The value of a key of `mntr`.
fn value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix("zk_")?.strip_prefix(key)?.strip_prefix('\t'))
}

/// Checks the output of either server while a client watches a missing node.
async fn speaks_as_zookeeper(address: &str) {
    let (mut raw, own) = Raw::open(address).await;
    raw.send(&[(1, Request::Exists { path: "/watched".to_owned(), watch: true })]).await;
    assert_eq!(raw.outcome().await, (1, ErrorCode::NO_NODE));
    let stat = "Clients:\n /#.#.#.#:#[#](queued=#,recved=#,sent=#)\n\nLatency min/avg/max: #/#.#/#\nReceived: #\n\
                Sent: #\nConnections: #\nOutstanding: #\nZxid: #\nMode: standalone\nNode count: #";
    for (word, expected) in [
        ("stat", stat),
        ("crst", "Connection stats reset."),
        ("srst", "Server stats reset."),
        ("dirs", "datadir_size: #\nlogdir_size: #"),
    ] {
        assert_eq!(shape(&send_word(address, word).await), expected, "{word}");
    }
    let session = format!("0x{:x}", own.session.raw());
    raw.send(&[(2, Request::Exists { path: "/".to_owned(), watch: false })]).await;
    assert_eq!(raw.outcome().await, (2, ErrorCode::OK));
    let cons = send_word(address, "cons").await;
    let details = format!(
        "sid={session},lop=EXIS,est=#,to=10000,lcxid=0x2,lzxid=#,lresp=#,llat=#,minlat=#,avglat=#,maxlat=#)"
    );
    let line = cons.lines().find(|line| line.contains(&session)).expect("our own connection");
    assert!(shape(line).ends_with(&shape(&details)), "{line}");
    assert!(
        line.contains(&format!("sid={session},lop=EXIS,est=")) && line.contains(",to=10000,lcxid=0x2,"),
        "{line}"
    );
    let conf = send_word(address, "conf").await;
    for key in ["dataDirSize", "dataLogSize", "clientPortListenBacklog", "maxClientCnxns", "serverId"] {
        assert!(conf.lines().any(|line| line.starts_with(&format!("{key}="))), "{key}: {conf}");
    }
    assert_eq!(send_word(address, "gtmk").await, "306");
    assert_eq!(send_word(address, "stmk\0\0\0\0\0\0\0\u{2}").await, "2");
    assert_eq!(send_word(address, "gtmk").await, "2");
    assert_eq!(send_word(address, "stmk\0\0\0\0\0\0\u{1}2").await, "306");
    let monitor = send_word(address, "mntr").await;
    for key in KEYS {
        assert!(value(&monitor, key).is_some(), "{key}: {monitor}");
    }
    assert_eq!(value(&monitor, "server_state"), Some("standalone"));
    assert_eq!(value(&monitor, "watch_count"), Some("1"));
    assert_eq!(value(&monitor, "quorum_size"), None);
}

mod with_peers {
    use super::*;

    #[tokio::test]
    async fn texts_have_the_shape_that_zookeeper_gives_them() {
        let ours = Server::start_of_our_own(|_| {}).await;
        speaks_as_zookeeper(ours.address()).await;
        if let Some(zookeeper) = ZooKeeper::start_pinned() {
            speaks_as_zookeeper(&zookeeper.address()).await;
        }
    }
}

#[tokio::test]
async fn counts_outlive_connections_and_are_reset_on_request() {
    let server = Server::start_of_our_own(|_| {}).await;
    let received = async || {
        let text = send_word(server.address(), "mntr").await;
        value(&text, "packets_received").expect("a count").parse::<u64>().expect("a number")
    };
    let (mut raw, _) = Raw::open(server.address()).await;
    raw.send(&[(1, Request::CloseSession)]).await;
    assert_eq!(raw.outcome().await, (1, ErrorCode::OK));
    assert_eq!(raw.frame().await, None);
    let (mut raw, _) = Raw::open(server.address()).await;
    assert_eq!(received().await, 3);
    send_word(server.address(), "crst").await;
    assert!(send_word(server.address(), "stat").await.contains("(queued=0,recved=0,sent=0)"));
    assert_eq!(received().await, 3, "only the connections' own counts are set back");
    send_word(server.address(), "srst").await;
    assert_eq!(received().await, 0);
    raw.send(&[(1, Request::Exists { path: "/".to_owned(), watch: false })]).await;
    assert_eq!(raw.outcome().await, (1, ErrorCode::OK));
    assert_eq!(received().await, 1);
    let dirs = send_word(server.address(), "dirs").await;
    assert!(!dirs.contains("logdir_size: 0\n"), "{dirs}");
}

#[tokio::test]
async fn a_leader_reports_its_followers() {
    let ensemble = Ensemble::form(|_| {}).await;
    let deadline = Instant::now() + DEADLINE;
    loop {
        let leader = ensemble.leader().await;
        let text = send_word(&ensemble.address(leader), "mntr").await;
        let follower = send_word(&ensemble.address((leader + 1) % 3), "mntr").await;
        let numbers = ["quorum_size", "learners", "synced_followers", "synced_observers", "pending_syncs"]
            .map(|key| value(&text, key));
        let elsewhere = ["quorum_size", "learners", "loggos_lease_left_ms"].map(|key| value(&follower, key));
        // Only once the followers have acknowledged a heartbeat.
        if numbers == [Some("3"), Some("2"), Some("2"), Some("0"), Some("0")]
            && elsewhere == [Some("3"), None, None]
        {
            assert_eq!(value(&text, "loggos_chosen_upto"), value(&text, "loggos_applied"));
            assert_ne!(value(&text, "loggos_ballot"), Some("0.0"));
            assert_eq!(value(&text, "peer_state"), Some("leading - broadcast"));
            assert_eq!(value(&follower, "peer_state"), Some("following - broadcast"));
            let conf = send_word(&ensemble.address(leader), "conf").await;
            assert!(conf.contains("\npeerType=0\nmembership: \nserver.1="), "{conf}");
            for key in ["leader_uptime", "loggos_applied", "loggos_lease_left_ms"] {
                assert!(
                    value(&text, key).is_some_and(|number| number.parse::<u64>().is_ok()),
                    "{key}: {text}"
                );
            }
            break;
        }
        assert!(Instant::now() < deadline, "{text}\n{follower}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn operators_get_their_texts() {
    let server = Server::start().await;
    let (_raw, own) = Raw::open(server.address()).await;
    for (word, part) in [
        ("ruok", "imok".to_owned()),
        ("isro", "rw".to_owned()),
        ("srvr", "Zookeeper version: 3.".to_owned()),
        ("mntr", "zk_znode_count\t".to_owned()),
        ("envi", "zookeeper.version=3.".to_owned()),
        ("conf", "maxSessionTimeout=".to_owned()),
        ("cons", format!("sid=0x{:x}", own.session.raw())),
        ("wchs", "Total watches:0".to_owned()),
    ] {
        let mut raw = Raw::connect(server.address()).await;
        raw.send_bytes(word.as_bytes()).await;
        let text = raw.text().await;
        let allowed = !text.contains("not in the whitelist");
        assert!(text.contains(&part) || !allowed, "{word}: {text}");
    }
}

#[tokio::test]
async fn words_that_would_name_nodes_are_refused_as_by_zookeeper() {
    let server = Server::start_of_our_own(|_| {}).await;
    for word in ["dump", "wchc", "wchp"] {
        let refusal = format!("{word} is not executed because it is not in the whitelist.\n");
        assert_eq!(send_word(server.address(), word).await, refusal);
    }
}

/// go-zookeeper's `FLWSrvr` parses the first line like this.
#[tokio::test]
async fn the_version_has_a_day_that_clients_can_read() {
    let server = Server::start_of_our_own(|options| options.connections_per_address = 60).await;
    let text = send_word(server.address(), "srvr").await;
    let built = text.lines().next().and_then(|line| line.split_once(", built on ")).expect("a day").1;
    let digits: String = built.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }).collect();
    assert_eq!(digits, "00/00/0000 00:00 UTC", "{text}");
    assert!(send_word(server.address(), "conf").await.contains("\nmaxClientCnxns=60\n"));
}

#[tokio::test]
async fn words_that_clients_compare_have_no_newline() {
    let server = Server::start_of_our_own(|_| {}).await;
    for (word, expected) in [("ruok", "imok"), ("isro", "rw")] {
        let mut raw = Raw::connect(server.address()).await;
        raw.send_bytes(word.as_bytes()).await;
        assert_eq!(raw.text().await, expected);
    }
}
