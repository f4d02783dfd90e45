//! A consumer reads a backlog from the disk while a producer writes to the same partitions at a fixed rate.

use std::time::Duration;

use loggos_benches::cluster::Cluster;
use loggos_benches::load::{self, Paced, Shape};
use loggos_benches::raw_disk::evict;

use crate::{Outcome, Run, shape, start};

const USUAL_MIB: u32 = 300;
/// How long the producer's latencies are measured.
const WINDOW: Duration = Duration::from_secs(4);

pub fn measure(run: &mut Run<'_>) -> Outcome {
    let (cluster, shape) = (start(1, &[])?, shape("behind", 6, 1024));
    let (bootstrap, mib, rate) = (cluster.bootstrap(), USUAL_MIB * run.times, run.options.rate);
    let records = u64::from(mib) * 1024;
    load::create_topic(&bootstrap, &shape)?;
    load::produce(&bootstrap, &shape, records)?;
    evict_topic(&cluster, &shape)?;
    run.note("MiB behind", mib.into());
    note_latencies(run, "calm", &load::pace(&bootstrap, &shape, rate, WINDOW)?);
    let (mut passes, mut reading, before) = (0, Duration::ZERO, cluster.cpu_time());
    let paced = std::thread::scope(|scope| -> Outcome<Paced> {
        let producer = scope.spawn(|| load::pace(&bootstrap, &shape, rate, WINDOW));
        // A short backlog is read several times, so that the producer always has the consumer beside it.
        while !producer.is_finished() {
            evict_topic(&cluster, &shape)?;
            reading += load::consume(&bootstrap, &shape, records)?;
            passes += 1;
        }
        Ok(producer.join().map_err(|_| "the producer panicked")??)
    })?;
    let read = f64::from(mib * passes);
    note_latencies(run, "beside the consumer", &paced);
    run.note("the consumer's MiB/s", read / reading.as_secs_f64());
    run.note("CPU ms per MiB read", (cluster.cpu_time() - before).as_secs_f64() * 1e3 / read);
    run.note("most resident MiB", cluster.peak_memory_mib());
    Ok(())
}

fn note_latencies(run: &mut Run<'_>, name: &str, paced: &Paced) {
    for (label, quantile) in [("p50", 0.5), ("p99", 0.99)] {
        run.note(
            &format!("{name}: ack {label} ms"),
            paced.acknowledged.value_at_quantile(quantile) as f64 / 1e3,
        );
    }
}

fn evict_topic(cluster: &Cluster, shape: &Shape) -> std::io::Result<()> {
    (0..shape.partitions).try_for_each(|id| evict(&cluster.log_dir(0).join(format!("{}-{id}", shape.topic))))
}
