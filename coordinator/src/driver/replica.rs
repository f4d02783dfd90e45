//! This server's copy of the replicated state, and its view of the leader. Only the driver's loop changes it.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use loggos_protocol::ids::{SessionId, Timestamp, Zxid};
use loggos_trust::Trust;

use crate::config::CoordinatorOptions;
use crate::paxos::ballot::Slot;
use crate::paxos::engine::PaxosEngine;
use crate::paxos::event::{LeaderView, ServerIdentity};
use crate::paxos::membership::{ConfigHistory, EnsembleConfig, EnsembleMember};
use crate::paxos::monotonic_time::{ClockReadings, MonotonicTime};
use crate::tree::{CONFIG, Tree};

/// A server without a leader for this long assumes that it is partitioned from its ensemble.
const ISOLATED_AFTER: Duration = Duration::from_secs(3);
/// A client's `reconfig` is abandoned after this long, with an unknown outcome.
pub(super) const RECONFIG_DEADLINE: Duration = Duration::from_secs(40);

/// This server's Paxos engine, tree and membership: the state that all components of the driver read.
pub(crate) struct TreeReplica {
    pub options: CoordinatorOptions,
    pub trust: Trust,
    pub identity: ServerIdentity,
    pub engine: PaxosEngine,
    pub tree: Tree,
    /// The last slot applied to `tree` and `configs`.
    pub applied: Slot,
    pub configs: ConfigHistory,
    pub view: LeaderView,
    /// The start of the current period without a known leader.
    pub leaderless: Option<Instant>,
    started: Instant,
}

/// The tree and the membership history, as restored from a snapshot at startup.
pub(crate) struct RestoredState {
    pub tree: Tree,
    pub applied: Slot,
    pub configs: ConfigHistory,
}

impl TreeReplica {
    /// A replica as restored from disk, without a leader.
    pub fn new(
        options: CoordinatorOptions,
        trust: Trust,
        identity: ServerIdentity,
        engine: PaxosEngine,
        RestoredState { tree, applied, configs }: RestoredState,
    ) -> Self {
        let view = LeaderView::default();
        let started = Instant::now();
        Self {
            options,
            trust,
            identity,
            engine,
            tree,
            applied,
            configs,
            view,
            leaderless: Some(started),
            started,
        }
    }

    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    pub fn config(&self) -> &Arc<EnsembleConfig> {
        self.configs.latest().1
    }

    /// The membership's version as ZooKeeper clients see it: the mzxid of `/zookeeper/config`.
    pub fn config_version(&self) -> Zxid {
        self.tree.stat(CONFIG).map_or_else(|| Zxid::new(0), |stat| stat.mzxid)
    }

    pub fn leader(&self) -> Option<&EnsembleMember> {
        self.config().member(self.view.leader)
    }

    /// Whether this server leads and still hears from a majority. Without a majority, a silent session may
    /// still be alive. On a slow link a lease ends before its renewal is confirmed, so a round trip is added.
    pub fn leads_majority(&self) -> bool {
        let until = self.engine.lease_until().map(|until| until.after(self.engine.round_trip()));
        self.view.leading && until.is_some_and(|until| until > clocks().at)
    }

    /// The session's effective timeout: the value negotiated at connect, unless the client has since lowered
    /// it by writing a timeout to a special node of the tree. `None` if the session has ended.
    pub fn session_timeout(&self, session: SessionId) -> Option<Duration> {
        let negotiated = Duration::from_millis(self.tree.session_timeout_ms(session)?.into());
        let declared = self.tree.declared_timeout_ms(session).map(Duration::from_millis);
        Some(declared.map_or(negotiated, |declared| declared.max(self.options.session_min).min(negotiated)))
    }

    /// The remaining time of the leader's lease; `None` unless this server leads.
    pub fn lease_left(&self) -> Option<Duration> {
        self.engine.lease_until().map(|until| until.since(clocks().at))
    }

    /// Whether no leader has been known for longer than an election takes.
    pub fn is_isolated(&self) -> bool {
        self.leaderless.is_some_and(|since| since.elapsed() > ISOLATED_AFTER)
    }
}

/// Reads the wall clock, and the monotonic clock that counts suspension.
pub(super) fn clocks() -> ClockReadings {
    let since_boot = loggos_platform::machine::time_since_boot();
    ClockReadings {
        at: MonotonicTime::from_micros(
            since_boot.as_secs() * 1_000_000 + u64::from(since_boot.subsec_micros()),
        ),
        wall: Timestamp::from_system(SystemTime::now()),
    }
}
