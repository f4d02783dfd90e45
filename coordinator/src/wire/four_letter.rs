//! Four-letter words: the commands that operators and some clients send as their first four bytes, and their
//! output.
//!
//! Source: ZooKeeper 3.9's `server/command`. kazoo compares `ruok` and reads the version from `envi` and
//! `srvr`, go-zookeeper parses `srvr` and `cons`, and exporters parse `mntr`.

use std::net::SocketAddr;
use std::time::Duration;

use loggos_protocol::zookeeper::code::op;

use crate::health::MemberHealth;
use crate::mode::ServerMode;

/// The version that clients parse. go-zookeeper fails unless the date has this form. The date is fixed, so
/// that builds are reproducible.
pub(crate) const VERSION: &str =
    concat!("3.9.3-loggos-", env!("CARGO_PKG_VERSION"), ", built on 12/01/2026 00:00 UTC");
/// The response of a server that isn't serving.
pub(crate) const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

/// One of ZooKeeper's four-letter commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FourLetterWord {
    Ruok,
    Isro,
    Srvr,
    Stat,
    Mntr,
    Conf,
    Envi,
    Cons,
    Crst,
    Srst,
    Dirs,
    Wchs,
    Hash,
    Gtmk,
    /// Sets the trace mask to the number that follows the word.
    Stmk(i64),
    /// A word whose output would name nodes that ACLs hide. ZooKeeper refuses it by default too.
    Refused(&'static str),
}

/// ZooKeeper's default trace mask. It is stored and reported, and has no effect: `--log` selects what is
/// logged.
pub(crate) const TRACE_MASK: i64 = 0b1_0011_0010;

impl FourLetterWord {
    pub fn of_bytes(bytes: &[u8; 4]) -> Option<Self> {
        Some(match bytes {
            b"ruok" => Self::Ruok,
            b"isro" => Self::Isro,
            b"srvr" => Self::Srvr,
            b"stat" => Self::Stat,
            b"mntr" => Self::Mntr,
            b"conf" => Self::Conf,
            b"envi" => Self::Envi,
            b"cons" => Self::Cons,
            b"crst" => Self::Crst,
            b"srst" => Self::Srst,
            b"dirs" => Self::Dirs,
            b"wchs" => Self::Wchs,
            b"hash" => Self::Hash,
            b"gtmk" => Self::Gtmk,
            b"stmk" => Self::Stmk(0),
            b"dump" => Self::Refused("dump"),
            b"wchc" => Self::Refused("wchc"),
            b"wchp" => Self::Refused("wchp"),
            _ => return None,
        })
    }
}

/// The figures that the four-letter words show. Lists are filled only for the words that need them.
#[derive(Clone, Debug, Default)]
pub(crate) struct FourLetterReport {
    pub mode: ServerMode,
    pub uptime: Duration,
    /// Shortest, mean and longest time from a request's arrival to its reply.
    pub latency: (Duration, Duration, Duration),
    pub received: u64,
    pub sent: u64,
    pub outstanding: usize,
    pub connections: usize,
    pub sessions: usize,
    pub zxid: i64,
    pub digest: u64,
    pub nodes: usize,
    pub ephemerals: usize,
    pub data_bytes: usize,
    pub watches: usize,
    pub watching_connections: usize,
    pub watched_paths: usize,
    pub descriptors: (u64, u64),
    pub clients: Vec<ConnectionReport>,
    /// The keys and values that `conf` shows.
    pub settings: Vec<(&'static str, String)>,
    /// The text of the ensemble's configuration, as `conf` shows it: a line for each server, and the
    /// configuration's version. Empty on a standalone server.
    pub membership: String,
    pub trace_mask: i64,
    pub auth_failures: u64,
    /// The last, smallest and largest size of a reply to a client, in bytes.
    pub replies: BufferStats,
    /// The total size of the snapshot files, and that of the files of the Paxos log, in bytes. `dirs` shows
    /// them as `datadir_size` and `logdir_size`.
    pub file_bytes: (u64, u64),
    /// The tree's approximate memory use, and the memory that this server has (0 if unknown).
    pub tree_bytes: u64,
    pub memory_bytes: u64,
    /// The leader's ballot.
    pub ballot: String,
    /// The highest slot (position in the Paxos log) up to which this server knows that all values are chosen.
    /// The values of the slots after `applied` are still being fetched.
    pub chosen_upto: u64,
    pub applied: u64,
    /// On the leader: how much longer its lease lasts, during which no other server can be elected.
    pub lease_left: Option<Duration>,
    pub voters: usize,
    /// On the leader: how long each member of the ensemble has been silent, and how far it lags.
    pub members: Vec<MemberHealth>,
    /// The id and zone of each member that has a zone.
    pub zones: Vec<(u16, String)>,
    /// The servers in this server's `--servers` option that turned out to belong to another ensemble.
    /// `not_joined` has the other listed servers that are not members yet.
    pub in_other_ensembles: Vec<String>,
    pub not_joined: Vec<String>,
    /// The members that report a network problem: a peer's closed port, or slow DNS lookups. Each item is the
    /// member's id, and its list of problems as JSON.
    pub network_problems: Vec<(u16, String)>,
    /// Figures about the followers; `None` unless this server leads.
    pub following: Option<FollowerStats>,
}

/// A leader's figures about the other members.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FollowerStats {
    /// How long this server has been the leader.
    pub since: Duration,
    /// The number of other members that respond. The `synced_` fields count the members that have nearly
    /// caught up.
    pub learners: usize,
    pub synced_followers: usize,
    pub synced_observers: usize,
    pub pending_syncs: usize,
    /// The sizes of the entries that this leader has proposed.
    pub proposals: BufferStats,
}

