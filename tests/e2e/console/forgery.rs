//! What the console denies to every user: requests from foreign pages, and edits of the cluster's own nodes.

use loggos_harness::{http, loggos_ok};
use serde_json::json;

use super::fixture::start;

#[test]
fn foreign_pages_are_rejected_and_the_clusters_nodes_are_not_edited() {
    let (server, api) = start(&[]);
    let (address, coordinator) =
        (server.addresses().http, server.addresses().coordinator.unwrap().to_string());
    let foreign = [("Host", "localhost"), ("Origin", "http://example.invalid")];
    assert_eq!(http(address, "POST", "/api/topics?name=t", &foreign).0, 403);
    assert_eq!(http(address, "GET", "/api/topics", &[("Host", "example.invalid")]).0, 421);

    loggos_ok(&["registry", "set", "/app", "old", "--create", "--coordinator", &coordinator]);
    let edit = json!({ "path": "/app", "version": api.get("cell/tree?path=/app")["version"], "data": "new" });
    api.post("cell/tree", edit.clone());
    api.expect_status(409, "cell/tree", edit);
    assert_eq!(api.get("cell/tree?path=/app")["data"], "new");
    for root in api.get("cell/tree")["children"].as_array().unwrap().iter().filter(|root| *root != "app") {
        api.expect_status(
            403,
            "cell/tree?dry_run",
            json!({ "path": format!("/{}", root.as_str().unwrap()), "version": 0 }),
        );
    }
}
