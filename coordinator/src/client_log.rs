//! Logs why a client is disconnected, rejected or over a quota, with its address and the remedy.
//!
//! Such a client sees only a closed connection, so the log must explain the cause. But the log must not fill
//! up when a health check sends HTTP to this port every second, or a thousand clients return with expired
//! sessions. Each address and kind of reason is logged once, again after a minute, then after two, and so on;
//! the lines per minute are limited too. A client that connects and leaves without sending anything isn't
//! logged.

use std::fmt;
use std::mem::{Discriminant, discriminant};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_limits::LogLimiter;
use parking_lot::Mutex;

/// The most log lines per minute.
const LINES_MAX: usize = 20;
/// The limit of the growing pause between two log lines about the same client address and the same kind of
/// problem.
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);
/// The most pairs of address and kind of reason that the rate limiter remembers.
const KEYS_MAX: usize = 4096;

/// Why a client is rejected, disconnected or warned about. The `Display` text includes the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClientProblem {
    /// A request exceeds the frame limit.
    TooLong { bytes: usize, most: usize },
    /// The client speaks HTTP.
    Http,
    /// The client speaks TLS, but this server has no cluster secret, and so no certificate.
    Tls,
    /// The client's TLS handshake has failed, with the cause and the remedy.
    Handshake(String),
    /// The client closed its connection during the TLS handshake, with a possible cause and its remedy.
    HungUp(String),
    /// The client doesn't use TLS although the security mode is `required`.
    Plaintext,
    /// The client hasn't logged in as a registry user (a user of the coordinator's tree), as security mode
    /// `required` demands.
    NoLogin,
    /// The client requests a node outside its user's subtrees.
    Forbidden { user: String },
    /// The client's login is no longer valid, because the security mode, the cluster secret or the user's
    /// record has changed.
    Revoked,
    /// The client connects to a peer port without the cluster secret.
    NoServer,
    /// The client connects to a peer port, and doesn't speak the protocol of this ensemble.
    NoPeer,
    /// The client's first bytes aren't ZooKeeper's protocol.
    UnknownProtocol { begins: [u8; 4] },
    /// The client's first request is not a connect request.
    NoSession,
    /// A request has no header.
    Unreadable,
    /// The connection limit is reached.
    Full { most: usize },
    /// The connection limit for the client's IP address is reached.
    FullOfAddress { most: usize },
    /// The client's session has expired, or is unknown.
    SessionGone { session: i64 },
    /// The client doesn't know its session's password.
    WrongPassword { session: i64 },
    /// The client has seen a zxid that this server has not applied.
    Ahead { seen: i64, here: i64 },
    /// The client has seen a zxid that this ensemble never issued.
    OtherEnsemble { seen: i64 },
    /// The client's authentication has failed.
    Credentials { scheme: String },
    /// The client's password or certificate matches no registry user (a user of the coordinator's tree).
    LoginFailed { mechanism: &'static str, user: String },
    /// The client requests an unsupported operation.
    Operation { code: i32 },
    /// The client doesn't read its responses.
    Unread,
    /// The client stopped sending in the middle of a request.
    Stalled,
    /// This server was removed from its ensemble.
    Removed,
    /// The client's write exceeds a quota that is not enforced. The connection stays open.
    OverQuota { path: String },
    /// A response exceeds the default limit of Java clients.
    LongResponse { bytes: usize },
}

/// The default of `jute.maxbuffer` in Java clients, in bytes.
const JAVA_RESPONSE_MAX: usize = 0xf_ffff;

impl ClientProblem {
    /// The problem to log for a connection whose first four bytes are no valid frame length: the client
    /// speaks TLS, HTTP or an unknown protocol.
    pub fn of_first_bytes(begins: [u8; 4]) -> Self {
        const METHODS: [&[u8; 4]; 9] =
            [b"GET ", b"HEAD", b"POST", b"PUT ", b"DELE", b"OPTI", b"PATC", b"CONN", b"PRI "];
        match begins {
            [0x16, 3, ..] => Self::Tls,
            _ if METHODS.contains(&&begins) => Self::Http,
            _ => Self::UnknownProtocol { begins },
        }
    }

