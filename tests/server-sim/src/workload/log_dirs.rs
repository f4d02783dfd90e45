//! An administrator who moves replicas between a broker's log directories.

use std::collections::BTreeSet;

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use loggos_protocol::kafka::messages::describe_log_dirs_response::DescribeLogDirsResult;
use loggos_protocol::kafka::messages::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest};

use super::connection::Connection;
use super::text;
use crate::kernel::agenda::Host;
use crate::plan::TopicPlan;
use crate::world::World;

/// A request that closely follows another may redirect or cancel its move.
pub async fn run(world: &World, topic: &TopicPlan) {
    loop {
        world.pause(0..world.pick(&[30, 1_000, 3_000])).await;
        move_replica(world, topic).await;
    }
}

pub async fn move_replica(world: &World, topic: &TopicPlan) -> Option<()> {
    let mut connection = Connection::to_any(world);
    let broker = connection.broker;
    let number = world.draw(0..topic.partitions);
    let target = world.pick(&world.log_dirs(broker));
    world.note(format_args!("{}-{number} moves to {target} of server-{broker}", topic.name));

    let moved = AlterReplicaLogDirTopic::default().with_name(text(&topic.name)).with_partitions(vec![number]);
    let moved = AlterReplicaLogDir::default().with_path(text(target)).with_topics(vec![moved]);
    let response = connection.call(2, &AlterReplicaLogDirsRequest::default().with_dirs(vec![moved])).await?;

    let error = ErrorCode::new(response.results[0].partitions[0].error_code);
    world.reach(format_args!("AlterReplicaLogDirs: {error}"));
    Some(())
}

/// A broker's log directories, if all are online.
pub async fn online(world: &World, broker: Host) -> Option<Vec<DescribeLogDirsResult>> {
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let directories = Connection::open(world, broker).call(4, &request).await?.results;

    let online = directories.iter().filter(|directory| directory.error_code == 0).count();
    (online == world.log_dirs(broker).len()).then_some(directories)
}

/// Has a result if no move is under way on a broker, and each of its replicas is in one directory.
pub async fn settled(world: &World, broker: Host) -> Option<()> {
    let directories = online(world, broker).await?;

    let mut replicas = BTreeSet::new();
    for topic in directories.iter().flat_map(|directory| &directory.topics) {
        for partition in &topic.partitions {
            let is_first_copy = replicas.insert((topic.name.as_str(), partition.partition_index));
            if partition.is_future_key || !is_first_copy {
                world.note(format_args!("server-{broker} still moves {:?}: {partition:?}", topic.name));
                return None;
            }
        }
    }
    Some(())
}
