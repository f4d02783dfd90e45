//! One long log in sparse segments, with a cold page cache: the start, reads at random offsets, and
//! retention.

use std::path::Path;
use std::time::{Duration, Instant};

use loggos_benches::load::{self, TIMEOUT};
use loggos_benches::raw_disk::evict;
use loggos_client::admin::{ConfigChange, ConfigOwner};
use loggos_client::{Admin, ConsumerConfig, OffsetSpec, SimpleConsumer};
use loggos_protocol::ids::{PartitionId, Timestamp, TopicName, TopicPartition};
use loggos_registry::clock;

use crate::sparse_log::{MARKERS, SparseLog};
use crate::{Outcome, Run, block_on, shape, start};

const USUAL_GIB: u32 = 100;
const TOPIC: &str = "long";
const AGE_MS: i64 = 24 * 60 * 60 * 1000;
/// Reads of each kind.
const READS: u32 = 100;
const FETCH_BYTES: usize = 64 << 10;

pub fn measure(run: &mut Run<'_>) -> Outcome {
    let mut cluster = start(1, &[("log.retention.check.interval.ms", "100")])?;
    load::create_topic(&cluster.bootstrap(), &shape(TOPIC, 1, 0))?;
    cluster.stop(0)?;
    let (gib, dir) = (USUAL_GIB * run.times, cluster.log_dir(0).join(format!("{TOPIC}-0")));
    let log = SparseLog { segments: gib.into(), since: Timestamp::new(clock::now().raw() - AGE_MS) };
    log.write(&dir)?;
    evict(&dir)?;
    run.note("GiB, in segments of 1 GiB", gib.into());
    run.note("start to accepting, ms", millis(cluster.restart(0)?));
    block_on(async {
        let consumer = SimpleConsumer::new(ConsumerConfig::new(&cluster.bootstrap()));
        read(run, &consumer, &log).await?;
        run.note("resident MiB", cluster.memory_mib());
        let took = expire(&Admin::new(consumer.cluster().clone()), &dir).await?;
        run.note("retention deletes all, ms per segment", millis(took / gib));
        Ok(())
    })
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

async fn read(run: &mut Run<'_>, consumer: &SimpleConsumer, log: &SparseLog) -> Outcome {
    let partition = TopicPartition { topic: TopicName::new(TOPIC), partition: PartitionId::new(0) };
    let markers = || (0..READS).map(|_| log.marker(rand::random_range(0..log.segments * MARKERS)));
    consumer.offset(&partition, OffsetSpec::Latest).await?;
    let began = Instant::now();
    for (offset, time) in markers() {
        let fetched = consumer.fetch(&partition, offset, FETCH_BYTES, Duration::ZERO).await?;
        if fetched.records.first().map(|record| record.timestamp) != Some(time) {
            return Err(format!("offset {offset} has the wrong record").into());
        }
    }
    run.note("a fetch at a random offset, ms", millis(began.elapsed() / READS));
    let began = Instant::now();
    for (offset, time) in markers() {
        if consumer.offset(&partition, OffsetSpec::At(time)).await? != offset {
            return Err(format!("time {time} has the wrong offset").into());
        }
    }
    run.note("a lookup of a random time, ms", millis(began.elapsed() / READS));
    Ok(())
}

/// Lets all records expire. Returns how long it takes until their files are gone.
async fn expire(admin: &Admin, dir: &Path) -> Outcome<Duration> {
    let mut segments: Vec<_> = std::fs::read_dir(dir)?.flatten().map(|file| file.path()).collect();
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    let change = ConfigChange::Set("retention.ms".to_owned(), "1000".to_owned());
    let began = Instant::now();
    admin.alter_configs(&ConfigOwner::Topic(TopicName::new(TOPIC)), &[change]).await?;
    while segments.iter().any(|path| path.exists()) {
        if began.elapsed() > TIMEOUT {
            return Err("retention has left segments".into());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(began.elapsed())
}
