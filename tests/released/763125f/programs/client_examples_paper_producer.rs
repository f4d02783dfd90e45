//! The producer of "Kafka: a Distributed Messaging System for Log Processing" (2011, §3): a message in a set,
//! sent to a topic.
//!
//! `cargo run --example paper_producer -- 127.0.0.1:9092`

use loggos_client::{ClientError, Message, MessageSet, Producer, ProducerConfig};

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let bootstrap = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9092".to_owned());
    let producer = Producer::new(ProducerConfig::new(&bootstrap));
    let message = Message::of("test message str");
    let set = MessageSet::new([message]);
    producer.send("topic1", set).await?.await?;
    producer.close().await
}
