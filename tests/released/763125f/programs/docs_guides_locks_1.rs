use std::time::Duration;
use loggos_client::lock::{LockError, LockOptions, LockService, Mode};

#[tokio::main]
async fn main() -> Result<(), LockError> {
    let service = LockService::connect("127.0.0.1:2181", LockOptions::default()).await?;
    let held = service.lock("/locks/billing")?.acquire(Mode::Exclusive, b"host-1", Duration::from_secs(30)).await?;
    println!("send this with every write: {}", held.sequencer());
    held.release().await;
    Ok(())
}
