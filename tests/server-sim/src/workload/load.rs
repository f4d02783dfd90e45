//! A bulk load: large batches, as many in flight as a producer may have.

use loggos_protocol::batch::Compression;

use super::batches::new_identity;
use super::producer::{IN_FLIGHT_MAX, Producer};
use crate::differences::BALLAST_BYTES;
use crate::plan::{Load, TopicPlan};
use crate::world::World;

pub async fn run(world: &World, load: Load) {
    let topic = world.plan.topics[0].of_load();
    let (mut bytes_left, burst_bytes): (usize, usize) = match load {
        Load::Bursts => (8 << 20, 1 << 20),
        Load::Heavy => (180 << 20, 180 << 20),
    };

    while bytes_left > 0 {
        world.pause(0..1_500).await;
        let mut producer = bulk_producer(world, &topic).await;

        while producer.bytes < burst_bytes.min(bytes_left) && producer.produce(IN_FLIGHT_MAX).await.is_ok() {
            world.reach("load: five batches");
        }
        bytes_left = bytes_left.saturating_sub(producer.bytes);
    }
}

/// Gives a topic of one partition at least [`BALLAST_BYTES`].
pub async fn write_ballast(world: &World, topic: &TopicPlan) {
    let mut written = 0;
    while written < BALLAST_BYTES {
        let mut producer = bulk_producer(world, topic).await;
        if producer.produce(1).await.is_ok() {
            written += producer.bytes;
        }
    }
}

async fn bulk_producer<'a>(world: &'a World, topic: &'a TopicPlan) -> Producer<'a> {
    let partition = world.pick(&world.oracle().partitions_of(topic));

    let mut producer = Producer::new(world, topic, partition);
    producer.batches.is_bulk = true;
    producer.batches.compression = Compression::None;
    producer.batches.identity = new_identity(world).await;
    producer
}
