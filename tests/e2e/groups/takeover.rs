//! Groups whose broker is lost: another one serves their members without a rebalance. To measure how soon, on
//! a quiet machine with a release binary: `LOGGOS_BINARY=… LOGGOS_TAKE_OVERS=30 cargo test -p loggos --test
//! e2e -- --ignored --nocapture how_soon_groups`

use std::time::{Duration, Instant};

use loggos_client::Connection;
use loggos_harness::combined::{cluster, in_sync};
use loggos_harness::wire::{name, text};
use loggos_harness::{DEADLINE, Server, eventually, loggos_ok};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{
    FindCoordinatorRequest, GroupId, HeartbeatRequest, JoinGroupRequest, OffsetCommitRequest,
    OffsetFetchRequest, SyncGroupRequest, join_group_request, offset_commit_request, offset_fetch_request,
    sync_group_request,
};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// Groups in all; each broker coordinates its share.
const GROUPS: usize = 24;
/// Between two requests.
const PAUSE: Duration = Duration::from_millis(2);
/// A session timeout that outlasts the test.
const SESSION_MS: i32 = 60_000;

/// The only member of a group, as bare requests.
struct Member {
    group: String,
    id: String,
    generation: i32,
    offset: i64,
    /// The port of its group coordinator.
    port: u16,
    connection: Option<Connection>,
}

async fn open(port: u16) -> Option<Connection> {
    let soon = tokio::time::Instant::now() + Duration::from_secs(1);
    Connection::open(&format!("127.0.0.1:{port}"), "take-over", soon).await.ok()
}

/// The port of a group's coordinator, from any of these brokers.
async fn runner(ports: &[u16], group: &str) -> Option<u16> {
    for port in ports {
        let Some(connection) = open(*port).await else { continue };
        let requested =
            FindCoordinatorRequest::default().with_key_type(0).with_coordinator_keys(vec![text(group)]);
        let Ok(found) = connection.call_at(&requested, 4, Duration::from_secs(1)).await else { continue };
        let found = found.coordinators.first().filter(|one| one.error_code == 0);
        if let Some(port) = found.and_then(|one| u16::try_from(one.port).ok()) {
            return Some(port);
        }
    }
    None
}

impl Member {
    fn group_id(&self) -> GroupId {
        GroupId(text(&self.group))
    }

