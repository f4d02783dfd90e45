use loggos_client::{AnyError, GroupConfig, GroupConsumer, Message, OffsetReset};
use loggos_client::{Producer, ProducerConfig, Subscription};

#[tokio::main]
async fn main() -> Result<(), AnyError> {
    let bootstrap = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9092".to_owned());
    let producer = Producer::new(ProducerConfig::new(&bootstrap));
    let order = Message::of("two pairs of sandals").with_key("customer 7");
    let written = producer.send_one("orders", order).await?;
    println!("written to partition {} at offset {}", written.partition, written.offset);

    let mut config = GroupConfig::new(&bootstrap, "shipping");
    config.reset = OffsetReset::Earliest;
    let mut consumer = GroupConsumer::new(config);
    consumer.subscribe(Subscription::topics(["orders"])).await?;
    let order = consumer.recv().await?;
    println!("{}", String::from_utf8_lossy(order.payload()));
    consumer.commit().await?;
    Ok(consumer.close().await?)
}
