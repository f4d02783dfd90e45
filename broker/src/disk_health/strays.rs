//! Frees a full disk of the topics that were deleted while this broker was away.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::kafka::disk_health::DiskState;

use crate::controller::Admin;
use crate::log_dirs::Directory;
use crate::partition::Table;
use crate::tasks;

const PAUSE: Duration = Duration::from_secs(1);

/// Strays are normally kept, in case the registry has lost their topics. These can go, because the registry
/// lists their topic ids as deleted by a user, and a new topic of the same name has another id.
pub(crate) async fn free_deleted_strays(table: Arc<Table>, dir: Arc<Directory>, admin: Admin) {
    let mut health = dir.health.subscribe();
    while health.wait_for(|health| health.state == DiskState::Full).await.is_ok() {
        match admin.deleted_topics().await {
            Ok(deleted) => {
                let table = Arc::clone(&table);
                let dir = Arc::clone(&dir);
                let _ = tasks::spawn_blocking(move || table.delete_strays_of(&dir, &deleted)).await;
            }
            Err(error) => tracing::debug!(%error, "can't read the deleted topics; retrying"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}
