//! A quota slows a user's requests down, and fails none of them.

use std::collections::BTreeSet;
use std::time::Duration;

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
