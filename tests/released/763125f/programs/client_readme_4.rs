use loggos_client::{ConsumerError, GroupConsumer, Offsets, Received};

async fn done(consumer: &GroupConsumer, record: &Received) -> Result<(), ConsumerError> {
    let next = (record.partition.clone(), record.offset().next());
    consumer.commit_offsets(Offsets::from([next])).await
}
