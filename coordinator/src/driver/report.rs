//! Collects the figures for four-letter words and gauges from the replica and the driver's components.

use std::collections::BTreeSet;

use loggos_protocol::address;
use loggos_protocol::network::NetworkProblem;
use loggos_storage::disk::FsDisk;

use super::{Driver, TreeReplica, clocks, config_text};
use crate::mode::ServerMode;
use crate::paxos::ballot::ServerId;
use crate::paxos::membership::EnsembleRole;
use crate::wire::BACKLOG;
use crate::wire::four_letter::{BufferStats, FollowerStats, FourLetterReport, FourLetterWord};
use crate::{ledger, metrics};

impl Driver {
    pub(super) fn report(&mut self, word: FourLetterWord) -> FourLetterReport {
        match word {
            FourLetterWord::Srst => self.proposal_sizes = BufferStats::default(),
            FourLetterWord::Stmk(mask) => self.trace_mask = mask,
            _ => {}
        }

        let replica = &self.replica;
        let tree = &self.replica.tree;
        let mut report = FourLetterReport {
            mode: self.mode(),
            uptime: replica.uptime(),
            sessions: tree.session_count(),
            zxid: tree.zxid().raw(),
            nodes: tree.node_count(),
            trace_mask: self.trace_mask,
            ..self.clients.report(word)
        };

        match word {
            FourLetterWord::Srvr | FourLetterWord::Stat if report.mode == ServerMode::Leader => {
                report.following = self.following()
            }
            FourLetterWord::Mntr => {
                report.ephemerals = tree.ephemeral_count();
                report.data_bytes = tree.data_bytes();
                report.tree_bytes = tree.memory_bytes();
                report.memory_bytes = loggos_budget::memory_bytes().unwrap_or(0);
                report.descriptors = descriptors();
                report.ballot = replica.view.ballot.to_string();
                report.chosen_upto = replica.engine.known_chosen().raw();
                report.applied = replica.applied.raw();
                report.lease_left = replica.lease_left();
                report.members =
                    self.health.current(replica).map(|health| health.members).unwrap_or_default();
                let zoned = replica.config().members.iter().filter(|member| !member.zone.is_empty());
                report.zones = zoned.map(|member| (member.id.raw(), member.zone.clone())).collect();
                report.in_other_ensembles = self.listed_servers.in_other_ensembles(replica);
                report.not_joined = self.listed_servers.not_joined(replica);
                let problems = self.network.all(replica.identity.server).into_iter();
                report.network_problems =
                    problems.map(|(server, all)| (server, NetworkProblem::encode(&all))).collect();
                report.voters = replica.config().voters().len();
                report.following = self.following();
            }
            FourLetterWord::Dirs => {
                report.file_bytes = ledger::file_bytes(&FsDisk, &replica.options.data_dir)
            }
            FourLetterWord::Hash => report.digest = tree.digest(),
            FourLetterWord::Conf => {
                report.settings = settings(replica);
                let membership = config_text(replica.config(), replica.config_version());
                report.membership = String::from_utf8_lossy(&membership).into_owned();
            }
            _ => {}
        }
        report
    }

    pub(super) fn set_gauges(&self) {
        let TreeReplica { tree, view, applied, .. } = &self.replica;
        metrics::CONNECTIONS.set(self.clients.count() as f64);
        metrics::SESSIONS.set(tree.session_count() as f64);
        metrics::NODES.set(tree.node_count() as f64);
        metrics::REGISTRY_BYTES.set(tree.memory_bytes() as f64);
        if let Some(bytes) = loggos_budget::memory_bytes() {
            metrics::MEMORY_BYTES.set(bytes as f64);
        }
        metrics::WATCHES.set(self.clients.watch_count() as f64);
        metrics::LEADING.set(view.leading.into());
        // Slots and zxids count from 0 in each ensemble, so they stay below 2^53, and convert to `f64`
        // exactly.
        metrics::APPLIED_SLOT.set(applied.raw() as f64);
        metrics::ZXID.set(tree.zxid().raw() as f64);

        let members = self.health.current(&self.replica).into_iter().flat_map(|health| health.members);
        let out_of_sync = members.filter(|member| member.votes && !member.in_sync).count();
        metrics::VOTERS_OUT_OF_SYNC.set(out_of_sync as f64);
    }