/// The last, smallest and largest of a series of sizes, in bytes; -1 until the first is recorded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BufferStats {
    pub last: i64,
    pub least: i64,
    pub most: i64,
}

impl Default for BufferStats {
    fn default() -> Self {
        Self { last: -1, least: -1, most: -1 }
    }
}

impl BufferStats {
    pub fn note(&mut self, bytes: usize) {
        self.last = i64::try_from(bytes).unwrap_or(i64::MAX);
        self.least = if self.least < 0 { self.last } else { self.least.min(self.last) };
        self.most = self.most.max(self.last);
    }
}

/// One connected client, as `cons` and `stat` show it.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionReport {
    pub peer: SocketAddr,
    pub queued: usize,
    pub received: u64,
    pub sent: u64,
    /// The client's session id; 0 before it has one.
    pub session: i64,
    pub timeout: Duration,
    /// When it connected, in milliseconds since 1970.
    pub since_ms: i64,
    pub last: LastOperation,
}

/// The last operation of a client, and the latencies of all its operations, as `cons` shows them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastOperation {
    /// ZooKeeper's abbreviation of the operation.
    pub operation: &'static str,
    /// The xid of the client's last request, not counting pings and other requests with a fixed negative xid.
    /// -1 before the first.
    pub xid: i64,
    pub zxid: i64,
    /// The time of the reply, in milliseconds since 1970.
    pub at_ms: i64,
    pub took: Duration,
    pub least: Duration,
    pub most: Duration,
    pub sum: Duration,
    pub count: u32,
}

impl Default for LastOperation {
    fn default() -> Self {
        Self {
            operation: "NA",
            xid: -1,
            zxid: -1,
            at_ms: 0,
            took: Duration::ZERO,
            least: Duration::ZERO,
            most: Duration::ZERO,
            sum: Duration::ZERO,
            count: 0,
        }
    }
}

impl LastOperation {
    pub fn note(&mut self, op: i32, xid: i32, zxid: i64, at_ms: i64, took: Duration) {
        self.operation = operation(op);
        // Keep the previous xid for pings and similar requests, which have fixed negative xids.
        if xid >= 0 {
            self.xid = xid.into();
        }
        self.zxid = zxid;
        self.at_ms = at_ms;
        self.took = took;
        self.least = if self.count == 0 { took } else { self.least.min(took) };
        self.most = self.most.max(took);
        self.sum += took;
        self.count = self.count.saturating_add(1);
    }
}

