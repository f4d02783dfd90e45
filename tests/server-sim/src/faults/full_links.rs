//! Readers of a backlog fill the servers' links. That is no fault, so the oracle keeps all its promises, also
//! that no record with `acks=1` is lost. No leader may move, and no transfer may start again.

use std::time::Duration;

use futures::future::{join, join_all};

use super::Faults;
use crate::full_link::FullLink;
use crate::kernel::agenda::Host;
use crate::oracle::{PartitionId, padding_in};
use crate::plan::TopicPlan;
use crate::workload::{backfill, checks, load, routing};
use crate::world::LIVENESS_TIMEOUT;

/// `acks=1` waits while all followers are silent, but they leave the ISR at `replica.lag.time.max.ms`.
const WAIT_MAX: Duration = Duration::from_secs(35);

impl Faults<'_> {
    /// The cluster must be founded, and have its topic.
    pub async fn live_through_full_links(&self, full_link: FullLink) {
        let world = self.world;
        let topic = &world.plan.topics[0];
        let partition = world.oracle().partitions_of(topic)[0];
        self.note_start();

        let backlog = TopicPlan { value_bytes: topic.of_ballast().value_bytes, ..topic.clone() };
        world.require("the backlog", LIVENESS_TIMEOUT, load::write_ballast(world, &backlog)).await;
        checks::await_recovery(world).await;

        let (leader, epoch) = self.leadership_of(partition).await;
        for follower in world.members().into_iter().filter(|host| *host != leader) {
            world.kernel().network.begin_capture((leader, follower));
        }

        let first_record = world.oracle().records.len();
        self.write_beside_readers(full_link, partition).await;
        checks::await_recovery(world).await;
        let captures = world.kernel().network.end_captures();
        let written: usize =
            world.oracle().records[first_record..].iter().filter_map(|sent| sent.padding).sum();

        // This comes first, so that no other failure hides a loss.
        checks::read_everything(world).await;
        let leadership = self.leadership_of(partition).await;
        assert_eq!(leadership, (leader, epoch), "a full link has changed the leader or its epoch");

        for ((_, follower), capture) in captures {
            let sent = padding_in(&capture);
            world.note(format_args!("server-{follower} was sent {sent} bytes for {written} of records"));
            assert!(
                sent <= written,
                "a transfer has started again: server-{follower} was sent {sent} bytes for {written} of records"
            );
        }
    }

    /// A partition's leader, and its epoch.
    async fn leadership_of(&self, id: PartitionId) -> (Host, i32) {
        let world = self.world;
        let found = world.retry(async || {
            let metadata = routing::any_metadata(world).await?;
            let partition = metadata.partition(id)?;
            Some((partition.leader?, partition.leader_epoch))
        });
        world.require("a leader", LIVENESS_TIMEOUT, found).await
    }

    async fn write_beside_readers(&self, full_link: FullLink, partition: PartitionId) {
        let world = self.world;
        world.reach(format_args!("full link: {:?} on {} servers", full_link.writes, world.plan.founders));
        for host in world.members() {
            world.kernel().network.limit_uplink(host, full_link.link_bytes_per_second());
        }

        let readers = (0..full_link.readers).map(|number| backfill::read(world, partition, number));
        let read = async {
            world.within(full_link.duration, join_all(readers)).await;
            world.note("the readers have ended");
            world.kernel().network.repair_all_links();
        };

        let until = world.now() + full_link.duration;
        let write = backfill::write(world, partition, full_link.written_bytes_per_second(), until);
        let timeout = full_link.duration + LIVENESS_TIMEOUT;
        let ((), longest) = world.require("the last write with acks=1", timeout, join(read, write)).await;

        eprintln!("{full_link:?} has the longest wait {longest:.1?}");
        world.reach(format_args!("full link: acks=1 has waited under {:2} s", longest.as_secs() + 1));
        assert!(longest < WAIT_MAX, "a write with acks=1 has waited for {longest:.1?}");
    }
}
