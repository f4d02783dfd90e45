//! Replaces tiered topics by their forks, which must keep all that the sources have promised.

use super::{admin, checks};
use crate::plan::TopicPlan;
use crate::world::{LIVENESS_TIMEOUT, World};

/// No client and no fault may be under way.
pub async fn replace_sources(world: &World) {
    // A fork ends before an open transaction, so it may lack later records.
    for source in world.plan.topics.iter().filter(|topic| topic.is_tiered && !topic.has_transactions) {
        // The clients may have stopped between a topic's deletion and its creation.
        if world.oracle().partitions_of(source).is_empty() {
            continue;
        }

        world.require("a fork", LIVENESS_TIMEOUT, replace(world, source)).await;
        checks::await_recovery(world).await;
        checks::read_everything(world).await;
        world.reach("fork: read back without its source");
    }
}

async fn replace(world: &World, source: &TopicPlan) {
    let fork = TopicPlan { name: format!("fork-of-{}", source.name), ..source.clone() };
    let id = admin::create_unchecked_topic(world, &fork, vec![("loggos.fork.of", source.name.clone())]).await;
    world.oracle().move_to_fork(source, id, &fork);

    world.retry(async || admin::delete_topic(world, source).await).await;
}