/// ZooKeeper's abbreviation of an operation, as `cons` shows it.
const fn operation(code: i32) -> &'static str {
    match code {
        op::CREATE_SESSION => "SESS",
        op::PING => "PING",
        op::CREATE | op::CREATE2 | op::CREATE_CONTAINER | op::CREATE_TTL => "CREA",
        op::DELETE | op::DELETE_CONTAINER => "DELE",
        op::EXISTS => "EXIS",
        op::GET_DATA => "GETD",
        op::SET_DATA => "SETD",
        op::GET_ACL => "GETA",
        op::SET_ACL => "SETA",
        op::GET_CHILDREN | op::GET_CHILDREN2 => "GETC",
        op::SYNC => "SYNC",
        op::CHECK => "CHEC",
        op::MULTI => "MULT",
        op::MULTI_READ => "MLTR",
        op::RECONFIG => "RECO",
        op::SET_WATCHES => "SETW",
        op::SET_WATCHES2 => "STW2",
        op::ADD_WATCH => "ADDW",
        op::CHECK_WATCHES => "CHKW",
        op::REMOVE_WATCHES => "REMW",
        op::GET_EPHEMERALS => "GETE",
        op::GET_ALL_CHILDREN_NUMBER => "GETACN",
        op::WHO_AM_I => "HOMI",
        op::AUTH => "AUTH",
        op::CLOSE_SESSION => "CLOS",
        _ => "NA",
    }
}

/// The response to `word`. A server that can't serve clients answers most words with `NOT_SERVING`, which
/// health checks rely on.
pub(crate) fn respond(word: FourLetterWord, report: &FourLetterReport) -> String {
    let always = matches!(
        word,
        FourLetterWord::Ruok
            | FourLetterWord::Isro
            | FourLetterWord::Envi
            | FourLetterWord::Gtmk
            | FourLetterWord::Stmk(_)
            | FourLetterWord::Refused(_)
    );
    if !always && !report.serves() { NOT_SERVING.to_owned() } else { render(word, report) }
}

impl FourLetterReport {
    pub fn serves(&self) -> bool {
        self.mode.serves()
    }
}

/// The output of `word`, even if the server doesn't serve clients.
pub(crate) fn render(word: FourLetterWord, report: &FourLetterReport) -> String {
    match word {
        FourLetterWord::Ruok => "imok".to_owned(),
        FourLetterWord::Isro => match report.mode {
            ServerMode::ReadOnly => "ro",
            ServerMode::Looking | ServerMode::Removed => "null",
            _ => "rw",
        }
        .to_owned(),
        FourLetterWord::Srvr => {
            format!("Zookeeper version: {VERSION}\n{}{}", read_only(report), server(report))
        }
        FourLetterWord::Stat => {
            let clients: String = report.clients.iter().map(|client| client_line(client, false)).collect();
            let read_only = read_only(report);
            format!("Zookeeper version: {VERSION}\n{read_only}Clients:\n{clients}\n{}", server(report))
        }
        FourLetterWord::Mntr => monitor(report),
        FourLetterWord::Conf => {
            let settings = lines(report.settings.iter().map(|(key, value)| format!("{key}={value}")));
            // A standalone server shows no membership.
            if report.membership.is_empty() {
                settings
            } else {
                format!("{settings}membership: \n{}", report.membership)
            }
        }
        FourLetterWord::Envi => environment(),
        FourLetterWord::Cons => {
            report.clients.iter().map(|client| client_line(client, true)).collect::<String>() + "\n"
        }
        FourLetterWord::Crst => "Connection stats reset.\n".to_owned(),
        FourLetterWord::Srst => "Server stats reset.\n".to_owned(),
        FourLetterWord::Dirs => {
            format!("datadir_size: {}\nlogdir_size: {}\n", report.file_bytes.0, report.file_bytes.1)
        }
        FourLetterWord::Wchs => format!(
            "{} connections watching {} paths\nTotal watches:{}\n",
            report.watching_connections, report.watched_paths, report.watches
        ),
        FourLetterWord::Hash => format!("{:x}\t{:x}\n", report.zxid, report.digest),
        FourLetterWord::Gtmk => report.trace_mask.to_string(),
        FourLetterWord::Stmk(mask) => mask.to_string(),
        FourLetterWord::Refused(word) => {
            format!("{word} is not executed because it is not in the whitelist.\n")
        }
    }
}

fn read_only(report: &FourLetterReport) -> &'static str {
    if report.mode == ServerMode::ReadOnly { "READ-ONLY mode; serving only read-only clients\n" } else { "" }
}

