//! ListTransactions' filters, and `loggos transaction`.

use loggos_harness::wire::text;
use loggos_harness::{Server, loggos, loggos_ok};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::ListTransactionsRequest;
use serde_json::{Value, json};

use super::raw::{COMMIT, OK, RawProducer, TOPIC, aborted_below, edit_record, server};

/// Leaves a transaction open in partition 0 that its coordinator doesn't know.
pub fn plant_hanging(server: &Server) {
    RawProducer::start(server, "hanging").produce(server);
    edit_record(server, "hanging", |record| {
        record.replace("ongoing", "empty").replace("participants", "forgotten")
    });
}

#[test]
fn transactions_are_listed_by_state_producer_duration_and_pattern() {
    let server = server(&[]);
    let [mut idle, mut open, mut done] =
        ["idle", "job-open", "job-done"].map(|id| RawProducer::start(&server, id));
    assert_eq!([open.add(3), done.add(3), done.end(5, COMMIT)], [OK; 3]);
    done.wait_for_state("CompleteCommit");
    let all = ListTransactionsRequest::default;
    let pattern = |pattern| all().with_transactional_id_pattern(Some(text(pattern)));
    for (request, expected) in [
        (all(), "idle job-done job-open"),
        (all().with_state_filters(vec![text("CompleteCommit"), text("Dead")]), "job-done"),
        (all().with_producer_id_filters(vec![idle.producer.id.raw().into()]), "idle"),
        (all().with_duration_filter(0), "job-open"),
        (all().with_duration_filter(i64::MAX), ""),
        (pattern("job-.*"), "job-done job-open"),
        (pattern("job"), ""),
    ] {
        let listed = idle.client.call(2, &request).transaction_states;
        let mut ids: Vec<&str> = listed.iter().map(|one| one.transactional_id.as_str()).collect();
        ids.sort_unstable();
        assert_eq!(ids.join(" "), expected, "{request:?}");
    }
    let unknown = idle.client.call(0, &all().with_state_filters(vec![text("Open")]));
    assert_eq!((unknown.unknown_state_filters, unknown.transaction_states.len()), (vec![text("Open")], 0));
    assert_eq!(idle.client.call(2, &pattern("(")).error_code, ErrorCode::INVALID_REGULAR_EXPRESSION.raw());
}

#[test]
fn the_command_line_finds_and_aborts_transactions() {
    let server = server(&[]);
    let mut live = RawProducer::start(&server, "live");
    live.produce(&server);
    plant_hanging(&server);
    let line = |words: &str| format!("transaction {words} --bootstrap {}", server.bootstrap());
    let run = |words: &str| loggos_ok(&line(words).split(' ').collect::<Vec<_>>());
    let json = |words: &str| serde_json::from_str::<Value>(&run(&format!("{words} --json"))).unwrap();
    let exit_code = |words: &str| loggos(&line(words).split(' ').collect::<Vec<_>>()).status.code();

    assert_eq!(
        ["describe typo", "abort typo", "abort", "abort live --partition 0"].map(exit_code),
        [1, 1, 2, 2].map(Some)
    );
    assert_eq!(run("list").lines().count(), 3);
    assert_eq!(json("list --unfinished")[0]["transactional_id"], "live");
    assert_eq!(json("describe live")["partitions"], json!([{ "topic": TOPIC, "partition": 0 }]));
    assert!(run("describe live").contains("Ongoing"));
    let hanging = json("find-hanging");
    assert_eq!((&hanging[0]["start_offset"], &hanging[1]), (&json!(1), &Value::Null));
    assert_eq!(
        exit_code("abort --topic shared --partition 0 --start-offset 0"),
        Some(1),
        "it is not hanging"
    );
    run("abort --topic shared --partition 0 --start-offset 1");
    assert_eq!(json("abort live")["previous_state"], "Ongoing");
    assert_eq!((aborted_below(&server, 4).len(), live.end(5, COMMIT)), (2, ErrorCode::PRODUCER_FENCED));
    assert_eq!(json("find-hanging --topic shared"), json!([]));
}
