//! Healthy consumers of Java, librdkafka and franz-go that resemble stuck ones, on default settings.
//!
//! | Habit | Consumer | Traffic |
//! |---|---|---|
//! | `slow` | 100 ms for each record, automatic commits | A backlog in three partitions |
//! | `bursty` | The same | A trickle, and 400 records every 70 s |
//! | `sleeps` | Reads all, commits, and sleeps for 45 s | Steady |
//! | `timed` | Commits every 90 s | Steady, with the timestamps of yesterday |
//! | `counts` | Commits every 100 records | 137 records every 50 s |
//! | `blocks` | Really blocks at its eleventh record | A backlog |

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use loggos_harness::{DEADLINE, Java, Process, STEADY, Server, child_log, fetched, root};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::{BaseRecord, Producer};

use super::fixture::Api;

const HABITS: [&str; 6] = ["slow", "bursty", "sleeps", "timed", "counts", "blocks"];
/// Warnings that don't say a consumer is stuck. An overloaded machine expires sessions, and then a rebalance
/// really does wait.
const NO_VERDICTS: [&str; 2] = ["falling_behind", "rebalance_blocked"];
const SECONDS: u64 = 600;

/// The records that a habit's topic gets in one second of the run.
fn traffic(habit: &str, second: u64) -> u64 {
    match habit {
        "slow" if second == 0 => 6600,
        "blocks" if second == 0 => 90,
        "bursty" if second % 70 == 40 => 400,
        "counts" if second.is_multiple_of(50) => 137,
        "bursty" | "sleeps" | "timed" => 1,
        _ => 0,
    }
}

/// franz-go's timer may commit just after the first burst arrives, before its first long poll loop. To a
/// broker that is the same as a poison record (decision 0046).
fn looks_blocked(group: &str, second: u64) -> bool {
    group == "franz-bursty" && (40..110).contains(&second)
}

fn librdkafka(api: &Api, habit: &str, is_over: &AtomicBool) {
    let (name, is_slow) = (format!("librdkafka-{habit}"), matches!(habit, "slow" | "bursty"));
    let mut config =
        api.config(&[("group.id", &name), ("client.id", &name), ("auto.offset.reset", "earliest")]);
    let consumer: BaseConsumer =
        config.set("enable.auto.commit", is_slow.to_string()).create().expect("a consumer");
    consumer.subscribe(&[&name]).expect("a subscription");
    // It fails if there is nothing new to commit.
    let commit = || drop(consumer.commit_consumer_state(CommitMode::Sync));
    let (mut count, mut committed) = (0_u32, Instant::now());
    while !is_over.load(Ordering::Relaxed) {
        if habit == "blocks" && count > 10 {
            sleep(Duration::from_secs(1));
            continue;
        }
        let polled = consumer.poll(Duration::from_millis(300)).is_some_and(|result| result.is_ok());
        count += u32::from(polled);
        match habit {
            _ if is_slow && polled => sleep(Duration::from_millis(100)),
            "blocks" if polled && count <= 10 => commit(),
            "counts" if polled && count.is_multiple_of(100) => commit(),
            "timed" if committed.elapsed().as_secs() >= 90 => {
                commit();
                committed = Instant::now();
            }
            "sleeps" if count > 0 && !polled => {
                commit();
                sleep(Duration::from_secs(45));
            }
            _ => {}
        }
    }
}

/// Ends the consumers' threads, also if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "takes ten minutes: make interop"]
fn interop_healthy_consumers_are_never_called_stuck() {
    let (Some(java), Some(franz)) = (Java::fetched("kafka-tools"), fetched("go/habits")) else { return };
    let server = Server::start(&STEADY);
    let api = &Api::of(&server);
    let groups = ["java", "librdkafka", "franz"]
        .map(|client| HABITS.map(|habit| (format!("{client}-{habit}"), habit)));
    let groups = groups.concat();
    groups.iter().for_each(|(name, _)| api.topic(name, 3, 0));
    let program = root().join("tests/interop/console/Habits.java");
    let _java = Process::start(
        java.lean().command().arg(program).arg(&api.bootstrap).args(HABITS).stderr(child_log()),
    );
    let _franz = Process::start(Command::new(franz).arg(&api.bootstrap).args(HABITS).stderr(child_log()));
    let (producer, is_over) = (api.producer(&[]), &AtomicBool::new(false));
    // For each group, the seconds in which it had each finding, and the first of them.
    let mut seen: BTreeMap<(String, String), (u64, u64)> = BTreeMap::new();
    let mut stuck = BTreeSet::new();
    std::thread::scope(|scope| {
        let (_stop, began) = (Stop(is_over), Instant::now());
        for habit in HABITS {
            scope.spawn(move || librdkafka(api, habit, is_over));
        }
        for second in 0..SECONDS {
            for (name, habit) in &groups {
                let at = loggos_registry::clock::now().raw() - if *habit == "timed" { 86_400_000 } else { 0 };
                for number in 0..traffic(habit, second) {
                    let record = BaseRecord::<(), _>::to(name).payload("x").timestamp(at);
                    producer.send(record.partition(((second + number) % 3) as i32)).unwrap();
                }
            }
            producer.flush(DEADLINE).unwrap();
            for group in api.get("groups")["groups"].as_array().unwrap() {
                let name = group["group"].as_str().unwrap();
                for finding in group["findings"].as_array().unwrap() {
                    let reason = finding["reason"].as_str().unwrap();
                    seen.entry((name.to_owned(), reason.to_owned())).or_insert((0, second)).0 += 1;
                    if finding["severity"] != "info"
                        && !NO_VERDICTS.contains(&reason)
                        && !looks_blocked(name, second)
                        && stuck.insert(name.to_owned())
                    {
                        eprintln!("{second} s: {name}: {}", finding["sentence"]);
                    }
                }
            }
            sleep((began + Duration::from_secs(second + 1)).saturating_duration_since(Instant::now()));
        }
    });
    for ((group, reason), (seconds, first)) in &seen {
        eprintln!("{group}: {reason} in {seconds} checks, from {first} s");
    }
    for (name, _) in groups.iter().filter(|(_, habit)| *habit != "blocks") {
        let group = api.get(&format!("groups/{name}"));
        let committed: i64 =
            group["partitions"].as_array().unwrap().iter().filter_map(|row| row["committed"].as_i64()).sum();
        assert!(committed >= 300, "{name} has not worked: {group}");
    }
    assert_eq!(Vec::from_iter(stuck), ["franz-blocks", "java-blocks", "librdkafka-blocks"]);
}