fn server(report: &FourLetterReport) -> String {
    let (least, mean, most) = report.latency;
    let proposals = report.following.map_or_else(String::new, |FollowerStats { proposals, .. }| {
        let BufferStats { last, least, most } = proposals;
        format!("Proposal sizes last/min/max: {last}/{least}/{most}\n")
    });
    format!(
        "Latency min/avg/max: {}/{:.4}/{}\nReceived: {}\nSent: {}\nConnections: {}\nOutstanding: {}\n\
         Zxid: 0x{:x}\nMode: {}\nNode count: {}\n{proposals}",
        least.as_millis(),
        millis(mean),
        most.as_millis(),
        report.received,
        report.sent,
        report.connections,
        report.outstanding,
        report.zxid,
        report.mode.name(),
        report.nodes,
    )
}

fn client_line(client: &ConnectionReport, full: bool) -> String {
    let counts = format!("queued={},recved={},sent={}", client.queued, client.received, client.sent);
    // A connection without a session has no details.
    let rest = if full && client.session != 0 { details(client) } else { String::new() };
    format!(" /{}[1]({counts}{rest})\n", client.peer)
}

fn details(client: &ConnectionReport) -> String {
    let LastOperation { operation, xid, zxid, at_ms, took, least, most, sum, count } = client.last;
    let xid = if xid < 0 { String::new() } else { format!(",lcxid=0x{xid:x}") };
    format!(
        ",sid=0x{:x},lop={operation},est={},to={}{xid},lzxid=0x{zxid:x},lresp={at_ms},llat={},minlat={},avglat={},maxlat={}",
        client.session,
        client.since_ms,
        client.timeout.as_millis(),
        took.as_millis(),
        least.as_millis(),
        sum.checked_div(count).unwrap_or_default().as_millis(),
        most.as_millis(),
    )
}

fn monitor(report: &FourLetterReport) -> String {
    let (least, mean, most) = report.latency;
    let mut pairs = vec![
        ("version", VERSION.to_owned()),
        ("server_state", report.mode.name().to_owned()),
        ("avg_latency", format!("{:.4}", millis(mean))),
        ("max_latency", most.as_millis().to_string()),
        ("min_latency", least.as_millis().to_string()),
        ("packets_received", report.received.to_string()),
        ("packets_sent", report.sent.to_string()),
        ("num_alive_connections", report.connections.to_string()),
        ("outstanding_requests", report.outstanding.to_string()),
        ("znode_count", report.nodes.to_string()),
        ("watch_count", report.watches.to_string()),
        ("ephemerals_count", report.ephemerals.to_string()),
        ("approximate_data_size", report.data_bytes.to_string()),
        ("open_file_descriptor_count", report.descriptors.0.to_string()),
        ("max_file_descriptor_count", report.descriptors.1.to_string()),
        ("uptime", report.uptime.as_millis().to_string()),
        ("global_sessions", report.sessions.to_string()),
        ("local_sessions", "0".to_owned()),
        ("connection_drop_probability", "0.0".to_owned()),
        ("auth_failed_count", report.auth_failures.to_string()),
        ("last_client_response_size", report.replies.last.to_string()),
        ("min_client_response_size", report.replies.least.to_string()),
        ("max_client_response_size", report.replies.most.to_string()),
        ("loggos_ballot", report.ballot.clone()),
        ("loggos_chosen_upto", report.chosen_upto.to_string()),
        ("loggos_applied", report.applied.to_string()),
        ("loggos_tree_bytes", report.tree_bytes.to_string()),
        ("loggos_memory_bytes", report.memory_bytes.to_string()),
    ];
    if let Some(left) = report.lease_left {
        pairs.push(("loggos_lease_left_ms", left.as_millis().to_string()));
    }

    // A standalone ZooKeeper reports none of the following keys.
    if report.mode != ServerMode::Standalone {
        pairs.push(("quorum_size", report.voters.to_string()));
        let standing = match report.mode {
            ServerMode::Leader => "leading - broadcast",
            ServerMode::Follower => "following - broadcast",
            ServerMode::Observer => "observing - broadcast",
            other => other.name(),
        };
        pairs.push(("peer_state", standing.to_owned()));
        if let Some(following) = &report.following {
            pairs.extend([
                ("leader_uptime", following.since.as_millis().to_string()),
                ("learners", following.learners.to_string()),
                ("synced_followers", following.synced_followers.to_string()),
                ("synced_observers", following.synced_observers.to_string()),
                ("synced_non_voting_followers", "0".to_owned()),
                ("pending_syncs", following.pending_syncs.to_string()),
                ("last_proposal_size", following.proposals.last.to_string()),
                ("min_proposal_size", following.proposals.least.to_string()),
                ("max_proposal_size", following.proposals.most.to_string()),
            ]);
        }
    }

    let members = report.members.iter().flat_map(|MemberHealth { server, silent_ms, behind_ms, .. }| {
        [
            format!("zk_loggos_server_{server}_silent_ms\t{silent_ms}"),
            format!("zk_loggos_server_{server}_behind_ms\t{behind_ms}"),
        ]
    });
    let zones = report.zones.iter().map(|(server, zone)| format!("zk_loggos_server_{server}_zone\t{zone}"));
    let listed = [("in_other_ensembles", &report.in_other_ensembles), ("not_joined", &report.not_joined)]
        .into_iter()
        .filter(|(_, names)| !names.is_empty())
        .map(|(key, names)| format!("zk_loggos_listed_{key}\t{}", names.join(",")));

    let standard = pairs.into_iter().map(|(key, value)| format!("zk_{key}\t{value}"));
    let problems = report
        .network_problems
        .iter()
        .map(|(server, json)| format!("zk_loggos_server_{server}_network\t{json}"));
    lines(standard.chain(members).chain(zones).chain(listed).chain(problems))
}

