use loggos_client::{ConsumerError, GroupConsumer, Revocation};

async fn commit_on_revoke(consumer: &GroupConsumer) -> Result<(), ConsumerError> {
    let handle = consumer.handle();
    let hook = move |revocation: Revocation| {
        let handle = handle.clone();
        async move {
            if !revocation.is_lost && let Err(error) = handle.commit().await {
                eprintln!("some records will be read again: {error}");
            }
        }
    };
    consumer.on_revoke(hook).await
}
