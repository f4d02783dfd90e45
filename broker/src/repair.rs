//! Finds and repairs corruption: a scrubber reads what is flushed again, steadily and slowly; a replica with
//! a damaged batch leaves the replicas in sync, cuts its log before the batch, and refills from its leader.
//! Where it's the only replica in sync there is nobody to refill from, and that is said.
//!
//! Run as tasks by `broker`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::controller::Admin;
use crate::log::{LogError, Scrubbed};
use crate::partition::{Partition, Table};

/// Bytes read at once.
const PIECE_BYTES: usize = 1 << 20;
/// A smaller read counts as so many bytes against the rate: it costs the disk and the broker as much.
const READ_COST_BYTES: usize = 64 << 10;
/// How long the scrubber rests between two passes, and where it's switched off.
const REST: Duration = Duration::from_secs(10);
/// How often damage is looked after.
const LOOK: Duration = Duration::from_millis(500);
/// Less often on a broker with many partitions: after this time for each.
const LOOK_PER_PARTITION: Duration = Duration::from_micros(50);
/// How often damage that can't be repaired is logged.
const REPORT_EVERY: Duration = Duration::from_secs(60);
/// How long a folder that could not be made is left alone.
const RETRY: Duration = Duration::from_secs(5);

/// Reads everything again and again, at `loggos.scrub.bytes.per.second`.
pub async fn scrub(table: Arc<Table>) {
    loop {
        for partition in table.all() {
            scrub_one(&table, partition).await;
            tokio::task::coop::consume_budget().await;
        }
        tokio::time::sleep(REST).await;
    }
}

async fn scrub_one(table: &Table, partition: Arc<Partition>) {
    let mut at = partition.log().log_start();
    while at < partition.log().flushed_end() {
        let rate = table.configs().number("loggos.scrub.bytes.per.second");
        let Some(rate) = u64::try_from(rate).ok().filter(|rate| *rate > 0) else { return };
        let (reads, from) = (Arc::clone(&partition), at);
        let done = tokio::task::spawn_blocking(move || reads.log().scrub(from, PIECE_BYTES)).await;
        match done {
            Ok(Ok(Scrubbed::Whole { next, bytes })) => {
                at = next;
                metrics::counter!("loggos_broker_scrubbed_bytes").increment(bytes as u64);
                tokio::time::sleep(Duration::from_secs_f64(bytes.max(READ_COST_BYTES) as f64 / rate as f64))
                    .await;
            }
            Ok(Ok(Scrubbed::End)) => return,
            Ok(Ok(Scrubbed::Damaged(offset))) => return partition.note_damage(offset),
            // It may have been cut or moved on meanwhile; the next pass sees.
            Ok(Err(error @ (LogError::OutOfRange { .. } | LogError::Closed))) => {
                return tracing::debug!(%error, "not scrubbed");
            }
            Ok(Err(error)) => {
                let (topic, partition) = (partition.topic(), partition.id());
                return tracing::warn!(%topic, %partition, %error, "can't scrub a log; retrying in the next pass");
            }
            Err(_) => return,
        }
    }
}

/// Repairs damaged logs from other replicas, and retries the logs whose folders could not be created.
pub async fn run(admin: Admin, table: Arc<Table>) {
    let (mut tried, mut report_at) = (Instant::now(), Instant::now());
    let mut pause = LOOK;
    loop {
        tokio::time::sleep(pause).await;
        if tried.elapsed() >= RETRY {
            let theirs = Arc::clone(&table);
            let _ = tokio::task::spawn_blocking(move || theirs.retry()).await;
            tried = Instant::now();
        }
        let reports = Instant::now() >= report_at;
        let partitions = table.all();
        pause = LOOK.max(LOOK_PER_PARTITION.mul_f64(partitions.len() as f64));
        for partition in partitions {
            tokio::task::coop::consume_budget().await;
            if let Some(offset) = partition.damage() {
                repair_one(&admin, &table, &partition, offset, reports).await;
                if reports {
                    report_at = Instant::now() + REPORT_EVERY;
                }
            }
        }
    }
}

async fn repair_one(
    admin: &Admin,
    table: &Table,
    partition: &Arc<Partition>,
    offset: loggos_protocol::ids::Offset,
    reports: bool,
) {
    if partition.is_in_sync() {
        let named = (partition.topic().clone(), partition.id());
        match admin.leave(&[named]).await {
            Ok(0) if reports && partition.role().isr.len() < 2 => tracing::error!(
                topic = %partition.topic(), partition = %partition.id(), %offset,
                "a batch is corrupt, and no other replica is in sync to repair it from; it stays unreadable"
            ),
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "can't remove a corrupt replica from the ISR; retrying"),
        }
        return;
    }
    let mends = Arc::clone(partition);
    match tokio::task::spawn_blocking(move || mends.cut_damage(offset)).await {
        Ok(Ok(true)) => {
            metrics::counter!("loggos_broker_mended").increment(1);
            tracing::warn!(
                topic = %partition.topic(), partition = %partition.id(), %offset,
                "truncated the log before a corrupt batch; fetching it again from the leader"
            );
            table.look_again_at(std::slice::from_ref(partition));
        }
        // Its leader changes; the next look sees.
        Ok(Ok(false)) | Err(_) => {}
        Ok(Err(error)) => tracing::error!(%error, "can't truncate the log before a corrupt batch; retrying"),
    }
}
