//! Three brokers become four under a producer at half load. Then all restart in turn, which must move
//! nothing.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use loggos_benches::cluster::{Cluster, SERVERS, TopicState};
use loggos_benches::load::{self, Shape};
use loggos_benches::table::Figures;
use loggos_harness::binary;

use crate::{Options, Outcome, shape, start};

/// The index of the server that joins.
const FOURTH: usize = SERVERS;
const RECORD_BYTES: usize = 1024;
/// The records with which the full load is measured.
const PROBE_RECORDS: u64 = 300_000;
/// How long each load at half the rate lasts. The moves should take about as long.
const LOAD_TIME: Duration = Duration::from_secs(8);
/// `load::pace` waits so long for its consumer before it produces.
const LOAD_WARM_UP: Duration = Duration::from_secs(2);

pub fn measure(options: &Options, figures: &mut Figures) -> Outcome {
    // An ensemble forms with an odd number of servers, so there is a fifth, which stays stopped.
    let mut cluster = start(SERVERS + 2, &[])?;
    cluster.stop(FOURTH + 1)?;
    cluster.stop(FOURTH)?;
    let bootstrap = cluster.bootstrap();
    let front = shape("front", 12, RECORD_BYTES);
    let back = shape("back", options.moving, RECORD_BYTES);
    for topic in [&front, &back] {
        load::create_replicated(&bootstrap, topic, SERVERS as i32)?;
        cluster.wait(0, &topic.topic, "all in sync", TopicState::is_healthy)?;
    }
    load::produce(&bootstrap, &back, options.mib * 1024)?;

    let full_rate = PROBE_RECORDS as f64 / load::produce(&bootstrap, &front, PROBE_RECORDS)?.as_secs_f64();
    let half_rate = (full_rate / 2.0) as u64;
    let calm_rate = acknowledged_rate(&bootstrap, &front, half_rate)?;
    figures.note("half load, records/s", calm_rate);

    cluster.restart(FOURTH)?;
    cluster.wait(FOURTH, "back", "the fourth serves", TopicState::is_healthy)?;
    let (balanced, busy_rate) = std::thread::scope(|scope| {
        let balancing = scope.spawn(|| {
            std::thread::sleep(LOAD_WARM_UP);
            balance(&bootstrap)
        });
        let busy_rate = acknowledged_rate(&bootstrap, &front, half_rate);
        (balancing.join(), busy_rate)
    });
    figures.note("balanced in s", balanced.map_err(|_| "the balancing thread has panicked")??.as_secs_f64());
    figures.note("its share of that rate while replicas move", busy_rate? / calm_rate);

    let placed = replica_lists(&cluster)?;
    let leaders = placed.iter().flat_map(|list| list.first());
    figures.note("replicas, furthest from the mean, %", deviation_percent(placed.iter().flatten()));
    figures.note("leaders, furthest from the mean, %", deviation_percent(leaders));

    for server in 0..=FOURTH {
        cluster.stop(server)?;
        cluster.restart(server)?;
        cluster.wait(server, "back", "all in sync", TopicState::is_healthy)?;
        cluster.wait(server, "front", "all in sync", TopicState::is_healthy)?;
    }
    acknowledged_rate(&bootstrap, &front, half_rate)?;
    balance(&bootstrap)?;
    let after = replica_lists(&cluster)?;
    let moved = placed.iter().zip(&after).filter(|(before, after)| before != after).count();
    figures.note("partitions moved after a rolling restart and more traffic", moved as f64);
    Ok(())
}

/// Offers `rate` records a second, and returns the rate at which they were acknowledged. Any error fails it.
fn acknowledged_rate(bootstrap: &str, topic: &Shape, rate: u64) -> Outcome<f64> {
    let began = Instant::now();
    let paced = load::pace(bootstrap, topic, rate, LOAD_TIME)?;
    Ok(paced.acknowledged.len() as f64 / began.elapsed().saturating_sub(LOAD_WARM_UP).as_secs_f64())
}

/// Runs the controller's balancer without its delay, and returns the time until it has finished.
fn balance(bootstrap: &str) -> Outcome<Duration> {
    let began = Instant::now();
    let output = Command::new(binary()).args(["balance", "--execute", "--bootstrap", bootstrap]).output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    Ok(began.elapsed())
}

fn replica_lists(cluster: &Cluster) -> Outcome<Vec<Vec<i32>>> {
    let mut lists = cluster.topic_state(0, "front")?.replicas;
    lists.extend(cluster.topic_state(0, "back")?.replicas);
    Ok(lists)
}

/// How far the number of a broker's mentions is from the mean of the four, at most.
fn deviation_percent<'a>(mentions: impl Iterator<Item = &'a i32>) -> f64 {
    let mut counts: BTreeMap<i32, f64> = (1..=FOURTH as i32 + 1).map(|broker| (broker, 0.0)).collect();
    for broker in mentions {
        *counts.entry(*broker).or_default() += 1.0;
    }

    let mean = counts.values().sum::<f64>() / counts.len() as f64;
    counts.values().map(|count| (count - mean).abs() / mean * 100.0).fold(0.0, f64::max)
}
