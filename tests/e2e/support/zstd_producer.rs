//! Writes batches in zstd with our client, because the librdkafka that the tests link lacks that codec.

use loggos_client::{Compression, Message, Producer, ProducerConfig, TopicName};

/// Sends the messages in batches of a few dozen small records, and waits for their acknowledgements.
pub fn produce(bootstrap: &str, topic: &str, messages: impl IntoIterator<Item = Message>) {
    let mut config = ProducerConfig::new(bootstrap);
    config.compression = Compression::Zstd;
    config.batch_bytes = 2_000;
    config.max_request_bytes = 3_000_000;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let (producer, topic) = (Producer::new(config), TopicName::from(topic));
        let mut deliveries = Vec::new();
        for message in messages {
            deliveries.push(producer.queue(&topic, None, message).await.expect("queued"));
        }

        for delivery in deliveries {
            delivery.await.expect("delivered");
        }
    });
}
