//! The order of a topic's configs, and a queue's settings.

use loggos_harness::loggos_ok;
use serde_json::json;

use super::fixture::{Api, column, start};

/// Creates the share group `workers`, whose dead-letter topic is empty.
pub fn create_queue(api: &Api) {
    api.post("topics", json!({ "name": "jobs" }));
    api.post("topics/jobs/records", json!({ "value": "resize" }));
    for line in [
        "group configure workers --backoff 2s --dead-letter share.delivery.count.limit=3",
        "consume jobs --share workers --from beginning --stop-at-end",
    ] {
        loggos_ok(&Vec::from_iter(line.split(' ').chain(["--bootstrap", &api.bootstrap])));
    }
}

#[test]
fn configs_that_matter_come_first_and_a_queue_shows_its_own() {
    let (_server, api) = start(&[]);
    api.post("topics", json!({ "name": "t", "configs": "segment.ms=1h" }));
    let configs = api.get("topics/t/configs")["configs"].as_array().unwrap().clone();
    let own = configs.iter().take_while(|config| config["source"] == "topic").count();
    assert_eq!(configs[0]["name"], "segment.ms");
    assert_eq!(
        column(&json!(configs[own..own + 4]), "name"),
        json!(["retention.ms", "retention.bytes", "cleanup.policy", "min.insync.replicas"])
    );

    let change = api.post("topics/t/configs", json!({ "name": "retention.bytes", "value": "50MB" }));
    assert!(change["action"].to_string().contains("50000000"), "{change}");

    let stored_only = configs.iter().map(|config| config["meaning"].to_string().contains("Stored only"));
    let stored_only = Vec::from_iter(stored_only);
    assert!(stored_only.is_sorted() && stored_only.contains(&true), "{configs:?}");

    create_queue(&api);
    let queue = api.wait("groups/workers", |queue| queue["dead_letters"] == 0);
    assert_eq!(queue["dead_letter_topic"], "dlq.workers");
    let settings = queue["configs"].as_array().unwrap();
    assert_eq!([&settings[1]["name"], &settings[1]["value"]], ["share.delivery.count.limit", "3"]);
    assert!(settings.iter().all(|config| !config["name"].to_string().contains("streams.")), "{queue}");

    let page = api.wait_text("/ui/groups/workers", |page| page.contains("No letter waits"));
    assert!(page.contains("./topics/dlq.workers") && page.contains("2 seconds"), "{page}");
}
