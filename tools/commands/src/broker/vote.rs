//! Takes the combined server of a retiring broker out of the ensemble, through a coordination server's HTTP
//! port.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::IpAddr;
use std::time::Duration;

use loggos_client::Cluster;
use loggos_inspect::wire_text;
use loggos_protocol::address;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::internal::METADATA_TOPIC;
use loggos_protocol::kafka::messages::DescribeQuorumRequest;
use loggos_protocol::kafka::messages::describe_quorum_request::{PartitionData, TopicData};
use loggos_protocol::registry::path::BROKER_SERVERS;
use loggos_runtime::credentials::{Access, Credentials};
use loggos_runtime::terminal;
use tokio::time::{Instant, sleep, timeout};

use super::handover::{Handover, Member, Membership, Refusal};
use crate::ensemble::call;
use crate::http::{self, Server};
use crate::{Failure, registry_access};

/// How long a server that may not exist has to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a refusal must hold. A new leader or a new learner needs a moment to report.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long elections and other changes may delay the handover.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A coordination server's client address, as the brokers know it.
struct ClientAddress {
    server: i32,
    host: String,
    port: u16,
}

/// The cluster's ensemble, at the HTTP port of one of its servers.
pub struct Ensemble(Server);

impl Ensemble {
    /// Finds an HTTP port of the ensemble. `None` if none responds, and `broker` is no combined server.
    pub async fn of_broker(
        cluster: &Cluster,
        broker: BrokerId,
        http: Option<String>,
        credentials: &Credentials,
        access: &Access,
    ) -> Result<Option<Self>, Failure> {
        let servers = client_addresses(cluster).await?;

        let mut problems = Vec::new();
        for address in http.map_or_else(|| default_addresses(cluster, access), |given| vec![given]) {
            let ensemble = Self(Server::new(Some(address.clone()), credentials.clone()));
            match timeout(PROBE_TIMEOUT, ensemble.membership()).await {
                Ok(Ok(membership)) if is_same_ensemble(&membership, &servers) => return Ok(Some(ensemble)),
                Ok(Ok(_)) => problems.push(format!("{address} is not a server of this cluster")),
                Ok(Err(Failure::Failed(why))) => problems.push(why),
                Ok(Err(failure)) => return Err(failure),
                Err(_) => problems.push(format!("{address} didn't respond")),
            }
        }

        if let Ok(Some(false)) = timeout(2 * PROBE_TIMEOUT, is_combined(broker, &servers, access)).await {
            return Ok(None);
        }
        let message = format!(
            "broker {broker} may have a vote to hand on. Run this on a server, or name a coordination server's HTTP \
             port with --http; for a broker that was started with --coordinator, pass --broker-only"
        );
        Err(Failure::Listed(message, problems))
    }

    async fn membership(&self) -> Result<Membership, Failure> {
        let status = call(&self.0, "GET", "status").await?;
        serde_json::from_value(status)
            .map_err(|error| Failure::Failed(format!("--http: unexpected status: {error}")))
    }