    /// The problem to log if a response of `bytes` exceeds the default `jute.maxbuffer` of Java clients;
    /// otherwise `None`.
    pub fn of_response(bytes: usize) -> Option<Self> {
        (bytes > JAVA_RESPONSE_MAX).then_some(Self::LongResponse { bytes })
    }

    /// Whether this also happens in a healthy cluster, and so is logged as info instead of a warning.
    const fn is_expected(&self) -> bool {
        matches!(self, Self::SessionGone { .. } | Self::Ahead { .. } | Self::Revoked | Self::HungUp(_))
    }
}

impl fmt::Display for ClientProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLong { bytes, most } => write!(
                f,
                "it sent a request of {bytes} bytes, and {most} are the most (jute.maxbuffer): keep large data elsewhere \
                 and its address here, or send it in parts"
            ),
            Self::Http => f.write_str(
                "it speaks HTTP, and this port speaks ZooKeeper's protocol: pages and health checks are at --http-listen",
            ),
            Self::Tls => f.write_str("it speaks TLS, and this server has no cluster secret: connect without TLS, or see --secure"),
            Self::Handshake(advice) | Self::HungUp(advice) => f.write_str(advice),
            Self::Plaintext => f.write_str(
                "it doesn't use TLS, which this cluster requires: a broker needs --secret FILE, a Java client \
                 zookeeper.client.secure=true and <data-dir>/ca.pem",
            ),
            Self::NoLogin => f.write_str(
                "it has not logged in as a registry user: check its password, or run `loggos registry user create`",
            ),
            Self::Forbidden { user } => {
                write!(f, "user {user} has no such access to that path: see `loggos registry user list`")
            }
            Self::Revoked => f.write_str("the security mode, the secret or its user has changed: it must log in again"),
            Self::NoServer => f.write_str(
                "it connected to a peer port without the cluster secret: a server needs this version and --secret FILE",
            ),
            Self::NoPeer => f.write_str(
                "it connected to a peer port and is no server of this coordinator: clients use --listen or --coordinator-listen",
            ),
            Self::UnknownProtocol { begins } => write!(
                f,
                "it began with '{}', which is not ZooKeeper's protocol: is it meant for another port?",
                begins.escape_ascii()
            ),
            Self::NoSession => f.write_str(
                "its first request doesn't begin a session: is it a Kafka client? Those connect to the brokers' --listen",
            ),
            Self::Unreadable => f.write_str("it sent a request without a header: is something between it and us?"),
            Self::Full { most } => {
                write!(f, "{most} clients are connected, which is the limit: close unused connections, or raise `ulimit -Hn`")
            }
            Self::FullOfAddress { most } => write!(
                f,
                "{most} of its address are connected, which is the limit: close unused connections, or raise \
                 --connections-per-address"
            ),
            Self::SessionGone { session } => write!(
                f,
                "its session {session:#x} has expired, or never was here: it has to begin a new one; if that happens often, \
                 have it request a longer timeout"
            ),
            Self::WrongPassword { session } => write!(
                f,
                "it showed another password than that of session {session:#x}: it has to begin a session of its own"
            ),
            Self::Ahead { seen, here } => write!(
                f,
                "it has seen zxid {seen:#x}, and this server is at {here:#x}: it should try another server"
            ),
            Self::OtherEnsemble { seen } => write!(
                f,
                "it has seen zxid {seen:#x}, which this coordinator never issued, so its session counts as expired: its \
                 coordinator was wiped or restored, or its connection string mixes two coordinators"
            ),
            Self::LoginFailed { mechanism, user } => write!(
                f,
                "its login as registry user {user:?} by {mechanism} has failed: see `loggos registry user list`; \
                 `loggos registry user create --replace` makes a new password or certificate"
            ),
            Self::Credentials { scheme } => write!(
                f,
                "it can't authenticate by the scheme '{scheme}': use digest, or a registry user's DIGEST-MD5 password \
                 or certificate",
                scheme = scheme.chars().take(32).flat_map(char::escape_debug).collect::<String>()
            ),
            Self::Operation { code } => {
                write!(f, "it requested operation {code}, which isn't served: does it speak a newer protocol?")
            }
            Self::Unread => f.write_str(
                "it doesn't read what it is sent: it hangs, or watches more than it can take; its session lives on",
            ),
            Self::Stalled => f.write_str("it stalled in the middle of a request: check its network; its session lives on"),
            Self::Removed => {
                f.write_str("this server was removed from the coordinator: name the others in the client's connection string")
            }
            Self::OverQuota { path } => {
                write!(f, "{path} holds more than its quota allows: remove unused nodes, or raise the quota")
            }
            Self::LongResponse { bytes } => write!(
                f,
                "it requested {bytes} bytes at once, and clients in Java take {JAVA_RESPONSE_MAX} by default: raise jute.maxbuffer \
                 there, or keep fewer children below one node"
            ),
        }
    }
}

