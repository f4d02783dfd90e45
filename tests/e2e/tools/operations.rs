//! A server as its operator sees it: its HTTP port, its log, its signals, and tools while a broker is lost.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};

use loggos_harness::{
    DEADLINE, Server, binary, eventually, free_port, have, http, http_get, is_root, loggos, loggos_ok,
};
use tempfile::TempDir;

use crate::http_records::fixture::Site;

#[test]
fn a_wrong_address_leads_to_the_start_page() {
    let site = Site::open(&[]);
    let page = |path: &str, accept: &str| {
        let (status, body) = site.http.call("GET", path, &[("Accept", accept)], "");
        assert_eq!(status, 404, "{path}");
        body.as_str().expect("text").to_owned()
    };

    assert_eq!(page("/wrong", "*/*"), "There is no page at this address. The path / lists all pages.\n");
    for (path, link) in [("/wrong", "./"), ("/very/wrong/", "./../../"), ("/ui/wrong", "./")] {
        let html = page(path, "text/html");
        assert!(html.contains(&format!("href=\"{link}\">Go to the start page")), "{html}");
    }
}

#[test]
fn health_readiness_and_metrics_are_served() {
    let server = Server::start(&[]);
    let address = server.addresses().http;
    assert_eq!(http_get(address, "/healthz").0, 200);
    // A busy machine's disk may be slow for a moment.
    eventually("it is ready", || http_get(address, "/readyz") == (200, "ready\n".to_owned()));
    let (status, index) = http_get(address, "/");
    assert!(status == 200 && index.contains("/metrics") && index.contains("/commands/status"), "{index}");
    loggos_ok(&["topic", "create", "t", "--bootstrap", &server.bootstrap()]);
    let metrics = || http_get(address, "/metrics").1;
    eventually("the topic is counted", || metrics().contains("loggos_partitions{state=\"led\"} 1"));
    let text = metrics();
    assert!(text.contains("loggos_partitions{state=\"no_leader\"} 0"), "{text}");
    assert!(text.contains("process_resident_memory_bytes"), "{text}");
    let listed = loggos_ok(&["metrics"]);
    let declared: Vec<_> = listed.lines().filter_map(|line| line.split_once(' ')).collect();
    assert!(declared.is_sorted_by(|one, other| one.0 < other.0), "each metric is declared once: {listed}");
    for family in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, kind) = family.split_once(' ').expect("a name and a type");
        assert!(text.contains(&format!("# HELP {name} ")), "{name} has no HELP line");
        let (_, help) = declared
            .iter()
            .find(|(listed, _)| *listed == name)
            .unwrap_or_else(|| panic!("{name} is not declared"));
        assert!(text.contains(&format!("# HELP {name} {}\n", help.trim())), "{name} has another HELP text");
        assert_ne!(kind, "summary", "{name}");
        assert_eq!(name.ends_with("_total"), kind == "counter", "{name} is a {kind}");
    }
}

#[test]
fn pages_of_foreign_sites_can_not_command_an_ensemble() {
    let server = Server::start(&["--http-host", "ops.example"]);
    let address = server.addresses().http;
    let own = address.to_string();
    let status = |method: &str, path: &str, headers: &[(&str, &str)]| http(address, method, path, headers).0;
    let transfer = |headers: &[(&str, &str)]| status("POST", "/commands/transfer", headers);
    assert_eq!(transfer(&[("Host", "rebound.example")]), 421);
    assert_eq!(status("GET", "/commands/status", &[("Host", "rebound.example")]), 421);
    assert_eq!(transfer(&[("Host", &own), ("Origin", "http://localhost:18099")]), 403);
    assert_eq!(transfer(&[("Host", &own), ("Origin", "null")]), 403);
    // These requests pass the origin check, regardless of how an ensemble of one responds.
    for headers in [
        &[("Host", own.as_str())][..],
        &[("Host", "localhost:1"), ("Origin", "http://localhost:1")],
        &[("Host", "ops.example")],
    ] {
        assert!(![403, 421].contains(&transfer(headers)), "{headers:?}");
    }
    assert_eq!(
        status("GET", "/metrics", &[("Host", "loggos.monitoring.svc:9644")]),
        200,
        "a scraper's name for us"
    );
    loggos_ok(&["coordinator", "status", "--http", &format!("localhost:{}", address.port())]);
}

#[test]
fn a_log_in_a_file_has_no_colours_and_is_json_on_request() {
    for (extra, is_json) in
        [(&[][..], false), (&["--log", "json"][..], true), (&["--log-format", "json"][..], true)]
    {
        let mut server = Server::start(extra);
        server.stop();
        server.logs(&["stopped cleanly"]);
        let output = server.log();
        assert!(!output.contains('\u{1b}') && output.contains("stopped cleanly"), "{output}");
        let all = output.lines().all(|line| serde_json::from_str::<serde_json::Value>(line).is_ok());
        assert_eq!(all, is_json, "{output}");
    }
}

