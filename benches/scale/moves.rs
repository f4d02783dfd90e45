//! A hundred partitions are reassigned under a throttle while another topic is written and read at a fixed
//! rate.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use loggos_benches::broker::Kind;
use loggos_benches::cluster::{Cluster, SERVERS, TopicState};
use loggos_benches::load::{self, Latencies};
use loggos_benches::table::Figures;
use loggos_harness::binary;

use crate::{Options, Outcome, shape};

/// Runs `loggos topic reassign` to completion.
fn reassign(cluster: &Cluster, topic: &str, brokers: &str, throttle: Option<u64>) -> Result<(), String> {
    let mut command = Command::new(binary());
    command.args(["topic", "reassign", topic, "--brokers", brokers, "--bootstrap", &cluster.bootstrap()]);
    if let Some(bytes) = throttle {
        command.args(["--throttle", &bytes.to_string()]);
    }
    let done = command.output().map_err(|error| error.to_string())?;
    if done.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&done.stderr).into_owned()) }
}

pub fn measure(options: &Options, figures: &mut Figures) -> Outcome {
    let cluster = Cluster::start(&Kind::Loggos, Path::new(""), &[])?;
    let (front, back) = (shape("front", 12, 1024), shape("back", options.moving, 1024));
    load::create_replicated(&cluster.bootstrap(), &front, SERVERS as i32)?;
    load::create_replicated(&cluster.bootstrap(), &back, 2)?;
    cluster.wait(0, "front", "all in sync", TopicState::is_healthy)?;
    reassign(&cluster, "back", "1,2", None)?;
    load::produce(&cluster.bootstrap(), &back, options.mib * 1024)?;
    let note = |figures: &mut Figures, name: &str, latencies: &Latencies| {
        for (label, quantile) in [("p50", 0.5), ("p99", 0.99)] {
            let value = latencies.value_at_quantile(quantile) as f64 / 1e3;
            figures.note(format!("{}/s 1 KiB, {name} {label} ms", options.rate), value);
        }
    };
    // The time that half of the replicas need at the throttled rate.
    let time = Duration::from_secs((options.mib / options.throttle_mib / 2).max(5));
    load::pace(&cluster.bootstrap(), &front, options.rate, Duration::from_secs(2))?;
    let calm = load::pace(&cluster.bootstrap(), &front, options.rate, time)?;
    note(figures, "calm: ack", &calm.acknowledged);
    note(figures, "calm: produce→consume", &calm.consumed);
    let began = Instant::now();
    let (moved, busy) = std::thread::scope(|scope| {
        let moving = scope.spawn(|| {
            let done = reassign(&cluster, "back", "2,3", Some(options.throttle_mib << 20));
            done.map(|()| began.elapsed())
        });
        let busy = load::pace(&cluster.bootstrap(), &front, options.rate, time);
        (moving.join(), busy)
    });
    let (took, busy) = (moved.map_err(|_| "the move ended badly".to_owned())??, busy?);
    note(figures, "while they move: ack", &busy.acknowledged);
    note(figures, "while they move: produce→consume", &busy.consumed);
    let what =
        format!("{} partitions, {} MiB, at {} MiB/s", options.moving, options.mib, options.throttle_mib);
    figures.note(format!("{what}: moved in s"), took.as_secs_f64());
    Ok(())
}
