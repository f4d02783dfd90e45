//! A batch job that reads a partition's history, and a log shipper that writes to it meanwhile.

use std::time::Duration;

use loggos_protocol::batch::Compression;

use super::batches::Batches;
use super::session::{Session, Target};
use super::{consumer, steady};
use crate::oracle::PartitionId;
use crate::world::World;

/// Fetches the first MiB from the partition's leader again and again. The oracle sees no response.
pub async fn read(world: &World, partition: PartitionId, number: u32) {
    let mut session = Session::new(world, format!("backfill-{number}"));
    let target = Target::Leader(partition);

    loop {
        let route = session.route(target).await;
        let request = steady::fetch_request(partition, 0, route.leader_epoch);
        let response = session.call_once(route.broker, consumer::VERSION, &request).await;

        let records = response.and_then(|mut response| response.responses.pop()?.partitions.pop()?.records);
        if records.is_none_or(|records| records.is_empty()) {
            session.back_off(target).await;
        }
    }
}

/// Writes with `acks=1` at a steady rate, until a time. Returns the longest wait for an acknowledgement.
pub async fn write(
    world: &World,
    partition: PartitionId,
    bytes_per_second: u32,
    until: Duration,
) -> Duration {
    let mut session = Session::new(world, "shipper".to_owned());
    let mut batches = Batches::new(world, &world.plan.topics[0], partition);
    batches.acks = 1;
    batches.is_bulk = true;
    batches.compression = Compression::None;

    let mut longest_wait = Duration::ZERO;
    while world.now() < until {
        let batch = batches.next();
        let began = world.now();
        let result = steady::send(&mut session, &batches, &batch).await;
        assert_eq!(result, Ok(()), "{} has failed", session.name);
        longest_wait = longest_wait.max(world.now() - began);

        let next = began + Duration::from_secs(batch.len() as u64) / bytes_per_second;
        world.sleep(next.min(until).saturating_sub(world.now())).await;
    }
    longest_wait
}
