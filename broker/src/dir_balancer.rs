//! Relieves a nearly full log directory by moving replicas to the broker's other directories, one at a time.
//! The cluster's balancer can't do this, because it sees only the sum of a broker's disks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_planner::Disk;
use loggos_protocol::kafka::disk_health::DiskState;
use tokio::time::{Instant, sleep};

use crate::config::BalanceMode;
use crate::log_dirs::relief::{self, LogDirUsage};
use crate::log_dirs::{OnlineDirectory, ReplicaKey};
use crate::partition::ReplicaManager;

/// The pause before each decision, which leaves time to measure the space that the last move has freed.
const INTERVAL: Duration = Duration::from_secs(10);
const MOVE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a replica is not chosen again after an attempt to move it, whether or not the move succeeded.
const COOLDOWN: Duration = Duration::from_secs(3600);

pub(crate) async fn run(table: Arc<ReplicaManager>) {
    let dirs = &table.dirs().open;
    let mut recent: BTreeMap<ReplicaKey, Instant> = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        recent.retain(|_, ended| ended.elapsed() < COOLDOWN);

        // Wait for moves in progress to end, because they take space that no measurement shows yet.
        let has_moves = dirs.iter().any(|dir| !table.moves_to(dir).is_empty());
        if !is_enabled(&table) || has_moves || !dirs.iter().any(|dir| is_nearly_full(dir)) {
            continue;
        }

        let usages = Vec::from_iter(dirs.iter().filter_map(|dir| usage(&table, dir, &recent)));
        if let Some((key, target)) = relief::next_move(&usages) {
            move_replica(&table, key, &dirs[target]).await;
            recent.insert(key, Instant::now());
        }
    }
}

/// Requests a move and waits until it ends. Cancels the move if it would stall, or would only fill the target
/// disk.
async fn move_replica(table: &ReplicaManager, key: ReplicaKey, target: &OnlineDirectory) {
    let Some(partition) = table.get_by_id(key.0, key.1) else { return };
    tracing::info!(log = %partition.log().id(), dir = target.name, "moving a replica off a nearly full disk");
    table.request_move(key, target);

    while table.moves_to(target).iter().any(|(moving, _)| *moving == key) {
        let may_continue = is_enabled(table)
            && table.may_move(&partition)
            && may_receive(table, target)
            && !is_nearly_full(target);
        if !may_continue {
            // Cancel the move. If the copy has caught up and is already replacing the source log, the move
            // still completes.
            table.update_move(key, target, None);
        }
        sleep(MOVE_CHECK_INTERVAL).await;
    }
}

fn usage(
    table: &ReplicaManager,
    dir: &OnlineDirectory,
    recent: &BTreeMap<ReplicaKey, Instant>,
) -> Option<LogDirUsage<ReplicaKey>> {
    if matches!(dir.state(), DiskState::Hung | DiskState::Failed) {
        return None;
    }

    let mut partitions = table.all_in(dir);
    partitions.retain(|partition| !recent.contains_key(&partition.key()) && table.may_move(partition));
    let replicas = partitions.iter().map(|partition| (partition.key(), partition.log().size())).collect();
    Some(LogDirUsage { index: dir.index, disk: disk(dir)?, may_receive: may_receive(table, dir), replicas })
}

fn is_enabled(table: &ReplicaManager) -> bool {
    !matches!(table.configs().loggos_balance_mode, BalanceMode::Off)
}

fn may_receive(table: &ReplicaManager, dir: &OnlineDirectory) -> bool {
    !dir.state().is_sick() && !dir.is_cordoned(&table.configs())
}

fn is_nearly_full(dir: &OnlineDirectory) -> bool {
    disk(dir).is_some_and(Disk::is_nearly_full)
}

fn disk(dir: &OnlineDirectory) -> Option<Disk> {
    dir.space().map(|space| Disk { total_bytes: space.total, available_bytes: space.available })
}
