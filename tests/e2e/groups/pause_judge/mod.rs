//! One judge for pauses: a seed pauses, resets and resumes groups of real consumers, in which some
//! partitions are quiet, new or without a commit.
//!
//! Each consumer must live, and get every record that it would have got without the pauses, apart from what
//! a reset has named. A command may refuse only a group without any commit, or where a partition has records
//! and no commit, and the remedy that it prints must work. A consumer that seeks must be warned of, and have
//! its commits stored again.
//!
//! | file | job |
//! |---|---|
//! | `consumers` | the clients and their loops |
//! | `trial` | the steps with one group, and their oracle |

mod consumers;
mod trial;

use std::thread;

use loggos_harness::{STEADY, Server};
use loggos_seeds::Seeds;

use self::consumers::Client::{FranzGo, Java, Kafkajs, Librdkafka, Loggos};
use self::consumers::Habit::{AutoCommit, CommitSync, OffsetMap, Seeks, SlowLoader, Workers};
use self::consumers::Protocol::{Consumer, Cooperative, Eager};
use self::consumers::{Application, Consumers};
use self::trial::Trial;

const QUICK: &str = "group.initial.rebalance.delay.ms=0;group.consumer.heartbeat.interval.ms=300";

const OF_GATE: [Application; 4] = [
    Application(Librdkafka, Eager, AutoCommit),
    Application(Librdkafka, Consumer, AutoCommit),
    Application(Java, Eager, OffsetMap),
    Application(Java, Consumer, OffsetMap),
];

/// A trial of a consumer that seeks waits several times for the coordinator to store its commits again.
const WITH_OWN_POSITIONS: [Application; 5] = [
    Application(Java, Eager, Workers),
    Application(Java, Cooperative, Workers),
    Application(Java, Consumer, Workers),
    Application(Java, Eager, Seeks),
    Application(Java, Consumer, Seeks),
];

const LOADERS: [Application; 3] = [
    Application(Librdkafka, Eager, SlowLoader),
    Application(Librdkafka, Cooperative, SlowLoader),
    Application(Librdkafka, Consumer, SlowLoader),
];

const OTHERS: [Application; 13] = [
    Application(Librdkafka, Cooperative, AutoCommit),
    Application(Java, Cooperative, OffsetMap),
    Application(Java, Eager, AutoCommit),
    Application(Java, Cooperative, AutoCommit),
    Application(Java, Consumer, AutoCommit),
    Application(Java, Eager, CommitSync),
    Application(Java, Cooperative, CommitSync),
    Application(Java, Consumer, CommitSync),
    Application(Kafkajs, Eager, AutoCommit),
    Application(FranzGo, Eager, AutoCommit),
    Application(FranzGo, Cooperative, AutoCommit),
    Application(FranzGo, Consumer, AutoCommit),
    Application(Loggos, Consumer, AutoCommit),
];

/// Runs each seed with all installed applications at once, each in a group of its own.
fn judge(applications: &[Application], seeds: &Seeds) {
    let server = Server::start(&[&STEADY[..], &["--set", QUICK]].concat());
    let bootstrap = &server.bootstrap();
    let consumers = &Consumers::new(bootstrap.clone());
    let installed = Vec::from_iter(applications.iter().filter(|one| consumers.prepare(one.0)));

    seeds.run(seeds.all(), |seed| {
        thread::scope(|scope| {
            for &application in &installed {
                scope.spawn(move || Trial::new(bootstrap, consumers, *application, seed).run());
            }
        });
    });
}

mod with_peers {
    use super::*;

    #[test]
    fn a_pause_changes_only_what_was_asked() {
        judge(&OF_GATE, &Seeds::first(1));
    }
}

#[test]
#[ignore = "runs 17 applications for minutes: make interop"]
fn interop_a_pause_changes_only_what_was_asked_with_every_client() {
    judge(&[&OF_GATE[..], &OTHERS].concat(), &Seeds::first(10));
}

#[test]
#[ignore = "runs 5 applications for minutes: make interop"]
fn interop_a_pause_changes_only_what_was_asked_with_workers_and_consumers_that_seek() {
    judge(&WITH_OWN_POSITIONS, &Seeds::first(5));
}

#[test]
#[ignore = "waits over a minute for each seed: make interop"]
fn interop_a_pause_changes_only_what_was_asked_with_slow_loaders() {
    judge(&LOADERS, &Seeds::first(3));
}
