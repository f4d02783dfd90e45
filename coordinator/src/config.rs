//! The coordinator's options.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::address::{host_and_port, is_loopback};
use loggos_protocol::zookeeper::{USUAL_SESSION_MIN_MS, is_meant_session_ms};
use loggos_storage::disk::{Disk, FsDisk};

use crate::error::{CoordinatorError, UnusableMember};
use crate::ledger::{JOURNAL_FILE_BYTES, read_last_membership};
use crate::paxos::membership::{VOTERS_LIMIT, ZONE_LIMIT};

/// The longest host name in DNS, in bytes.
const HOST_LIMIT: usize = 253;
/// The default of `session_min`.
const SESSION_MIN: Duration = Duration::from_millis(500);

/// A callback that is told why a server can't form or join an ensemble yet.
#[derive(Clone)]
pub struct WaitingObserver(Arc<dyn Fn(&str) + Send + Sync>);

impl WaitingObserver {
    /// `observe` is called at each attempt, and must not block.
    pub fn new(observe: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(observe))
    }

    pub(crate) fn report(&self, reason: &str) {
        (self.0)(reason);
    }
}

impl Default for WaitingObserver {
    fn default() -> Self {
        Self::new(|_| {})
    }
}

impl std::fmt::Debug for WaitingObserver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WaitingObserver")
    }
}

/// Options of one coordination server. Every field has a default.
#[derive(Clone, Debug)]
pub struct CoordinatorOptions {
    /// The directory of the ledger (this server's Paxos log) and the snapshots. It is created if absent.
    pub data_dir: PathBuf,
    /// Where ZooKeeper clients connect; port 0 takes a free one.
    pub client_listen: SocketAddr,
    /// Where the other servers connect; port 0 takes a free one.
    pub peer_listen: SocketAddr,
    /// Where the other servers connect to catch up; `None` takes the port 1000 above that of `peer_listen`,
    /// or a free one.
    pub bulk_listen: Option<SocketAddr>,
    /// The name by which the other servers reach this server, `host:port`; `None` detects the name.
    pub peer_advertise: Option<String>,
    /// Set when the server is restarted in the same process, after it has stopped because its data is
    /// unusable; holds the cause. The server then joins its ensemble again under a new id.
    pub unusable: Option<UnusableMember>,
    /// Called with the reason why the server is not a member yet, worded as in the log.
    pub on_waiting: WaitingObserver,
    /// All servers of a new ensemble; empty for a standalone server.
    pub servers: Vec<String>,
    /// A server of the ensemble to join.
    pub join: Option<String>,
    /// Whether this server is a witness, which only votes, and has no tree or clients. This is fixed at the
    /// first start on a data directory.
    pub witness: bool,
    /// The zone of this machine, or empty.
    pub zone: String,
    /// The interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// The length of the leader's lease.
    pub lease: Duration,
    /// The number of voters to which the ensemble grows as servers join. Further servers get no vote, and
    /// stand by to replace a voter.
    pub grow_to: usize,
    /// A member without a vote replaces a voter that has been silent for this long.
    pub replace_after: Duration,
    /// The interval between scrubs, which read the stored Paxos log and snapshots to detect corruption.
    pub scrub_every: Duration,
    /// The servers compare digests of their trees every this many slots (positions in the Paxos log). All
    /// servers must have the same value.
    pub digest_slots: u64,
    /// Whether read-only clients are served while there is no leader.
    pub read_only: bool,
    /// Whether clients may change the membership (ZooKeeper's `reconfigEnabled`). The ensemble doesn't grow
    /// by itself then.
    pub reconfig: bool,
    /// The minimum session timeout. If left at its default, it applies only to clients that ask for a short
    /// timeout on purpose, as Loggos's clients do by encoding it with
    /// `protocol::zookeeper::meant_session_ms`. Other clients then get at least 4 s, as from ZooKeeper.
    pub session_min: Duration,
    /// The maximum session timeout.
    pub session_max: Duration,
    /// The superuser's digest, `user:base64(sha1(user:password))`. That user bypasses all ACLs.
    pub super_digest: Option<String>,
    /// Whether writes that exceed a hard quota are rejected (ZooKeeper's `enforceQuota`), and not only
    /// logged.
    pub enforce_quota: bool,
    /// The longest frame of a client in bytes (ZooKeeper's `jute.maxbuffer`).
    pub frame_limit: usize,
    /// The size of each file of a newly created ledger (the Paxos log on disk), a multiple of 4096. A write
    /// may take at most half of a file.
    pub ledger_file_bytes: u64,
    /// How many clients other than brokers may be connected at a time, if the descriptor limit allows it.
    pub connections_max: usize,
    /// How many clients may be connected from one address; 0 is no limit.
    pub connections_per_address: usize,
    /// The interval between checks for unused containers and TTL nodes.
    pub unused_check: Duration,
}