/// The rate-limited log. Clones share one limit.
#[derive(Clone, Debug)]
pub(crate) struct ClientProblemLogger(Arc<Mutex<LogLimiter<Key>>>);

type Key = (IpAddr, Discriminant<ClientProblem>);

impl Default for ClientProblemLogger {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(LogLimiter::new(LINES_MAX, KEYS_MAX, PAUSE_MAX))))
    }
}

impl ClientProblemLogger {
    /// Applies the rate limit. Returns `None` if the line is suppressed, or else how many lines were
    /// suppressed before it.
    fn admit(&self, address: IpAddr, why: &ClientProblem, now: Instant) -> Option<u64> {
        Some(self.0.lock().admit((address, discriminant(why)), now)?.total)
    }

    /// Logs why the client at `peer` is rejected, disconnected or warned about, unless the rate limit
    /// suppresses the line.
    pub fn report(&self, peer: SocketAddr, why: &ClientProblem) {
        let Some(suppressed) = self.admit(peer.ip().to_canonical(), why, Instant::now()) else { return };
        let suppressed = (suppressed > 0).then_some(suppressed);
        let what = match why {
            ClientProblem::OverQuota { .. } => "a client exceeds a quota",
            ClientProblem::LongResponse { .. } => "a client may close its connection",
            ClientProblem::NoLogin | ClientProblem::Forbidden { .. } => "a client's request is denied",
            _ => "a client's connection is closed",
        };
        if why.is_expected() {
            tracing::info!(client = %peer, untold = suppressed, "{what}: {why}");
        } else {
            tracing::warn!(client = %peer, untold = suppressed, "{what}: {why}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const fn address(last: u8) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 0, 0, last))
    }

    #[test]
    fn an_http_health_check_is_logged_a_few_times_a_day() {
        let limit = ClientProblemLogger::default();
        let begin = Instant::now();
        let day = 24 * 3600;
        let lines = (0..day).filter_map(|second| {
            limit.admit(address(1), &ClientProblem::Http, begin + Duration::from_secs(second))
        });
        let lines: Vec<u64> = lines.collect();
        assert_eq!(lines.len(), 11);
        assert_eq!((lines[0], lines[1], lines[2]), (0, 59, 119));
        // The limit applies per address and kind of problem, so another problem or another address is still
        // logged.
        let now = begin + Duration::from_secs(day);
        assert!(limit.admit(address(1), &ClientProblem::TooLong { bytes: 2, most: 1 }, now).is_some());
        assert!(limit.admit(address(2), &ClientProblem::Http, now).is_some());
    }

    #[test]
    fn many_clients_cause_few_lines() {
        let limit = ClientProblemLogger::default();
        let begin = Instant::now();
        let why = ClientProblem::SessionGone { session: 1 };
        let lines = (0..=255).filter(|last| limit.admit(address(*last), &why, begin).is_some()).count();
        assert_eq!(lines, LINES_MAX);
        assert_eq!(
            limit.admit(address(255), &why, begin + Duration::from_secs(60)),
            Some(256 - LINES_MAX as u64)
        );
    }

    #[test]
    fn the_first_bytes_identify_a_wrong_protocol() {
        assert_eq!(ClientProblem::of_first_bytes(*b"GET "), ClientProblem::Http);
        assert_eq!(ClientProblem::of_first_bytes([0x16, 3, 1, 2]), ClientProblem::Tls);
        let unknown = ClientProblem::of_first_bytes(*b"SSH-").to_string();
        assert!(unknown.contains("'SSH-'"), "{unknown}");
    }
}
