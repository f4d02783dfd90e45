//! Fetches with a right and a wrong last epoch. A leader validates a consumer's position as it does a
//! follower's, and faults seldom leave a follower whose log differs only in its last epoch.

use loggos_protocol::batch;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_request::FetchPartition;

use super::cursor::EARLIEST;
use super::{consumer, producer};
use crate::oracle::PartitionId;
use crate::plan::TopicPlan;
use crate::world::World;

/// Checks the position after a drawn record. No fault may be under way.
pub async fn probe(world: &World, topic: &TopicPlan, partition: PartitionId) -> Option<()> {
    // The record gets a successor, so that a fetch which is served has records.
    producer::write_one(world, topic, partition).await;
    let (cursor, mut leader) = consumer::seek(world, topic, partition, EARLIEST).await?;
    let Some(end) = world.oracle().binding(partition).map(|history| history.end()) else { return Some(()) };
    let leader_epoch = cursor.leader_epoch?;
    let at =
        |offset| FetchPartition::default().with_current_leader_epoch(leader_epoch).with_fetch_offset(offset);

    let drawn = world.draw(cursor.position..end.max(cursor.position + 1));
    let fetched = consumer::fetch_once(&mut leader, partition, at(drawn)).await?;
    let batch = batch::split(fetched.records?).next()?.unwrap();
    let position = batch::records(&batch).unwrap().next()?.unwrap().offset.raw() + 1;
    let epoch = batch.header.leader_epoch.raw();

    // The earlier epoch ends before the position. The unknown one differs from the log only by its number.
    let claims = [("the right", epoch), ("an earlier", epoch - 1), ("an unknown", leader_epoch + 1)];
    for (kind, claimed) in claims.into_iter().filter(|(_, claimed)| *claimed >= 0) {
        let request = at(position).with_last_fetched_epoch(claimed);
        let fetched = consumer::fetch_once(&mut leader, partition, request).await?;
        let error = ErrorCode::new(fetched.error_code);
        if error == ErrorCode::OFFSET_OUT_OF_RANGE && claimed < epoch {
            // The log begins with a later epoch.
            continue;
        }

        // A position at the log start has no record to compare with, and a read of the tier may be pending.
        let diverges = fetched.diverging_epoch.end_offset >= 0;
        let is_served = fetched.records.is_some_and(|records| !records.is_empty());
        if !error.is_none() || position <= fetched.log_start_offset || !(diverges || is_served) {
            return None;
        }

        assert_eq!(
            diverges,
            claimed != epoch,
            "{}-{}: divergence at {position} with last epoch {claimed}, after a record of {epoch}",
            topic.name,
            partition.1
        );
        world.reach(format_args!("divergence: {kind} epoch"));
    }
    Some(())
}
