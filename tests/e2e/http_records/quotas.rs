//! A quota slows a user's requests down, and fails none of them.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;

use super::fixture::Site;

/// Each user's requests need over 30 s together, after which a batch in flight would time out. The first
/// user's batches wait in the proxy. The second user's are small enough to be in flight all at once.
#[test]
fn throttled_requests_wait_beyond_the_timeout_and_are_written_once() {
    let site = Site::secured(&[]);
    let users = [("large", "100KB/s", 7, 900), ("small", "15KB/s", 20, 45)];

    std::thread::scope(|scope| {
        for (name, quota, requests, lines) in users {
            site.run(&format!("topic create {name}"));
            let http = site.user_with_timeout(name, &format!("--produce {name}"), Duration::from_secs(180));
            site.run(&format!("quota set {name} --produce {quota}"));

            for request in 0..requests {
                let line = |line| format!("{request}-{line}-{}\n", "x".repeat(990));
                let body: String = (0..lines).map(line).collect();
                let http = http.clone();
                scope.spawn(move || http.lines(name, 0, &body));
            }
        }
    });

    for (name, _, requests, lines) in users {
        let records = site.run(&format!("consume {name} --stop-at-end"));
        assert_eq!(records.lines().count(), requests * lines, "{name}");
        assert_eq!(BTreeSet::from_iter(records.lines()).len(), requests * lines, "{name}");
    }
}

#[test]
fn a_request_waits_for_the_mutation_quota_and_leaves_no_denial() {
    let site = Site::secured(&[]);
    let http = site.user("shop", "--produce shop*");
    site.run("quota set shop --mutations 0.09");

    // The quota's burst covers only one topic, so the third has to wait for several seconds.
    for topic in ["shop-1", "shop-2", "shop-3"] {
        http.lines(topic, 0, "order");
    }
    assert_eq!(http.get("/topics/shop-3")["configs"], json!({}));

    site.server.audits(&["User:shop", "create topic shop-3"]);
    site.run("topic create last");
    let entries = site.server.audits(&["create topic last"]);
    assert!(!entries.contains("\"denied\""), "{entries}");
}