    /// Figures about the followers, if this server leads.
    fn following(&self) -> Option<FollowerStats> {
        let replica = &self.replica;
        let now = clocks().at;
        if !replica.view.leading {
            return None;
        }

        let since = replica.engine.leads_since()?;
        let others = |members: BTreeSet<ServerId>| {
            let roles = members.into_iter().filter(|id| *id != replica.identity.server);
            roles.filter_map(|id| replica.config().role(id)).collect::<Vec<EnsembleRole>>()
        };
        let synced = others(replica.engine.live_members(now));
        let voters = synced.iter().filter(|role| role.votes()).count();
        Some(FollowerStats {
            since: now.since(since),
            learners: others(replica.engine.members_within(now, u64::MAX)).len(),
            synced_followers: voters,
            synced_observers: synced.len() - voters,
            pending_syncs: replica.engine.reads_waiting(),
            proposals: self.proposal_sizes,
        })
    }
}

/// The options under ZooKeeper's names, for `conf`.
fn settings(replica: &TreeReplica) -> Vec<(&'static str, String)> {
    let options = &replica.options;
    let dir = std::path::absolute(&options.data_dir).unwrap_or_else(|_| options.data_dir.clone());
    let (snapshots, votes) = ledger::file_bytes(&FsDisk, &options.data_dir);
    let tick = crate::session_expiry::TICK;
    let mut settings = vec![
        ("clientPort", options.client_listen.port().to_string()),
        ("secureClientPort", "-1".to_owned()),
        ("dataDir", dir.display().to_string()),
        ("dataDirSize", snapshots.to_string()),
        ("dataLogDir", dir.display().to_string()),
        ("dataLogSize", votes.to_string()),
        ("tickTime", tick.as_millis().to_string()),
        ("maxClientCnxns", options.connections_per_address.to_string()),
        // Report the timeout that an ordinary client gets if it requests 0, which may be above `session_min`.
        ("minSessionTimeout", options.session_timeout(0).as_millis().to_string()),
        ("maxSessionTimeout", options.session_max.as_millis().to_string()),
        ("clientPortListenBacklog", BACKLOG.to_string()),
        ("clientPortAddress", options.client_listen.ip().to_string()),
        ("serverId", replica.identity.server.raw().to_string()),
        ("reconfigEnabled", options.reconfig.to_string()),
        ("enforceQuota", options.enforce_quota.to_string()),
    ];

    let own = replica.config().member(replica.identity.server);
    if let Some(own) = own
        && replica.config().members.len() > 1
    {
        // ZooKeeper's `initLimit` and `syncLimit` correspond to the lease: how long followers and their
        // leader wait for each other.
        let limit = options.lease.as_millis().div_ceil(tick.as_millis()).to_string();
        let port = address::split(&own.peer).map(|(_, port)| port.to_string());
        settings.extend([
            ("initLimit", limit.clone()),
            ("syncLimit", limit),
            ("electionAlg", "3".to_owned()),
            ("electionPort", own.bulk_port.to_string()),
            ("quorumPort", port.unwrap_or_default()),
            ("peerType", u8::from(own.role == EnsembleRole::Learner).to_string()),
        ]);
    }
    settings
}

/// The process's open file descriptors, and their limit.
fn descriptors() -> (u64, u64) {
    let most = loggos_platform::process::descriptor_limit().unwrap_or(u64::MAX);
    let open = loggos_platform::process::open_descriptors().unwrap_or(0);
    (open, most)
}
