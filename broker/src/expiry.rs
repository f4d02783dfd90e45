//! The periodic tasks that delete records by retention and expire idle producers.

use std::sync::Arc;

use loggos_registry::Registry;

use crate::log_dirs::OnlineDirectory;
use crate::partition::ReplicaManager;
use crate::{share_delivery, tasks};

pub(crate) async fn expire_records(
    table: Arc<ReplicaManager>,
    dir: Arc<OnlineDirectory>,
    registry: Registry,
) {
    loop {
        tokio::time::sleep(table.configs().log_retention_check_interval).await;
        let partitions = table.all_in(&dir);
        // Load the offsets from which share groups need records kept, and then apply retention only to the
        // partitions listed above. A partition that is added meanwhile has no such offsets yet, and could
        // lose records that a group needs.
        share_delivery::retention_holds::refresh(&registry, &table, &partitions).await;
        let table = Arc::clone(&table);
        let _ = tasks::spawn_blocking(move || table.expire(partitions)).await;
    }
}

pub(crate) async fn expire_producers(table: Arc<ReplicaManager>, dir: Arc<OnlineDirectory>) {
    loop {
        let configs = table.configs();
        let interval = configs.producer_id_expiration_check_interval;
        tokio::time::sleep(interval.min(configs.log_retention_check_interval)).await;
        let table = Arc::clone(&table);
        let dir = Arc::clone(&dir);
        let _ = tasks::spawn_blocking(move || table.expire_producers(&dir)).await;
    }
}