    /// Joins, and takes the whole topic.
    async fn join(group: String, ports: &[u16]) -> Self {
        let mut member =
            Self { group, id: String::new(), generation: 0, offset: 0, port: 0, connection: None };
        let deadline = Instant::now() + DEADLINE;
        loop {
            assert!(Instant::now() < deadline, "nobody lets it in");
            if member.try_join(ports).await.is_some() {
                return member;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn try_join(&mut self, ports: &[u16]) -> Option<()> {
        self.port = runner(ports, &self.group).await?;
        let connection = open(self.port).await?;
        let offered = join_group_request::JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(vec![0, 0, 0, 0, 0, 0, 0, 0, 0, 0].into());
        let mut join = JoinGroupRequest::default()
            .with_group_id(self.group_id())
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(SESSION_MS)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![offered]);
        join.member_id = connection.call_at(&join, 9, DEADLINE).await.ok()?.member_id;
        let joined =
            connection.call_at(&join, 9, DEADLINE).await.ok().filter(|output| output.error_code == 0)?;
        let given = sync_group_request::SyncGroupRequestAssignment::default()
            .with_member_id(joined.member_id.clone())
            .with_assignment(vec![0, 0, 0, 0, 0, 0, 0, 0, 0, 0].into());
        let sync = SyncGroupRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(joined.member_id.clone())
            .with_generation_id(joined.generation_id)
            .with_assignments(vec![given]);
        let synced = connection.call_at(&sync, 5, DEADLINE).await.ok()?;
        (synced.error_code == 0).then_some(())?;
        (self.id, self.generation) = (joined.member_id.to_string(), joined.generation_id);
        self.connection = Some(connection);
        Some(())
    }

    /// The response to a heartbeat; `None` if the broker is unreachable.
    async fn beat(&self) -> Option<ErrorCode> {
        let request = HeartbeatRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(text(&self.id))
            .with_generation_id(self.generation);
        let response = self.connection.as_ref()?.call_at(&request, 4, Duration::from_secs(1)).await.ok()?;
        Some(ErrorCode::new(response.error_code))
    }

    async fn commit(&mut self) -> Option<ErrorCode> {
        let partition = offset_commit_request::OffsetCommitRequestPartition::default()
            .with_committed_offset(self.offset + 1)
            .with_committed_metadata(Some(text("")));
        let topic = offset_commit_request::OffsetCommitRequestTopic::default()
            .with_name(name("storm"))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(text(&self.id))
            .with_generation_id_or_member_epoch(self.generation)
            .with_topics(vec![topic]);
        let response = self.connection.as_ref()?.call_at(&request, 8, Duration::from_secs(5)).await.ok()?;
        let code = ErrorCode::new(response.topics[0].partitions[0].error_code);
        self.offset += i64::from(code == ErrorCode::NONE);
        Some(code)
    }

    async fn committed(&self) -> Option<i64> {
        let topic = offset_fetch_request::OffsetFetchRequestTopic::default()
            .with_name(name("storm"))
            .with_partition_indexes(vec![0]);
        let request =
            OffsetFetchRequest::default().with_group_id(self.group_id()).with_topics(Some(vec![topic]));
        let response = self.connection.as_ref()?.call_at(&request, 7, Duration::from_secs(5)).await.ok()?;
        (response.error_code == 0).then(|| response.topics[0].partitions[0].committed_offset)
    }

    /// Finds the new coordinator and heartbeats there. Returns when that succeeded, and whether it had to
    /// rejoin.
    async fn follow(&mut self, ports: &[u16], lost_at: Instant) -> Duration {
        self.connection = None;
        let deadline = lost_at + DEADLINE;
        loop {
            assert!(Instant::now() < deadline, "'{}' is run by nobody", self.group);
            if let Some(port) = runner(ports, &self.group).await.filter(|port| ports.contains(port)) {
                self.port = port;
                self.connection = open(port).await;
                match self.beat().await {
                    Some(ErrorCode::NONE) => return lost_at.elapsed(),
                    None
                    | Some(
                        ErrorCode::NOT_COORDINATOR
                        | ErrorCode::COORDINATOR_NOT_AVAILABLE
                        | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
                    ) => {}
                    Some(code) => panic!("'{}' is to join again: {code}", self.group),
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

fn port(server: &Server) -> u16 {
    server.addresses().kafka.port()
}

/// Kills each combined server in turn, and returns how soon its groups were served elsewhere.
fn lose_each(rounds: usize) -> Vec<Duration> {
    let dir = TempDir::with_prefix("loggos-take-over-").expect("a temporary directory");
    let mut servers = cluster(&dir, &[]);
    let ports: Vec<u16> = servers.iter().map(port).collect();
    let bootstrap: Vec<String> = servers.iter().map(Server::bootstrap).collect();
    let bootstrap = bootstrap.join(",");
    loggos_ok(&["topic", "create", "storm", "--partitions", "6", "--bootstrap", &bootstrap]);
    let runtime = Runtime::new().expect("a runtime");
    let mut took = Vec::new();
    runtime.block_on(async {
        let joining = (0..GROUPS).map(|number| Member::join(format!("g{number}"), &ports));
        let mut members: Vec<Member> = futures::future::join_all(joining).await;
        for round in 0..rounds {
            eventually("all replicas are in sync", || in_sync(&bootstrap, 3));
            // Look up the coordinators again: a restarted broker gets its share back.
            for member in &mut members {
                member.follow(&ports, Instant::now()).await;
                assert_eq!(member.commit().await, Some(ErrorCode::NONE));
            }
            let victim = round % servers.len();
            servers[victim].kill();
            let lost_at = Instant::now();
            let left: Vec<u16> = ports.iter().copied().filter(|port| *port != ports[victim]).collect();
            let orphans = members.iter_mut().filter(|member| member.port == ports[victim]);
            let following = orphans.map(|member| member.follow(&left, lost_at));
            took.extend(futures::future::join_all(following).await);
            for member in &mut members {
                member.follow(&left, Instant::now()).await;
                assert_eq!(member.committed().await, Some(member.offset), "no offset is lost");
                assert_eq!(member.commit().await, Some(ErrorCode::NONE), "and it goes on");
            }
            servers[victim].restart();
        }
    });
    took
}

#[test]
fn a_lost_server_s_groups_are_served_elsewhere_without_a_rejoin() {
    let took = lose_each(3);
    assert!(took.len() > 3, "each server ran some of them: {took:?}");
}

#[test]
#[ignore = "figures, on a quiet machine"]
fn how_soon_groups_of_a_lost_broker_are_served() {
    let rounds = loggos_seeds::number("LOGGOS_TAKE_OVERS").unwrap_or(9) as usize;
    let mut took = lose_each(rounds);
    took.sort_unstable();
    let at = |part: f64| took[((took.len() - 1) as f64 * part) as usize].as_millis();
    eprintln!(
        "{rounds} servers killed, {} groups taken over: heard elsewhere after p50 {} p90 {} p99 {} max {} ms",
        took.len(),
        at(0.5),
        at(0.9),
        at(0.99),
        at(1.0)
    );
}
