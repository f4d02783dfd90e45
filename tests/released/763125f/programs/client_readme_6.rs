use loggos_client::GroupConsumer;

async fn stop(consumer: GroupConsumer) {
    if let Err(error) = consumer.close_within(std::time::Duration::from_secs(20)).await {
        // the last commit of orders-0 at offset 72 (...) took longer than 20000 ms
        eprintln!("{error}");
    }
}