    /// Fails if the server of `broker` could not leave now.
    pub async fn check_handover(
        &self,
        broker: BrokerId,
        retiring: &BTreeSet<BrokerId>,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + CHECK_TIMEOUT;
        loop {
            let membership = self.membership().await?;
            let Some(leaving) = leaving_member(&membership, broker)? else { return Ok(()) };
            match membership.plan(leaving, retiring) {
                Ok(_) => return Ok(()),
                Err(refusal) if Instant::now() >= deadline => return Err(refused(broker, leaving, &refusal)),
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Removes the server of `broker`, and returns once the ensemble no longer needs it.
    pub async fn hand_over(&self, broker: BrokerId, retiring: &BTreeSet<BrokerId>) -> Result<(), Failure> {
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        loop {
            // A change whose response is lost may still happen, so each attempt begins with the members.
            let failure = match self.advance(broker, retiring).await {
                Ok(true) => return Ok(()),
                Ok(false) => Failure::failed(
                    "the change of the coordinator's members has not completed; repeat this command",
                ),
                Err(failure @ Failure::Failed(_)) => failure,
                Err(failure) => return Err(failure),
            };

            if Instant::now() >= deadline {
                return Err(failure);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Takes the next step, and returns whether none was left.
    async fn advance(&self, broker: BrokerId, retiring: &BTreeSet<BrokerId>) -> Result<bool, Failure> {
        let membership = self.membership().await?;
        // Until a change has completed, the previous voters' majority is still needed.
        if membership.reconfiguring {
            return Ok(false);
        }
        let Some(leaving) = leaving_member(&membership, broker)? else { return Ok(true) };

        let handover =
            membership.plan(leaving, retiring).map_err(|refusal| refused(broker, leaving, &refusal))?;
        let old = leaving.server;
        let (path, consequence) = match handover {
            Handover::Remove => (format!("remove?servers={old}"), String::new()),
            Handover::Promote(new) => {
                (format!("voters?add={new}&remove={old}"), format!(" Server {new} votes in its place."))
            }
            Handover::Demote(spare) => (
                format!("remove?servers={old}&demote={spare}"),
                format!(" Server {spare} is now a spare, so that the number of voters stays odd."),
            ),
        };

        // The leader refuses a change that would leave no live majority, whatever this plan has seen.
        call(&self.0, "POST", &path).await?;
        writeln!(terminal::stdout(), "Server {old} has left the coordinator.{consequence}")?;
        Ok(false)
    }
}

/// The member that runs `broker`, unless it has been removed.
fn leaving_member(membership: &Membership, broker: BrokerId) -> Result<Option<&Member>, Failure> {
    let member = membership.server_of(broker);
    if membership.mode != "removed" {
        return Ok(member);
    }

    // A removed server's list is as old as its removal, and may still have itself.
    match member {
        Some(other) if other.server != membership.server => Err(Failure::Usage(format!(
            "server {} has left the coordinator; name another with --http",
            membership.server
        ))),
        _ => Ok(None),
    }
}

fn refused(broker: BrokerId, leaving: &Member, refusal: &Refusal) -> Failure {
    Failure::Failed(format!(
        "broker {broker} can't retire, because its server {} votes: {refusal}",
        leaving.server
    ))
}

/// The HTTP ports to try. A server's is on loopback by default, so this machine's comes last.
fn default_addresses(cluster: &Cluster, access: &Access) -> Vec<String> {
    let of_bootstrap =
        cluster.config().bootstrap.iter().map(|one| address::with_port(one, http::DEFAULT_PORT));
    let local = address::join("127.0.0.1", http::DEFAULT_PORT);

    let mut addresses = Vec::from_iter(access.local_address("http"));
    for address in of_bootstrap.chain([local]) {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

async fn client_addresses(cluster: &Cluster) -> Result<Vec<ClientAddress>, Failure> {
    let log = TopicData::default()
        .with_topic_name(wire_text(METADATA_TOPIC))
        .with_partitions(vec![PartitionData::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![log]);
    let response = cluster.any().await?.call(&request, cluster.config().request_timeout).await?;

    let mut addresses = Vec::new();
    for node in &response.nodes {
        for listener in &node.listeners {
            addresses.push(ClientAddress {
                server: node.node_id.0,
                host: listener.host.to_string(),
                port: listener.port,
            });
        }
    }
    if addresses.is_empty() {
        return Err(Failure::failed(
            "the brokers can't describe their coordination servers; see `loggos doctor`",
        ));
    }
    Ok(addresses)
}

/// Whether `membership` has the servers that the brokers use. Another cluster may have the same broker ids,
/// and must not lose a voter.
fn is_same_ensemble(membership: &Membership, servers: &[ClientAddress]) -> bool {
    let is_member = |known: &ClientAddress| {
        let member = membership.members.iter().find(|member| i32::from(member.server) == known.server);
        let Some((host, port)) = member.and_then(|member| address::split(&member.client)) else {
            return false;
        };

        let host = address::without_brackets(host);
        let is_wildcard =
            host.is_empty() || host.parse().is_ok_and(|address: IpAddr| address.is_unspecified());
        // Brokers know a lone server by the address that they were given, not by the one that it advertises.
        port == known.port && (host == known.host || is_wildcard || servers.len() == 1)
    };
    servers.iter().all(is_member)
}

/// Whether `broker` last ran in a combined server; `None` if the registry can't be read.
async fn is_combined(broker: BrokerId, servers: &[ClientAddress], access: &Access) -> Option<bool> {
    let addresses: Vec<String> =
        servers.iter().map(|server| address::join(&server.host, server.port)).collect();
    let registry = registry_access::connect(&addresses.join(","), PROBE_TIMEOUT, None, access).await.ok()?;

    let node = registry.session().get_latest(&format!("{BROKER_SERVERS}/{broker}")).await.ok()?;
    Some(node.is_some())
}
