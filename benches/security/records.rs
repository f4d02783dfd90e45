//! Records of 1 KiB through one partition, over the plain listener and over SASL_SSL.

use std::time::Duration;

use loggos_benches::table::Figures;
use loggos_client::{
    ConsumerConfig, Message, OffsetSpec, Producer, ProducerConfig, Reader, Security, SimpleConsumer,
    TopicName,
};

use crate::secured::{Outcome, Secured};

pub async fn throughput(broker: &Secured, count: usize, figures: &mut Figures) -> Outcome<()> {
    let plain = ("PLAINTEXT", &broker.broker.bootstrap, Security::plaintext());
    for (name, address, security) in [plain, ("SASL_SSL", &broker.p256, broker.scram())] {
        let producer = Producer::with_security(ProducerConfig::new(address), security.clone());
        let consumer = SimpleConsumer::with_security(ConsumerConfig::new(address), security);
        let topic = TopicName::from(format!("bench-{name}").as_str());
        // Warms a JVM up.
        produce(&producer, &topic, count).await?;
        consume(&consumer, &topic, count).await?;
        let produced = broker.cost(produce(&producer, &topic, count)).await?;
        let consumed = broker.cost(consume(&consumer, &topic, 2 * count)).await?;
        for (action, cost, records) in [("produce", produced, count), ("consume", consumed, 2 * count)] {
            figures.note(format!("{action}, {name}: records/s"), records as f64 / cost.elapsed);
            figures.note(
                format!("{action}, {name}: broker CPU per record, µs"),
                cost.broker_cpu * 1e6 / records as f64,
            );
        }
    }
    Ok(())
}

async fn produce(producer: &Producer, topic: &TopicName, count: usize) -> Outcome<()> {
    let message = Message::of(vec![b'x'; 1024]);
    let mut deliveries = Vec::with_capacity(count);
    for _ in 0..count {
        deliveries.push(producer.queue(topic, None, &message).await?);
    }
    for delivery in deliveries {
        delivery.await?;
    }
    Ok(())
}

async fn consume(consumer: &SimpleConsumer, topic: &TopicName, count: usize) -> Outcome<()> {
    let mut reader = Reader::of_topic(consumer.clone(), topic, OffsetSpec::Earliest).await?;
    let mut read = 0;
    while read < count {
        let fetched = reader.poll(Duration::from_secs(1)).await?;
        read += fetched.iter().map(|(_, batch)| batch.records.len()).sum::<usize>();
    }
    Ok(())
}
