//! `loggos perf` on this machine.

use std::process::Command;

use loggos_harness::{binary, loggos};

#[test]
fn it_names_the_bound_and_leaves_nothing_behind() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut perf = Command::new(binary());
    perf.args(["perf", "--mib", "16", "--json", "--dir"]).arg(dir.path());
    let output = perf.env("LOGGOS_SECURE", "true").output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    for figure in
        ["/disk/bytes_per_second", "/broker/bytes_per_second", "/broker/latency/p99_ms", "/bound/share"]
    {
        assert!(report.pointer(figure).and_then(|value| value.as_f64()) > Some(0.0), "{figure} in {report}");
    }
    assert_eq!(dir.path().read_dir().expect("listed").count(), 0);
}

#[test]
fn a_missing_directory_is_rejected_by_name() {
    let output = loggos(&["perf", "--dir", "no/such/place"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("--dir no/such/place"));
}
