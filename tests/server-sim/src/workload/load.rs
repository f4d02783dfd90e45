//! A bulk load: large batches, as many in flight as a producer may have.

use loggos_protocol::batch::Compression;

use super::batches::new_identity;
use super::producer::{IN_FLIGHT_MAX, Producer};
use crate::plan::Load;
use crate::world::World;

pub async fn run(world: &World, load: Load) {
    let topic = world.plan.topics[0].of_load();
    let (mut bytes_left, burst_bytes): (usize, usize) = match load {
        Load::Bursts => (8 << 20, 1 << 20),
        Load::Heavy => (180 << 20, 180 << 20),
    };

    while bytes_left > 0 {
        world.pause(0..1_500).await;
        let partition = world.pick(&world.oracle().partitions_of(&topic));

        let mut producer = Producer::new(world, &topic, partition);
        producer.batches.is_bulk = true;
        producer.batches.compression = Compression::None;
        producer.batches.identity = new_identity(world).await;

        while producer.bytes < burst_bytes.min(bytes_left) && producer.produce(IN_FLIGHT_MAX).await.is_ok() {
            world.reach("load: five batches");
        }
        bytes_left = bytes_left.saturating_sub(producer.bytes);
    }
}