fn environment() -> String {
    let pairs = [
        ("zookeeper.version", VERSION.to_owned()),
        ("host.name", rustix::system::uname().nodename().to_string_lossy().into_owned()),
        ("os.name", std::env::consts::OS.to_owned()),
        ("os.arch", std::env::consts::ARCH.to_owned()),
        ("os.version", rustix::system::uname().release().to_string_lossy().into_owned()),
    ];
    format!("Environment:\n{}", lines(pairs.into_iter().map(|(key, value)| format!("{key}={value}"))))
}

fn lines(all: impl Iterator<Item = String>) -> String {
    all.fold(String::new(), |mut text, line| {
        text.push_str(&line);
        text.push('\n');
        text
    })
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_compare_texts_find_theirs() {
        let report = FourLetterReport {
            mode: ServerMode::Standalone,
            zxid: 31,
            nodes: 5,
            ..FourLetterReport::default()
        };
        assert_eq!(respond(FourLetterWord::Ruok, &report), "imok");
        assert_eq!(respond(FourLetterWord::Isro, &report), "rw");
        let srvr = respond(FourLetterWord::Srvr, &report);
        assert!(srvr.starts_with("Zookeeper version: 3.9.3-loggos-"), "{srvr}");
        assert!(srvr.contains("\nZxid: 0x1f\nMode: standalone\nNode count: 5\n"), "{srvr}");
        assert!(respond(FourLetterWord::Mntr, &report).contains("\nzk_znode_count\t5\n"));
        assert!(respond(FourLetterWord::Envi, &report).starts_with("Environment:\nzookeeper.version=3.9.3"));
    }

    #[test]
    fn a_server_without_a_leader_says_nothing_else() {
        for mode in [ServerMode::Looking, ServerMode::Removed] {
            let report = FourLetterReport { mode, ..FourLetterReport::default() };
            for word in [
                FourLetterWord::Srvr,
                FourLetterWord::Stat,
                FourLetterWord::Mntr,
                FourLetterWord::Conf,
                FourLetterWord::Cons,
                FourLetterWord::Wchs,
            ] {
                assert_eq!(respond(word, &report), NOT_SERVING, "{word:?}");
            }
            assert_eq!(
                [respond(FourLetterWord::Ruok, &report), respond(FourLetterWord::Isro, &report)],
                ["imok", "null"]
            );
            assert!(
                render(FourLetterWord::Mntr, &report).contains("zk_server_state"),
                "operators get more over HTTP"
            );
        }
    }

    #[test]
    fn a_frame_s_length_is_no_word() {
        assert_eq!(FourLetterWord::of_bytes(&[0, 0, 0, 45]), None);
        assert_eq!(FourLetterWord::of_bytes(b"ruok"), Some(FourLetterWord::Ruok));
    }
}
