fn main() {
use loggos_client::{PartitionId, Producer, ProducerConfig};

let producer = Producer::new(ProducerConfig::new("a:9092")).with_partitioner(|_topic, message, count| {
    message.key.as_ref()?.starts_with(b"urgent").then(|| PartitionId::new(count - 1))
});
}
