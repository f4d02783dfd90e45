//! The care that commands take before they delete, or change something by a time.

use loggos_harness::wire::{Client, name, text};
use loggos_harness::{STEADY, Server, loggos_ok};
use loggos_inspect::model::humanize;
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use loggos_protocol::kafka::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use loggos_protocol::kafka::messages::{AlterConfigsRequest, DeleteRecordsRequest};
use loggos_runtime::options::now;

use crate::support::hints::{follow, run};
use crate::support::scratch::Scratch;

/// Creates a topic with one partition and three records.
fn create(bootstrap: &str, topic: &str, flags: &str) {
    run(bootstrap, &format!("topic create {topic} -p 1 {flags}"), 0);
    let records = r#"{"key":"k","value":"v"}"#.to_owned() + "\n";
    Scratch::new().produce(&format!("{topic} --json -b {bootstrap}"), records.repeat(3));
}

#[track_caller]
fn assert_has(text: &str, words: &[&str]) {
    assert!(words.iter().all(|word| text.contains(word)), "{words:?} are not all in: {text}");
}

#[test]
fn deletions_have_a_dry_run_and_say_what_is_gone() {
    let server = Server::start(&STEADY);
    let at = &server.bootstrap();
    create(at, "orders", "");
    for group in ["audit", "billing"] {
        run(at, &format!("group reset-offsets {group} -t orders --to-offset 2 --execute"), 0);
    }

    let (described, _) = run(at, "topic describe orders", 0);
    assert_has(&described, &["\nsize ", "\nnewest record 20", "\nreaders audit (lag 1), billing (lag 1)\n"]);

    let (preview, _) = run(at, "group delete audit --dry-run", 0);
    assert_has(&preview, &["orders,0,2", "skips 1 record", "nothing was changed"]);
    let (printed, said) = run(at, "group delete audit", 0);
    assert_eq!(printed, "");
    assert_has(&said, &["Deleted group audit", "orders,0,2"]);
    run(at, "group delete audit --dry-run", 1);

    let (preview, said) = run(at, "topic delete orders absent --dry-run", 1);
    assert_has(&preview, &["up to 3 records", "billing", "nothing was changed"]);
    assert_has(&said, &["1 of 2 topics", "absent"]);
    let (_, usage) = run(at, "topic delete orders --preview", 2);
    assert!(!usage.contains("-- --preview"), "{usage}");

    let (printed, said) = run(at, "topic delete orders", 0);
    assert_eq!(printed, "");
    assert_has(&said, &["Deleted topic orders", "up to 3 records", "billing"]);
    assert!(!said.contains("undelete"), "it was not tiered: {said}");
    assert_has(&run(at, "topic undelete orders", 1).1, &["Only a tiered topic"]);
}