impl Default for CoordinatorOptions {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("./loggos-data/coordinator"),
            client_listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 2181)),
            peer_listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 2888)),
            bulk_listen: None,
            peer_advertise: None,
            unusable: None,
            on_waiting: WaitingObserver::default(),
            servers: Vec::new(),
            join: None,
            witness: false,
            zone: String::new(),
            heartbeat: Duration::from_millis(50),
            lease: Duration::from_millis(300),
            grow_to: 5,
            replace_after: Duration::from_secs(3 * 3600),
            scrub_every: Duration::from_secs(6 * 3600),
            digest_slots: 4096,
            read_only: false,
            reconfig: false,
            session_min: SESSION_MIN,
            session_max: Duration::from_secs(60),
            super_digest: None,
            enforce_quota: false,
            frame_limit: 1_048_575,
            ledger_file_bytes: JOURNAL_FILE_BYTES,
            connections_max: 10_000,
            connections_per_address: 0,
            unused_check: Duration::from_secs(60),
        }
    }
}

impl CoordinatorOptions {
    /// Validates the options. An error names the flag.
    pub(crate) fn check(&self) -> Result<(), CoordinatorError> {
        let invalid = |option, why: &str| Err(CoordinatorError::Option { option, why: why.to_owned() });
        if !self.servers.is_empty() && self.join.is_some() {
            return invalid(
                "--join",
                "--servers forms a coordinator, --join grows one: give one or the other",
            );
        }
        if !self.servers.is_empty() && self.servers.len().is_multiple_of(2) {
            return invalid(
                "--servers",
                "an even number of servers survives no more failures: name 1, 3, 5 or 7",
            );
        }
        if self.servers.len() > VOTERS_LIMIT {
            return invalid(
                "--servers",
                "more than 7 servers only slow the coordinator down; the others may --join",
            );
        }
        for (at, server) in self.servers.iter().enumerate() {
            if host_and_port(server).is_none() {
                return invalid(
                    "--servers",
                    &format!("'{server}' is not HOST:PORT, as in a:2888,b:2888,c:2888"),
                );
            }
            if self.servers[..at].contains(server) {
                return invalid("--servers", &format!("'{server}' is named twice"));
            }
        }

        if self.join.as_deref().is_some_and(|server| host_and_port(server).is_none()) {
            return invalid("--join", "a coordination server by its peer address, HOST:PORT, as in a:2888");
        }
        if self.peer_advertise.as_deref().is_some_and(|name| !is_dialable(name)) {
            return invalid(
                "--peer-advertise",
                "HOST or HOST:PORT as the other servers reach it, as in a:2888",
            );
        }
        if self.zone.len() > ZONE_LIMIT || self.zone.chars().any(char::is_control) {
            return invalid("--zone", "a short name, as in --zone east");
        }

        if self.heartbeat.is_zero() || self.lease < self.heartbeat * 3 {
            return invalid("--lease-ms", "a lease must outlast three heartbeats (--heartbeat-ms)");
        }
        if self.grow_to > VOTERS_LIMIT || self.grow_to.is_multiple_of(2) {
            return invalid("--grow-to", "a coordinator has 1, 3, 5 or 7 voters");
        }
        if self.digest_slots == 0 {
            return invalid("digest_slots", "states are compared at every n-th slot; 4096 is the default");
        }

        if self.session_min.is_zero() {
            return invalid("--session-min-ms", "a session needs more than 0 ms; 500 is the default");
        }
        if self.session_min > self.session_max {
            return invalid("--session-min-ms", "the shortest session is longer than --session-max-ms");
        }
        if self.unused_check.is_zero() {
            return invalid("--unused-check-ms", "the interval must be above 0; 60000 is the default");
        }
        if i32::try_from(self.session_max.as_millis()).is_err() {
            return invalid(
                "--session-max-ms",
                "ZooKeeper's clients can't represent more than 2147483647 ms",
            );
        }
        Ok(())
    }

