use loggos_client::{AnyError, GroupConfig, Message, Output, Pipeline, Received, Subscription};
use loggos_client::{TransactionalConfig, TransactionalConsumer, TransactionalProducer};

async fn shout(record: Received) -> Result<[Output; 1], AnyError> {
    Ok([Output::new("loud", Message::of(record.payload().to_ascii_uppercase()))])
}

async fn run(bootstrap: &str) -> Result<(), AnyError> {
    let producer = TransactionalProducer::init(TransactionalConfig::new(bootstrap, "shouter-1")).await?;
    let consumer = TransactionalConsumer::new(GroupConfig::new(bootstrap, "shouters"));
    let mut pipeline = Pipeline::start(consumer, Subscription::topics(["quiet"]), producer).await?;
    loop {
        pipeline.process(shout).await?;
    }
}
