//! curl and Chromium as clients, and servers that are killed.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use loggos_harness::combined::cluster;
use loggos_harness::{DEADLINE, Process, free_address, have, peer_path, root, until};
use serde_json::{Value, json};

use super::fixture::{Http, PASSWORD, Site, column, piped};

#[test]
#[ignore = "needs curl: make interop"]
fn interop_curl_produces_and_consumes_over_tls() {
    if !have("curl") {
        return;
    }
    let site = Site::secured(&[]);
    let curl = |path: &str, flags: &[&str], input: &[u8]| {
        let mut curl = Command::new("curl");
        curl.args([
            "--fail-with-body",
            "-sS",
            "--noproxy",
            "*",
            "-u",
            &format!("admin:{PASSWORD}"),
            "--cacert",
        ]);
        let output =
            piped(curl.arg(site.server.ca_file()).args(flags).arg(format!("{}{path}", site.http.url)), input);
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    };
    curl("/topics/t/records?key=tea", &["-d", "a=1&b"], b"");
    let lines: String = (0..50_000).map(|number| format!("{{\"n\":{number:100}}}\n")).collect();
    let ndjson = ["-H", "Content-Type: application/x-ndjson", "--data-binary", "@-"];
    curl("/topics/t/records", &ndjson, lines.as_bytes());
    let packed = piped(&mut Command::new("gzip"), b"last\n").stdout;
    curl("/topics/t/records", &[&ndjson[..], &["-H", "Content-Encoding: gzip"]].concat(), &packed);
    assert!(site.run("consume t -e") == format!("a=1&b\n{lines}last\n"));
    assert_eq!(column(&curl("/topics/t/records?since=50001", &[], b"")["records"], "value"), json!(["last"]));
}

/// The page reads through a balancer, or straight from the server that is killed and started again.
#[test]
#[ignore = "needs Chromium: make interop"]
fn interop_an_event_source_in_chromium_survives_the_kill_of_its_server() {
    if !have("chromium") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut servers = cluster(&dir, &[]);
    let (mut victim, site, api) =
        (servers.remove(0), Site::of(servers.remove(0)), free_address().to_string());
    victim.stop();
    let arguments = [victim.arguments(), vec!["--api-listen".to_owned(), api.clone()]].concat();
    victim.restart_with(&Vec::from_iter(arguments.iter().map(String::as_str)));
    until("the topic is created", || {
        site.tool("topic create live --partitions 6", "").status.success().then_some(())
    });

    let mut node = Command::new("node");
    node.arg(root().join("tests/interop/browser/events.js"))
        .args([api, site.server.addresses().http.to_string()]);
    node.env("NODE_PATH", peer_path("browser/node_modules")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut node = Process::start(&mut node);
    let (mut input, mut said) =
        (node.stdin.take().unwrap(), BufReader::new(node.stdout.take().unwrap()).lines());
    let mut hear = |expected: &str| assert_eq!(said.next().unwrap().unwrap(), expected);
    hear("open");
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| write_until(&site.http, &is_done));
        hear("receiving");
        victim.kill();
        hear("resumed elsewhere");
        victim.restart();
        hear("resumed after the restart");
        is_done.store(true, Ordering::Relaxed);
    });
    let ends: Vec<usize> =
        (0..6).map(|id| site.run(&format!("consume live -p {id} -e")).lines().count()).collect();
    writeln!(input, "{}", json!(ends)).unwrap();
    hear("complete");
    eprintln!("both pages received each of {} records once, in order", ends.iter().sum::<usize>());
}

fn write_until(http: &Http, is_done: &AtomicBool) {
    let deadline = std::time::Instant::now() + 3 * DEADLINE;
    for number in
        (0..).take_while(|_| !is_done.load(Ordering::Relaxed) && std::time::Instant::now() < deadline)
    {
        let (status, reply) = http.call("POST", &format!("/topics/live/records?key={number}"), &[], "x");
        assert!([200, 503].contains(&status), "{reply}");
    }
}