    /// Whether the ensemble has servers on other machines, so that listeners left at their loopback defaults
    /// must bind to all interfaces. Also reads the membership stored in the data directory, because a
    /// restarting member needs no option that names the other servers.
    pub fn spans_machines(&self) -> bool {
        let mut given = self.servers.iter().chain(&self.join).chain(&self.peer_advertise);
        if given.any(|server| !has_loopback_host(server)) {
            return true;
        }

        // Consult the stored membership only if `--peer-listen` is at its default. An operator who has set
        // that flag is assumed to have left the other listeners on loopback on purpose.
        self.peer_listen == Self::default().peer_listen
            && self.last_name().is_some_and(|name| !has_loopback_host(&name))
    }

    /// This server's peer address in the last membership that it has stored; `None` if the server has always
    /// been standalone, or the membership file is unreadable. Blocks on the disk.
    pub fn last_name(&self) -> Option<String> {
        let disk: Arc<dyn Disk> = Arc::new(FsDisk);
        let last = read_last_membership(&disk, &self.data_dir)?;
        Some(last.entry.member(last.server)?.peer.clone())
    }

    /// Binds listeners that were left at their defaults to all interfaces, if other machines take part.
    pub(crate) fn widen(&mut self) {
        if self.spans_machines() {
            let default = Self::default();
            for (listen, left) in [
                (&mut self.client_listen, default.client_listen),
                (&mut self.peer_listen, default.peer_listen),
            ] {
                if *listen == left {
                    listen.set_ip(Ipv4Addr::UNSPECIFIED.into());
                }
            }
        }
    }

    /// The settings of the Paxos engine that follow from these options.
    pub(crate) fn engine(&self) -> crate::paxos::event::PaxosOptions {
        let default = crate::paxos::event::PaxosOptions::default();
        crate::paxos::event::PaxosOptions {
            // A longer heartbeat suggests a slow link, on which the default resend timeout would send
            // everything twice.
            resend: default.resend.max(self.heartbeat * 2),
            heartbeat: self.heartbeat,
            lease: self.lease,
            election_min: self.lease,
            election_max: self.lease * 5 / 3,
            replace_after: self.replace_after,
            // If ZooKeeper's `reconfig` is enabled, the operator decides who votes, so 0 turns off the
            // automatic promotion of new servers.
            grows_to: if self.reconfig { 0 } else { self.grow_to },
            ..default
        }
    }

    /// The session timeout granted to a client that requests `requested_ms`. With the default `session_min`,
    /// a client gets at least ZooKeeper's usual 4 s, unless its request is encoded with `meant_session_ms` to
    /// show that it wants less. A minimum that the operator has set applies to all clients.
    pub(crate) fn session_timeout(&self, requested_ms: i32) -> Duration {
        let requested = Duration::from_millis(u64::try_from(requested_ms).unwrap_or(0));
        let least = if self.session_min == SESSION_MIN && !is_meant_session_ms(requested_ms) {
            Duration::from_millis(USUAL_SESSION_MIN_MS.unsigned_abs().into()).min(self.session_max)
        } else {
            self.session_min
        };
        requested.clamp(least, self.session_max)
    }
}

/// The host of `host:port`, if it is an IP address.
pub(crate) fn ip_of(address: &str) -> Option<IpAddr> {
    host_and_port(address)?.0.parse().ok()
}

/// Whether the host of `host:port` is a loopback name or address.
pub(crate) fn has_loopback_host(address: &str) -> bool {
    host_and_port(address).is_some_and(|(host, _)| is_loopback(host))
}

/// Whether another server could connect to `host:port`.
fn is_dialable(address: &str) -> bool {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return address.port() != 0 && !address.ip().is_unspecified();
    }

    let Some((host, 1..)) = host_and_port(address) else { return false };
    host.len() <= HOST_LIMIT && host.chars().all(|sign| sign.is_ascii_alphanumeric() || "-._".contains(sign))
}

/// The process's limit of open files.
pub fn descriptor_limit() -> usize {
    let limit = loggos_platform::process::descriptor_limit();
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_session_timeouts_must_be_deliberate() {
        let given = |session_min: u64, requested_ms| {
            let session_min = Duration::from_millis(session_min);
            let options = CoordinatorOptions { session_min, ..CoordinatorOptions::default() };
            options.session_timeout(requested_ms).as_millis()
        };
        // go-zookeeper's example requests one second.
        assert_eq!([given(500, 1000), given(500, 0), given(500, 9000)], [4000, 4000, 9000]);
        let meant = loggos_protocol::zookeeper::meant_session_ms;
        assert_eq!(
            [given(500, meant(600)), given(500, meant(100)), given(500, meant(9000))],
            [601, 500, 9000]
        );
        assert_eq!([given(700, 1000), given(700, 100)], [1000, 700], "an operator's minimum holds for all");
    }
}
