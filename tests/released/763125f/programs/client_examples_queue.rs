//! Works off the topic `jobs` as a queue, with up to eight jobs at a time.
//!
//! `cargo run --example queue -- 127.0.0.1:9092`

#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use loggos_client::{AcquireMode, AnyError, ShareConfig, ShareConsumer};

#[tokio::main]
async fn main() -> Result<(), AnyError> {
    let bootstrap = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9092".to_owned());
    let mut config = ShareConfig::new(&bootstrap, "workers");
    (config.acquire_mode, config.max_records) = (AcquireMode::RecordLimit, 1);
    let consumer = ShareConsumer::new(config, ["jobs"]);
    let workers = futures::future::try_join_all((0..8).map(|_| work(&consumer)));
    tokio::select! {
        failed = workers => drop(failed?),
        _ = tokio::signal::ctrl_c() => {}
    }
    Ok(consumer.close().await?)
}

async fn work(consumer: &ShareConsumer) -> Result<(), AnyError> {
    loop {
        let job = consumer.recv().await?;
        let confirmation = match std::str::from_utf8(job.payload()) {
            Ok(text) => {
                println!("attempt {}: {text}", job.delivery_count());
                job.accept()
            }
            Err(_) => job.reject(),
        };
        if let Err(error) = confirmation.await {
            println!("this job may come again: {error}");
        }
    }
}
