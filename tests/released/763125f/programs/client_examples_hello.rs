//! The Rust program of docs/guides/start.md. `tests/examples/getting_started.rs` compares and runs it.

#![allow(clippy::print_stdout, reason = "an example shows what it does")]

use loggos_client::{AnyError, GroupConfig, GroupConsumer, Message, OffsetReset};
use loggos_client::{Producer, ProducerConfig, Subscription};

#[tokio::main]
async fn main() -> Result<(), AnyError> {
    println!("{}", greet("127.0.0.1:9092").await?);
    Ok(())
}

pub async fn greet(bootstrap: &str) -> Result<String, AnyError> {
    let producer = Producer::new(ProducerConfig::new(bootstrap));
    producer.send_one("greetings", Message::of("hello")).await?;

    let mut config = GroupConfig::new(bootstrap, "rust");
    config.reset = OffsetReset::Earliest;
    let mut consumer = GroupConsumer::new(config);
    consumer.subscribe(Subscription::topics(["greetings"])).await?;
    let record = consumer.recv().await?;
    let greeting = String::from_utf8_lossy(record.payload()).into_owned();

    consumer.commit().await?;
    consumer.close().await?;
    Ok(greeting)
}
