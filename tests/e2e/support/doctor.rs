//! What `loggos doctor` finds in a cluster, apart from the machine that runs the test.

use loggos_harness::{Server, loggos};
use serde_json::Value;

/// The exit code, which also counts the machine's checks, and the `field` of each other check that failed.
pub fn failed_checks(server: &Server, field: &str) -> (Option<i32>, Vec<String>) {
    let output = loggos(&["doctor", "--json", "--data-dir", &server.data_dir().to_string_lossy()]);
    let checks: Vec<Value> = serde_json::from_slice(&output.stdout).expect("JSON");
    let is_local =
        |name: &str| name.starts_with("disk_") || ["descriptors", "file_system", "memory"].contains(&name);
    let failed = checks
        .iter()
        .filter(|check| check["status"] != "ok" && !check["name"].as_str().is_some_and(is_local));
    (output.status.code(), failed.map(|check| check[field].as_str().expect("text").to_owned()).collect())
}
