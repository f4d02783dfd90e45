use loggos_client::{ConsumerError, ShareConfig, ShareConsumer};

async fn work(send_mail: impl AsyncFn(&[u8]) -> bool) -> Result<(), ConsumerError> {
    let consumer = ShareConsumer::new(ShareConfig::new("a:9092", "mailers"), ["mails"]);
    loop {
        let mail = consumer.recv().await?;
        if send_mail(mail.payload()).await { mail.accept() } else { mail.release() }.await?;
    }
}