#[test]
fn a_refused_deletion_fails_its_preview_too_and_names_a_remedy_that_works() {
    let server = Server::start(&STEADY);
    let at = &server.bootstrap();
    let protected = "-c loggos.protected=true";

    for (topic, flags, deletion) in [
        ("whole", protected, "topic delete whole"),
        ("part", protected, "topic delete-records part --before 2 --execute"),
        ("table", "-c cleanup.policy=compact", "topic delete-records table --before 2 --execute"),
    ] {
        create(at, topic, flags);
        let dry_run = format!("{} --dry-run", deletion.trim_end_matches("--execute"));
        let (_, refusal) = run(at, deletion, 1);
        let (promise, prediction) = run(at, &dry_run, 1);
        assert_eq!(promise, "");
        assert_eq!(refusal.split('`').nth(1), prediction.split('`').nth(1));

        follow(at, &refusal);
        run(at, &dry_run, 0);
        run(at, deletion, 0);
    }

    run(at, "topic create _schemas -p 1 -c loggos.schemas.writable=true", 0);
    follow(at, &run(at, "topic delete _schemas --dry-run", 1).1);
    run(at, "topic delete _schemas", 0);

    // Other clients don't look at the config first, and some replace all configs to change one.
    create(at, "ledger", protected);
    let mut client = Client::connect(&server);
    let config = AlterableConfig::default().with_name(text("segment.ms")).with_value(Some(text("86400000")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text("ledger"))
        .with_configs(vec![config]);
    let altered = client.call(1, &AlterConfigsRequest::default().with_resources(vec![resource]));
    assert_eq!(altered.responses[0].error_code, 0);

    let partition = DeleteRecordsPartition::default().with_offset(-1);
    let topic = DeleteRecordsTopic::default().with_name(name("ledger")).with_partitions(vec![partition]);
    let deleted = client.call(1, &DeleteRecordsRequest::default().with_topics(vec![topic]));
    assert_eq!(deleted.topics[0].partitions[0].error_code, ErrorCode::POLICY_VIOLATION.raw());
    run(at, "topic delete ledger", 1);
    assert_eq!(run(at, "consume ledger -e", 0).0, "v\nv\nv\n");
}

#[test]
fn every_change_by_a_time_says_its_reading_and_refuses_an_ambiguous_one() {
    let server = Server::start(&STEADY);
    let at = &server.bootstrap();
    let scratch = Scratch::new();
    create(at, "t", "");

    // Half an hour ago, by a clock two hours east of Greenwich.
    let wall = humanize::time(Timestamp::new(now().raw() + 90 * 60_000), "%FT%T");
    let in_east = |line: String| scratch.start_with_variable(&format!("{line} -b {at}"), "TZ", "EET-2");
    let spellings = [format!("{wall}+02:00"), format!("{wall}Z")];
    for command in [
        "group reset-offsets g -t t --execute --to-time",
        "group reset-offsets g -t t --execute --to",
        "topic delete-records t --execute --before",
        "topic fork t copy --at",
        "load t --to lake --since",
        "load t --to lake --rewind",
        "restore store --at",
    ] {
        in_east(format!("{command} {wall}")).ends(2, &["ambiguous", &spellings[0], &spellings[1]]);
    }
    assert_eq!(run(at, "consume t -e", 0).0, "v\nv\nv\n");

    let preview = |time: &str| in_east(format!("topic delete-records t --before {time}"));
    preview(&spellings[0]).ends(0, &["--before is read as", " ago", "no records"]);
    preview(&spellings[1]).ends(0, &["warning", "in the future", "3 records"]);
}

#[test]
fn a_help_has_the_connection_last() {
    let help = loggos_ok(&["topic", "create", "--help"]);
    let places = ["--partitions", "Connection options:", "--bootstrap", "--data-dir <", "Examples:"]
        .map(|word| help.find(word).unwrap_or_else(|| panic!("no {word} in: {help}")));
    assert!(places.is_sorted(), "{help}");

    let servers = loggos_ok(&["serve", "--help"]);
    assert!(!servers.contains("Connection options:"), "{servers}");
}

#[test]
fn deletions_say_what_they_leave() {
    let server = Server::start(&STEADY);
    let (at, scratch) = (&server.bootstrap(), Scratch::new());
    scratch.write("empty", "\n");

    for (topic, policy) in [("views", "delete"), ("table", "compact,delete")] {
        let lag = "-c max.compaction.lag.ms=1h";
        let empty = scratch.path("empty");
        for line in [
            format!("topic create {topic} -c cleanup.policy={policy} {lag}"),
            format!("topic alter {topic} {lag} --dry-run"),
            format!("topic alter {topic} {lag}"),
            format!("produce {topic} --key k --tombstone {}", empty.display()),
        ] {
            let (printed, said) = run(at, &line, 0);
            assert_eq!((printed + &said).contains("is not compacted"), policy == "delete", "{line}: {said}");
        }
    }

    let (_, said) = run(at, "topic delete-records views --before end --execute", 0);
    assert_has(&said, &["disks after about"]);
    assert!(!said.contains("tier"), "{said}");
}
