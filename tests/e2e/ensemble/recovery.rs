//! `loggos coordinator recover`: two combined servers of three are lost for good.

use std::process::Output;

use loggos_harness::combined::{cluster, in_sync};
use loggos_harness::{Server, eventually, http_get, loggos, loggos_ok};
use tempfile::TempDir;

use crate::support::scratch::Scratch;

fn recover(server: &Server, extra: &[&str]) -> (Option<i32>, String) {
    let dir = server.data_dir().to_str().expect("a path");
    let Output { status, stdout, stderr } =
        loggos(&[&["coordinator", "recover", "--data-dir", dir], extra].concat());
    (status.code(), String::from_utf8([stdout, stderr].concat()).expect("text"))
}

/// None during a change of members.
fn voters(server: &Server) -> usize {
    let status = http_get(server.addresses().http, "/commands/status").1;
    if status.contains(r#""reconfiguring":true"#) { 0 } else { status.matches(r#""role":"voter""#).count() }
}

fn records(server: &Server) -> Vec<String> {
    let read = loggos(&[
        "consume",
        "storm",
        "--from",
        "beginning",
        "--stop-at-end",
        "--bootstrap",
        &server.bootstrap(),
    ]);
    let mut lines: Vec<_> = String::from_utf8_lossy(&read.stdout).lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
fn one_survivor_becomes_an_ensemble_and_grows_back_to_three() {
    let dir = TempDir::with_prefix("loggos-recovery-").expect("a temporary directory");
    // The survivor must stay in the ISRs, however busy the machine is.
    let mut servers = cluster(&dir, &["--session-timeout-ms", "10000"]);
    let number = |server: &Server| {
        let identity = std::fs::read(server.data_dir().join("broker/broker.json")).expect("a file");
        serde_json::from_slice::<serde_json::Value>(&identity).expect("JSON")["broker_id"].to_string()
    };
    let lost_id = number(&servers[2]);
    loggos_ok(&["topic", "create", "storm", "--partitions", "6", "--bootstrap", &servers[0].bootstrap()]);
    eventually("all replicas are in sync", || in_sync(&servers[0].bootstrap(), 3));
    Scratch::new().produce(&format!("storm -b {}", servers[0].bootstrap()), "a\nb\nc\n");
    let (code, output) = recover(&servers[1], &["--yes"]);
    assert!(code == Some(2) && output.contains("in use by another process"), "{output}");
    servers[1].kill();
    let (code, output) = recover(&servers[1], &["--yes"]);
    assert!(code == Some(1) && output.contains("still has a majority"), "{output}");
    servers[0].kill();
    servers[2].kill();

    let (code, output) = recover(&servers[1], &[]);
    assert!(
        code == Some(1) && output.contains("in sync for 6 of 6") && output.contains("repeat with --yes"),
        "{output}"
    );
    let (code, output) = recover(&servers[1], &["--yes"]);
    assert!(code == Some(0) && output.contains("only member"), "{output}");
    assert!(recover(&servers[1], &["--yes"]).1.contains("a coordinator of its own already"));
    servers[1].restart();
    eventually("the survivor serves its records", || records(&servers[1]) == ["a", "b", "c"]);

    // One comes back with all its files, and one with nothing.
    std::fs::remove_dir_all(servers[2].data_dir()).expect("a directory");
    servers[0].restart();
    assert!(servers[0].data_dir().join("coordinator/aside/1/superseded").exists());
    servers[2].restart();
    assert_eq!(number(&servers[2]), lost_id);
    eventually("three vote again", || servers.iter().all(|server| voters(server) == 3));
    eventually("all replicas are in sync again", || in_sync(&servers[1].bootstrap(), 3));
    Scratch::new().produce(&format!("storm -b {}", servers[0].bootstrap()), "d\n");
    assert_eq!(servers[1].stop(), Some(0));
    eventually("the replacements have every record", || records(&servers[2]) == ["a", "b", "c", "d"]);
}
