//! The reasons that `/readyz` and its subpaths give, from a server's coordinator and broker.

use loggos_broker::{BrokerHandle, PartitionsAtRisk, ReplicaSync, StopCheck, StopRisk};
use loggos_coordinator::{EnsembleStatus, Operator, QuorumRisk, ServerMode};
use loggos_runtime::http::{NotReady, StopObstacle};

/// Why a sole voter is not ready while [`is_split`] holds.
pub const SPLIT: &str = "a server in --servers belongs to another cluster, so this one runs alone; `loggos doctor` \
    names it. Choose the cluster to keep. Stop all other servers, move their data, log and journal directories \
    aside, and start them again, in a secured cluster with its --secret. Or correct or remove --servers";

/// Whether this server is a cluster of its own beside another, although `--servers` lists both. Records would
/// get one replica, in whichever cluster a client reaches. A larger ensemble replicates, and stays ready.
pub fn is_split(status: &EnsembleStatus) -> bool {
    let mut voters = status.members.iter().filter(|member| member.votes());
    !status.in_other_ensembles.is_empty() && voters.all(|voter| voter.server == status.server)
}

/// Why the ensemble can't count on this server's vote while another server restarts.
pub fn coordinator_behind(status: &EnsembleStatus) -> Option<NotReady> {
    let members = || status.members.iter();
    let own = members().find(|member| member.server == status.server);
    let is_replacement =
        own.is_some_and(|own| !own.votes() && members().any(|other| other.peer == own.peer && other.votes()));
    let reason = match status.mode {
        // It has no vote to lose.
        ServerMode::Removed => return None,
        _ if status.leader == 0 => "the coordination server knows no leader",
        _ if status.uncertain => "the coordination server restores its votes",
        _ if own.is_none() || is_replacement => "the coordination server has not taken up its vote yet",
        _ if status.reconfiguring => "a change of the coordinator's members is in progress",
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
    let links = broker.as_ref().and_then(link_obstacle);
    let (quorum, partitions) =
        tokio::join!(quorum_obstacle(coordinator.clone()), partition_obstacles(broker));
    let status = match coordinator {
        Some(coordinator) => coordinator.status().await,
        None => None,
    };
    let network = status.and_then(|status| network_obstacle(&status, quorum.is_some()));
    links.into_iter().chain(quorum).chain(network).chain(partitions).collect()
}

fn link_obstacle(broker: &StopCheck) -> Option<StopObstacle> {
    let links = broker.bad_links_between_others();
    let first = links.first()?;
    let reason = match links.len() {
        1 => "the link between two other brokers is bad".to_owned(),
        count => format!("{count} links between other brokers are bad"),
    };
    Some(StopObstacle { why: NotReady { reason, details: first.to_string() }, is_lasting: false })
}

/// The closed ports and slow lookups, if one is between two voters that would remain. They are also named
/// beside a risk to the quorum, which they may explain.
fn network_obstacle(status: &EnsembleStatus, is_quorum_at_risk: bool) -> Option<StopObstacle> {
    let remains = |server: i32| {
        let mut voters = status.members.iter().filter(|member| member.votes());
        server != i32::from(status.server) && voters.any(|voter| i32::from(voter.server) == server)
    };

    let mut is_obstacle = is_quorum_at_risk;
    let mut details = Vec::new();
    for (server, problems) in &status.network_problems {
        for problem in problems {
            is_obstacle |= remains(i32::from(*server)) && remains(problem.target);
            details.push(format!("server {server} {problem}"));
        }
    }
    if !is_obstacle || details.is_empty() {
        return None;
    }

    let reason = "the coordination servers have a closed port or slow DNS lookups between them".to_owned();
    Some(StopObstacle { why: NotReady { reason, details: details.join("; ") }, is_lasting: false })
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
    let obstacle = |PartitionsAtRisk { count, names, risk }| {
        let partitions = if count == 1 { "partition" } else { "partitions" };
        let reason = match risk {
            StopRisk::LosesRecords => {
                format!(
                    "{count} {partitions} would lose acknowledged records, which the silent followers lack"
                )
            }
            StopRisk::TooFewInSync | StopRisk::NoneToSpare => {
                format!("{count} {partitions} would have too few in-sync replicas")
            }
        };
        StopObstacle { why: NotReady { reason, details: names }, is_lasting: risk == StopRisk::NoneToSpare }
    };
    broker.partitions_at_risk().await.into_iter().map(obstacle).collect()
}
