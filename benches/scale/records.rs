//! Large records, with one replica and with three: the same number of bytes at each size, produced and read
//! back.

use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};
use loggos_benches::cluster::SERVERS;
use loggos_benches::load::{self, Shape};
use loggos_client::{Message, PartitionId, Producer, ProducerConfig, TopicName};

use crate::{Outcome, Run, block_on, shape, start};

const TOTAL_MIB: u32 = 400;
const PARTITIONS: i32 = 3;
/// Records that the producer has in flight.
const IN_FLIGHT: usize = 8;
/// The allowance for the headers around a value.
const OVERHEAD_BYTES: usize = 1024;

pub fn measure(run: &mut Run<'_>) -> Outcome {
    run.note("MiB of a record", run.times.into());
    with_replicas(run, 1, "one server")?;
    with_replicas(run, SERVERS, "three replicas")
}

fn with_replicas(run: &mut Run<'_>, replicas: usize, name: &str) -> Outcome {
    let shape = shape("large", PARTITIONS, (run.times as usize) << 20);
    let cluster =
        start(replicas, &[("message.max.bytes", &(shape.record_bytes + OVERHEAD_BYTES).to_string())])?;
    let (bootstrap, count) = (cluster.bootstrap(), TOTAL_MIB.div_ceil(run.times));
    load::create_replicated(&bootstrap, &shape, replicas as i32)?;
    let (mib, mut cpu) = (f64::from(count * run.times), cluster.cpu_time());
    let mut note = |what: &str, took: Duration| {
        let before = std::mem::replace(&mut cpu, cluster.cpu_time());
        run.note(&format!("{name}: {what}, MiB/s"), mib / took.as_secs_f64());
        run.note(&format!("{name}: {what}, CPU ms per MiB"), (cpu - before).as_secs_f64() * 1e3 / mib);
    };
    note("produce", block_on(produce(&bootstrap, &shape, count))?);
    note("consume", load::consume(&bootstrap, &shape, count.into())?);
    run.note(&format!("{name}: most resident MiB of a server"), cluster.peak_memory_mib());
    Ok(())
}

async fn produce(bootstrap: &str, shape: &Shape, count: u32) -> Outcome<Duration> {
    let max_request_bytes = shape.record_bytes + OVERHEAD_BYTES;
    let buffer_bytes = IN_FLIGHT * max_request_bytes;
    let producer =
        &Producer::new(ProducerConfig { max_request_bytes, buffer_bytes, ..ProducerConfig::new(bootstrap) });
    let mut value = vec![0_u8; shape.record_bytes];
    rand::fill(&mut value[..]);
    let record = &Message { value: Some(value.into()), ..Message::default() };
    let (topic, began) = (&TopicName::new(shape.topic.as_str()), Instant::now());
    let partitions = (0..PARTITIONS).map(PartitionId::new).cycle().take(count as usize);
    let sends =
        partitions.map(|id| async move { producer.queue(topic, Some(id), record).await?.await.map(drop) });
    futures::stream::iter(sends).buffered(IN_FLIGHT).try_collect::<()>().await?;
    Ok(began.elapsed())
}
