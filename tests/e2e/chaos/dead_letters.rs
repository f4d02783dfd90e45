//! A share group rejects every second record while three servers are killed in random order.
//! `LOGGOS_LETTER_KILLS` sets the number of kills.

use std::time::Duration;

use loggos_harness::brokers::Brokers;
use loggos_harness::{Server, combined, eventually};
use rand::RngExt;
use tempfile::TempDir;

use super::random_faults::PARTITIONS;
use super::share_consumers::{ShareConsumers, TARGET_CONFIG};
use crate::queues::fixture::EAGER;
use crate::support::chaos_workload::{Producers, Target};
use crate::support::metadata_check::in_sync_at;
use crate::support::random::seeded;

const TOPICS: [&str; 2] = ["jobs", "dlq.jobs"];

#[test]
#[ignore = "minutes of kills: make chaos"]
fn no_letter_is_lost_in_many_kills() {
    let kills = loggos_seeds::number("LOGGOS_LETTER_KILLS").unwrap_or(100);
    let dir = TempDir::with_prefix("loggos-letters-").expect("a temporary directory");
    let options = ["--session-timeout-ms", "4000", "--set", "leader.imbalance.check.interval.seconds=1"];
    let mut servers = combined::cluster(&dir, &[&EAGER[..], &options].concat());
    let bootstrap = servers.iter().map(Server::bootstrap).collect::<Vec<_>>().join(",");
    let brokers = Brokers::new(&bootstrap);
    brokers.create(TOPICS[0], PARTITIONS, 3, &[]);
    brokers.create(TOPICS[1], PARTITIONS, 3, TARGET_CONFIG.split_once('=').as_slice());
    let consumers = ShareConsumers::start(&bootstrap, TOPICS[0], TOPICS[1], 2);
    let producers =
        Producers::start(&Target { bootstrap, topic: TOPICS[0].to_owned(), partitions: PARTITIONS }, None);
    let mut random = seeded("kills");
    for _ in 0..kills {
        let goal = consumers.delivered() + 100;
        eventually("the group consumes", || {
            consumers.assert_unharmed();
            consumers.delivered() >= goal
        });
        let victim = &mut servers[random.random_range(0..3)];
        victim.kill();
        std::thread::sleep(Duration::from_millis(random.random_range(0..1500)));
        victim.restart();
        eventually("all replicas are in sync", || {
            TOPICS.iter().all(|topic| in_sync_at(victim, topic) == Some(3))
        });
    }
    producers.end();
    consumers.end();
}
