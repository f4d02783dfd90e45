//! The reasons that `/readyz/in-sync` and `/readyz/can-stop` give, from a server's coordinator and broker.

use loggos_broker::{BrokerHandle, PartitionsAtRisk, ReplicaSync, StopCheck};
use loggos_coordinator::{EnsembleStatus, Operator, QuorumRisk};
use loggos_runtime::http::{NotReady, StopObstacle};

/// Why the ensemble can't count on this server's vote while another server restarts.
pub fn coordinator_behind(status: &EnsembleStatus) -> Option<NotReady> {
    let members = || status.members.iter();
    let own = members().find(|member| member.server == status.server);
    let is_replacement = own.is_some_and(|own| {
        matches!(own.role, "learner" | "aspirant")
            && members().any(|other| other.peer == own.peer && matches!(other.role, "voter" | "witness"))
    });
    let reason = match status.mode {
        // It has no vote to lose.
        "removed" => return None,
        _ if status.leader == 0 => "the coordination server knows no leader",
        _ if status.uncertain => "the coordination server restores its votes",
        _ if own.is_none() || is_replacement => "the coordination server has not taken up its vote yet",
        _ if status.reconfiguring => "a change of the ensemble's members is in progress",
        _ if !status.in_sync => "the coordination server has not caught up with its leader",
        _ => return None,
    };
    Some(NotReady::because(reason))
}

pub fn broker_behind(broker: &BrokerHandle) -> Option<NotReady> {
    match broker.replica_sync() {
        ReplicaSync::InSync if broker.has_lease() => None,
        ReplicaSync::Behind { count, partitions } => {
            let replicas = if count == 1 { "replica is" } else { "replicas are" };
            Some(NotReady { reason: format!("{count} {replicas} not in sync"), details: partitions })
        }
        ReplicaSync::Recovering(count) => Some(NotReady {
            reason: format!("{count} of the logs are not recovered yet"),
            details: String::new(),
        }),
        _ => Some(NotReady::because("the broker's registration is not confirmed")),
    }
}

/// What would stop with a server that has these parts.
pub async fn stop_obstacles(coordinator: Option<Operator>, broker: Option<StopCheck>) -> Vec<StopObstacle> {
    let (quorum, partitions) = tokio::join!(quorum_obstacle(coordinator), partition_obstacles(broker));
    quorum.into_iter().chain(partitions).collect()
}

async fn quorum_obstacle(coordinator: Option<Operator>) -> Option<StopObstacle> {
    let risk = coordinator?.check_stop().await.err()?;
    let details = match &risk {
        QuorumRisk::TooFewVoters { out_of_sync, .. } => {
            out_of_sync.iter().map(|server| format!("server {server} is silent or behind")).collect()
        }
        QuorumRisk::Unknown | QuorumRisk::Reconfiguring | QuorumRisk::NeedsEveryVoter { .. } => Vec::new(),
    };
    Some(StopObstacle {
        why: NotReady { reason: risk.to_string(), details: details.join(", ") },
        is_lasting: matches!(risk, QuorumRisk::NeedsEveryVoter { .. }),
    })
}

async fn partition_obstacles(broker: Option<StopCheck>) -> Vec<StopObstacle> {
    let Some(broker) = broker else { return Vec::new() };
    let obstacle = |PartitionsAtRisk { count, names, is_lasting }| {
        let partitions = if count == 1 { "partition" } else { "partitions" };
        let reason = format!("{count} {partitions} would have too few in-sync replicas");
        StopObstacle { why: NotReady { reason, details: names }, is_lasting }
    };
    broker.partitions_at_risk().await.into_iter().map(obstacle).collect()
}