mod as_root {
    use super::*;

    #[test]
    fn a_server_that_waits_for_others_serves_health_accepts_no_clients_and_handles_signals() {
        if !is_root() || !have("unshare") {
            return;
        }
        let dir = TempDir::with_prefix("loggos-operations-").expect("a temporary directory");
        let [kafka, http, peer, absent] = [free_port(), free_port(), free_port(), free_port()];
        let at = |port: u16| format!("127.0.0.1:{port}");
        // As in a container, it is process 1.
        let mut child = Command::new("unshare")
            .args(["--pid", "--fork", "--kill-child", "--"])
            .arg(binary())
            .args(["serve", "--data-dir", &dir.path().join("data").display().to_string()])
            .args(["--listen", &at(kafka), "--http-listen", &at(http), "--peer-listen", &at(peer)])
            .args(["--coordinator-listen", "127.0.0.1:0"])
            .args(["--servers", &[at(peer), at(absent), at(free_port())].join(",")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("unshare starts");
        let mut log = BufReader::new(child.stderr.take().expect("a pipe"));
        let mut line = String::new();
        while !line.contains("waiting") {
            line.clear();
            assert_ne!(log.read_line(&mut line).expect("a log"), 0, "it ended");
        }
        let address = at(http).parse().expect("an address");
        assert_eq!(http_get(address, "/healthz").0, 200);
        eventually("it names the server that it waits for", || {
            let (status, why) = http_get(address, "/readyz");
            status == 503 && why.contains("waiting for 127.0.0.1:")
        });
        assert!(
            std::net::TcpStream::connect(at(kafka)).is_err(),
            "no client is accepted before it can be served"
        );
        // unshare forwards no signals, so signal its child.
        let children = format!("/proc/{0}/task/{0}/children", child.id());
        let server = std::fs::read_to_string(children).expect("its children");
        let server = server.trim().parse().ok().and_then(rustix::process::Pid::from_raw).expect("one child");
        rustix::process::kill_process(server, rustix::process::Signal::TERM).expect("our own server");
        let deadline = std::time::Instant::now() + DEADLINE;
        while child.try_wait().expect("our own child").is_none() {
            assert!(std::time::Instant::now() < deadline, "it doesn't heed SIGTERM");
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        drop(log.read_to_string(&mut line));
        assert!(!line.contains(" panicked at "), "{line}");
    }
}

#[test]
fn a_lost_broker_hides_only_what_it_alone_had() {
    let first = Server::start(&[]);
    let ensemble = first.addresses().coordinator.expect("it has one").to_string();
    let mut second = Server::start(&["--coordinator", &ensemble]);
    let here = first.bootstrap();
    loggos_ok(&[
        "topic",
        "create",
        "pay",
        "--partitions",
        "4",
        "--replication-factor",
        "1",
        "--bootstrap",
        &here,
    ]);
    for partition in ["0", "1", "2", "3"] {
        let mut producer = Command::new(binary())
            .args(["produce", "pay", "--partition", partition, "--bootstrap", &here])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .expect("the tool starts");
        producer.stdin.take().expect("a pipe").write_all(b"one\ntwo\n").expect("it reads");
        assert!(producer.wait().expect("it ends").success());
    }
    second.kill();

    let http = first.addresses().http;
    eventually("the loss is counted", || {
        http_get(http, "/metrics").1.contains("loggos_partitions{state=\"no_leader\"} 2")
    });
    let (status, ready) = http_get(http, "/readyz");
    assert!(status == 200 && ready.contains("2 partitions have no leader"), "{ready}");
    eventually("it is said", || first.log().contains("2 partitions have no leader"));
    assert!(!first.log().contains("leaders elected partitions=2"), "{}", first.log());

    let described = loggos_ok(&["topic", "describe", "pay", "--bootstrap", &here]);
    let rows: Vec<&str> =
        described.lines().filter(|line| line.starts_with(|c: char| c.is_ascii_digit())).collect();
    assert_eq!(rows.iter().filter(|row| row.ends_with('?')).count(), 2, "{described}");
    let read = loggos(&["consume", "pay", "--from", "beginning", "--stop-at-end", "--bootstrap", &here]);
    assert_eq!(read.status.code(), Some(1), "some records are missing, and it says so");
    let output = String::from_utf8_lossy(&read.stderr).into_owned();
    assert!(output.contains("has no leader"), "{output}");
    assert_eq!(
        read.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).count(),
        4,
        "what lives"
    );
}
