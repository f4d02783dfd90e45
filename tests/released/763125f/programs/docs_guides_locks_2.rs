use std::time::Duration;
use loggos_client::lock::{LockError, LockService};

async fn switch(service: &LockService, timeout: Duration) -> Result<(), LockError> {
    // Keep the cache, and clone it for other tasks.
    let mode = service.cache("/settings/mode");
    match mode.get(timeout).await? {
        None => mode.create(b"read-only", timeout).await?,
        Some(node) => _ = mode.set(b"read-only", Some(node.version), timeout).await?,
    }
    // From here on, no client reads the old value.
    mode.close().await;
    Ok(())
}
