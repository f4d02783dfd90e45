//! Takes the combined server of a retiring broker out of the ensemble, through a coordination server's HTTP
//! port.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use loggos_client::Cluster;
use loggos_coordinator::ServerMode;
use loggos_dial::timeout;
use loggos_inspect::wire_text;
use loggos_protocol::address;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::internal::METADATA_TOPIC;
use loggos_protocol::kafka::messages::DescribeQuorumRequest;
use loggos_protocol::kafka::messages::describe_quorum_request::{PartitionData, TopicData};
use loggos_protocol::registry::path::BROKER_SERVERS;
use loggos_runtime::credentials::Access;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::terminal;
use tokio::time::{Instant, sleep};

use super::handover::{Handover, Member, Membership, Refusal};
use crate::cluster_id::{self, Comparison};
use crate::ensemble::call;
use crate::http::{self, Endpoint};
use crate::{Failure, registry_access};

/// How long a server that may not exist has to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a refusal must hold. A new leader or a new learner needs a moment to report.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long elections and other changes may delay the handover.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The cluster's ensemble, at the HTTP port of one of its servers.
pub struct Ensemble(Endpoint);

impl Ensemble {
    /// Finds an HTTP port of the ensemble at which this command may remove the server of `broker`. `None` if
    /// there is none, and `broker` is no combined server.
    pub async fn of_broker(
        cluster: &Cluster,
        broker: BrokerId,
        http: Option<String>,
        bootstrap: &Bootstrap,
        access: &Access,
    ) -> Result<Option<Self>, Failure> {
        // The first address is that of --http, or that of a local command's own server.
        let is_first_chosen = http.is_some() || !bootstrap.names_cluster(access);
        let addresses = http.clone().map_or_else(|| default_addresses(cluster, access), |given| vec![given]);

        let mut problems = Vec::new();
        for (index, address) in addresses.iter().enumerate() {
            let probe = async {
                let endpoint = Endpoint::new(Some(address), bootstrap.http_access(http.as_deref())?).await;
                let ensemble = Self(endpoint.with_data_dir(bootstrap.credentials()).await);
                ensemble.check_port(address, cluster, broker, is_first_chosen && index == 0).await?;
                Ok::<_, Failure>(ensemble)
            };
            match timeout(PROBE_TIMEOUT, probe).await {
                Ok(Ok(ensemble)) => return Ok(Some(ensemble)),
                Ok(Err(Failure::Failed(why))) => problems.push(why),
                Ok(Err(failure)) => return Err(failure),
                Err(_) => problems.push(format!("{address} didn't respond")),
            }
        }

        let servers = client_addresses(cluster).await?;
        if let Ok(Some(false)) = timeout(2 * PROBE_TIMEOUT, is_combined(broker, &servers, access)).await {
            return Ok(None);
        }
        let message = format!(
            "broker {broker} may have a vote to hand on. Run this on a server, or name a coordination server's HTTP \
             port with --http; for a broker that was started with --coordinator, pass --broker-only"
        );
        Err(Failure::Listed(message, problems))
    }

    /// Checks that the port at `address` is a coordination server's, and of `cluster`. Another cluster may
    /// have the same broker ids, and must not lose a voter. Only a port that `is_chosen` needs no cluster id.
    /// If `broker` has a server to remove, the port must also accept changes from this command.
    async fn check_port(
        &self,
        address: &str,
        cluster: &Cluster,
        broker: BrokerId,
        is_chosen: bool,
    ) -> Result<(), Failure> {
        let membership = self.membership().await?;

        let comparison = match self.0.cluster_id().await {
            Ok(id) => cluster_id::compare_with(id, cluster).await,
            Err(why) => Comparison::Unknown(why),
        };
        match comparison {
            Comparison::Same => {}
            Comparison::Unknown(_) if is_chosen => {}
            other => return Err(Failure::Failed(other.describe(address))),
        }

        if membership.server_of(broker).is_some() {
            // Only a refusal is a failure. 0.9.0 lacks this route, but checks the same rights first.
            self.0.request("POST", "/commands/may_change").await?;
        }
        Ok(())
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
        self.0.print_address();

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
    if membership.mode != ServerMode::Removed.name() {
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

/// The coordination servers' addresses for clients, as the brokers know them.
async fn client_addresses(cluster: &Cluster) -> Result<Vec<String>, Failure> {
    let log = TopicData::default()
        .with_topic_name(wire_text(METADATA_TOPIC))
        .with_partitions(vec![PartitionData::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![log]);
    let response = cluster.any().await?.call(&request, cluster.config().request_timeout).await?;

    let mut addresses = Vec::new();
    for node in &response.nodes {
        for listener in &node.listeners {
            addresses.push(address::join(listener.host.as_str(), listener.port));
        }
    }
    if addresses.is_empty() {
        return Err(Failure::failed(
            "the brokers can't describe their coordination servers; see `loggos doctor`",
        ));
    }
    Ok(addresses)
}

/// Whether `broker` last ran in a combined server; `None` if the registry can't be read.
async fn is_combined(broker: BrokerId, servers: &[String], access: &Access) -> Option<bool> {
    let registry = registry_access::connect(&servers.join(","), PROBE_TIMEOUT, None, access).await.ok()?;

    let node = registry.session().get_latest(&format!("{BROKER_SERVERS}/{broker}")).await.ok()?;
    Some(node.is_some())
}
