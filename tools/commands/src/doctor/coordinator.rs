//! Checks a machine that runs a witness or a coordination server, and by design no broker. The brokers'
//! addresses come from the registry.

use std::time::Duration;

use loggos_coordinator::MemberHealth;
use loggos_inspect::Kind;
use loggos_inspect::model::quorum::{Quorum, Voter};
use loggos_protocol::address;
use loggos_runtime::credentials::Access;
use loggos_runtime::exit::Failure;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::registry_access;
use serde::Deserialize;

use super::check::Check;
use super::cluster::Survey;
use super::{not_ready, waiting_for};
use crate::ensemble;
use crate::http::Endpoint;

const SESSION_TIMEOUT: Duration = Duration::from_secs(5);

/// The part of `/commands/status` that the checks need.
#[derive(Deserialize)]
struct Status {
    server: u16,
    members: Vec<Member>,
    /// The leader's report.
    health: Option<Health>,
}

#[derive(Deserialize)]
struct Member {
    server: u16,
    peer: String,
    /// Empty for a witness.
    client: String,
    broker: Option<i32>,
}

#[derive(Deserialize)]
struct Health {
    members: Vec<MemberHealth>,
}

/// What the registry says of the brokers.
enum Brokers {
    /// No broker has ever used its root.
    None,
    /// The addresses of the live ones.
    Registered(Vec<String>),
}

pub struct LocalCoordinator {
    bootstrap: Bootstrap,
    access: Access,
    endpoint: Endpoint,
    status: Status,
}

impl LocalCoordinator {
    /// The server at `http`, or else the local one; `None` if it doesn't respond, or has a broker beside it.
    pub async fn find(http: Option<&str>, bootstrap: &Bootstrap) -> Option<Self> {
        let access = bootstrap.access().ok()?;
        if access.local_address("kafka").is_some() {
            return None;
        }

        let endpoint = Endpoint::new(http, bootstrap.http_access(http).ok()?).await;
        let status = Status::deserialize(ensemble::call(&endpoint, "GET", "status").await.ok()?).ok()?;
        let local = Self { bootstrap: bootstrap.clone(), access, endpoint, status };

        // A member keeps the id of any broker that has run under its name, so the data directory goes first.
        let is_of_data_dir = local.access.local_address("peer").is_some();
        (is_of_data_dir || local.own()?.broker.is_none()).then_some(local)
    }

    fn own(&self) -> Option<&Member> {
        self.status.members.iter().find(|member| member.server == self.status.server)
    }

    /// The survey of the registry's brokers, or else the checks of the coordinator alone.
    pub async fn survey(&self) -> Result<Survey, Vec<Check>> {
        if let Some(state) = waiting_for(&self.endpoint).await {
            return Err(vec![not_ready("this machine runs a coordination server and no broker", &state)]);
        }

        let about_brokers = match self.survey_brokers().await {
            Ok(survey) => return Ok(survey),
            Err(check) => check,
        };
        Err([about_brokers].into_iter().chain(self.voter_checks()).collect())
    }

    async fn survey_brokers(&self) -> Result<Survey, Check> {
        let has_only_witness_rights =
            self.access.server.as_ref().is_some_and(|own| own.secret().is_witness());
        let surveyed = match self.brokers().await {
            Ok(Brokers::None) => {
                let finding = "the coordinator is ready, and has no brokers. Those under a chroot are checked with \
                               --bootstrap";
                return Err(Check::ok(Kind::Cluster, finding.to_owned()));
            }
            Ok(Brokers::Registered(addresses)) if addresses.is_empty() => {
                let finding = "the coordinator is ready, but none of its brokers runs".to_owned();
                return Err(Check::error(Kind::Cluster, finding, "start the brokers, or see their logs"));
            }
            Ok(Brokers::Registered(addresses)) => {
                Survey::take(&self.bootstrap.with_brokers(addresses)).await.map_err(Failure::from)
            }
            Err(failure) => Err(failure),
        };

        surveyed.map_err(|failure| {
            if has_only_witness_rights {
                let finding = "the witness is ready. Its secret gives it no access to brokers, so run `loggos \
                               doctor` on another server too";
                return Check::ok(Kind::Cluster, finding.to_owned());
            }

            let why = match failure {
                Failure::Failed(why) | Failure::Usage(why) | Failure::Listed(why, _) => why,
                Failure::BrokenPipe | Failure::Reported(_) => String::new(),
            };
            let finding = format!("the coordinator is ready, but its brokers could not be checked: {why}");
            let remedy = "run this on a broker's machine, or name a broker with --bootstrap or --client-config";
            Check::unknown(Kind::Cluster, finding, remedy)
        })
    }

    async fn brokers(&self) -> Result<Brokers, Failure> {
        let clients = self.status.members.iter().map(|member| member.client.as_str());
        let clients = Vec::from_iter(clients.filter(|client| !client.is_empty()));
        let ensemble = self.access.local_address("coordinator").unwrap_or_else(|| clients.join(","));

        let registry = registry_access::connect(&ensemble, SESSION_TIMEOUT, None, &self.access).await?;
        if registry.cluster_id().await.map_err(Failure::failed)?.is_none() {
            return Ok(Brokers::None);
        }

        let brokers = registry.brokers().await.map_err(Failure::failed)?;
        let addresses = brokers.values().map(|broker| address::join(&broker.record.host, broker.record.port));
        Ok(Brokers::Registered(addresses.collect()))
    }

    /// The voters that are silent or behind, which a survey of the brokers would have reported.
    fn voter_checks(&self) -> Vec<Check> {
        let reports = self.status.health.iter().flat_map(|health| &health.members);
        let voter = |health: &MemberHealth| {
            let member = self.status.members.iter().find(|member| member.server == health.server)?;
            Some(Voter {
                server: member.server.into(),
                host: Some(address::host(&member.peer).to_owned()),
                peer: Some(member.peer.clone()),
                is_witness: member.client.is_empty(),
                silent_ms: i64::try_from(health.silent_ms).ok(),
                behind_ms: i64::try_from(health.behind_ms).ok(),
                ..Voter::default()
            })
        };

        let voters = reports.filter(|health| health.votes).filter_map(voter).collect();
        let findings = Quorum { voters, ..Quorum::default() }.findings();
        findings
            .into_iter()
            .map(|finding| Check::warning(finding.kind, finding.message, &finding.remedy))
            .collect()
    }
}
