//! Makes a new ensemble out of one stopped server, after a majority was lost for good (decision 0027).
//!
//! | file | job |
//! |---|---|
//! | `counters` | keeps epochs and ids from being issued twice |
//!
//! The new ensemble id is written first, and the snapshot with the new membership second. After a crash in
//! between, the server can neither lead nor talk to its old ensemble, and the recovery is run again.

mod counters;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerId, Timestamp};
use loggos_storage::disk::Disk;
use loggos_trust::Trust;

use crate::driver::{RestoredState, config_text};
use crate::error::LedgerError;
use crate::ledger::{IdentityFile, Ledger, StoredServerIdentity, check_not_superseded};
use crate::paxos::ballot::{EnsembleId, Slot};
use crate::paxos::codec::encode_history;
use crate::paxos::event::{LedgerRecord, PaxosOptions};
use crate::paxos::membership::{
    ConfigHistory, EnsembleConfig, EnsembleMember, EnsembleRole, has_live_majority,
};
use crate::paxos::value::SlotValue;
use crate::peer::handshake::{PeerRequest, PeerResponse};
use crate::peer::send_request;
use crate::tree::{Tree, TreeCommand, TreeEntry};

/// Why a directory can't become an ensemble.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The directory has no identity.
    #[error("{} holds no coordination server's data", .0.display())]
    NoMember(PathBuf),
    /// The directory has no tree.
    #[error("{} belongs to a witness, which holds no registry; recover a full server", .0.display())]
    Witness(PathBuf),
    #[error(transparent)]
    Ledger(#[from] LedgerError),
}

/// A summary of the surviving server's state, which the operator sees before a recovery.
#[derive(Clone, Debug)]
pub struct RecoveryPreview {
    pub ensemble: EnsembleId,
    pub server: u16,
    /// The last log slot for which the surviving server has a vote or a chosen value.
    pub slot: u64,
    /// The zxid after that slot.
    pub zxid: i64,
    /// The timestamp of the survivor's last entry.
    pub time: Option<Timestamp>,
    /// The number of log slots with a vote that is not known to be chosen. Recovery keeps these votes,
    /// because their writes may have been acknowledged.
    pub unconfirmed: usize,
    /// Whether corruption has destroyed votes.
    pub has_lost_votes: bool,
    pub nodes: usize,
    /// The number of sessions, all of which the recovery ends.
    pub sessions: usize,
    pub partitions: usize,
    /// For each broker, the number of partitions for which it is in sync or eligible to lead.
    pub in_sync: BTreeMap<BrokerId, usize>,
}

/// The state of the server at another member's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// The server is unreachable, empty, or of an unrelated ensemble.
    Lost,
    /// A server of the same ensemble, without a leader.
    Running,
    /// A server of the same ensemble that knows no leader, and has another id than the member that used to be
    /// at this address. So it can't supply that member's vote for a quorum.
    WithoutVote,
    /// A server of the same ensemble that knows a leader.
    Serving,
    /// A server of an ensemble that was already recovered from the survivor's ensemble.
    Recovered,
}

/// A stopped server's directory, with its log applied to its tree.
pub struct Survivor {
    file: IdentityFile,
    ledger: Ledger,
    tree: Tree,
    config: EnsembleConfig,
    /// The membership that governs the first slot after the survivor's commit index. It differs from
    /// `config`, the latest membership, while a membership change is taking effect.
    governing: EnsembleConfig,
    preview: RecoveryPreview,
}

impl Survivor {
    /// Reads the coordinator's directory as a start would. The caller holds its lock. Blocks on the disk.
    pub fn open(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self, RecoveryError> {
        if !disk.exists(&dir.join("identity")).map_err(|e| LedgerError::io("look into", dir, &e))? {
            return Err(RecoveryError::NoMember(dir.to_owned()));
        }
        check_not_superseded(disk, dir)?;

        let file = IdentityFile::open(disk, dir, 0)?;
        let identity = file.get();
        match identity.entry.role(identity.server) {
            None => return Err(RecoveryError::NoMember(dir.to_owned())),
            Some(role) if !role.holds_state() => return Err(RecoveryError::Witness(dir.to_owned())),
            Some(_) => {}
        }

        // `keep` = 0 leaves out all records that the snapshot covers, so the replay below applies no slot
        // twice.
        let (ledger, memory) = Ledger::open(Arc::clone(disk), dir, 0, true)?;
        let alpha = PaxosOptions::default().alpha;
        let mut state = RestoredState::from_snapshot(memory.snapshot.as_ref(), identity, dir, alpha)?;
        let chosen_upto = state.applied.max(memory.chosen_upto);

        // Replay the last record of each slot, which has the vote with the highest ballot or the chosen
        // value. A slot without a record counts as a no-op, just as a new leader would fill it.
        let records: BTreeMap<Slot, &LedgerRecord> =
            memory.records.iter().map(|record| (record.slot(), record)).collect();
        for record in records.values() {
            replay(&mut state, record);
        }

        let is_open = |record: &&&LedgerRecord| matches!(record, LedgerRecord::Accepted { slot, .. } if *slot > memory.chosen_upto);
        let RestoredState { tree, applied, configs } = state;
        let partitions = counters::partitions(&tree);
        let mut in_sync: BTreeMap<BrokerId, usize> = BTreeMap::new();
        for partition in &partitions {
            for broker in partition.isr.iter().chain(&partition.elr.replicas) {
                *in_sync.entry(*broker).or_default() += 1;
            }
        }

        let preview = RecoveryPreview {
            ensemble: identity.ensemble,
            server: identity.server.raw(),
            slot: applied.max(memory.chosen_upto).raw(),
            zxid: tree.zxid().raw(),
            time: Some(tree.time_ms()).filter(|time| *time > 0).map(Timestamp::new),
            unconfirmed: records.values().filter(is_open).count(),
            has_lost_votes: memory.uncertain_above.is_some(),
            nodes: tree.node_count(),
            sessions: tree.session_count(),
            partitions: partitions.len(),
            in_sync,
        };
        let governing = EnsembleConfig::clone(configs.at(chosen_upto.next()));
        Ok(Self { config: EnsembleConfig::clone(configs.latest().1), governing, file, ledger, tree, preview })
    }

    pub const fn preview(&self) -> &RecoveryPreview {
        &self.preview
    }

    /// The id of the brokers' cluster, if the survivor's tree has one.
    pub fn cluster_id(&self) -> Option<String> {
        self.tree.cluster_id()
    }

    /// Whether the survivor is a standalone server that can start without a recovery.
    pub fn is_standalone(&self) -> bool {
        self.others().next().is_none()
            && !self.preview.has_lost_votes
            && self.config.may_lead(self.file.get().server)
    }

    /// The number of servers in the survivor's ensemble, including the survivor.
    pub fn member_count(&self) -> usize {
        self.others().count() + 1
    }

    fn others(&self) -> impl Iterator<Item = &EnsembleMember> {
        let leaving = self.governing.members.iter().filter(|member| self.config.member(member.id).is_none());
        self.config.members.iter().chain(leaving).filter(|member| member.id != self.file.get().server)
    }

    /// Contacts the other members.
    #[boxed]
    pub async fn peers(&self, trust: &Trust) -> Vec<(EnsembleMember, PeerState)> {
        let mut peers = Vec::new();
        let ensemble = self.preview.ensemble;
        for member in self.others() {
            let state = match send_request(trust, &member.peer, None, &PeerRequest::Info).await {
                Ok((PeerResponse::ServerInfo(info), _)) if info.ensemble.succeeds(ensemble) => {
                    PeerState::Recovered
                }
                Ok((PeerResponse::ServerInfo(info), _))
                    if info.ensemble == ensemble && info.leader.is_none() =>
                {
                    if info.server == member.id {
                        PeerState::Running
                    } else {
                        PeerState::WithoutVote
                    }
                }
                Ok((PeerResponse::ServerInfo(info), _)) if info.ensemble == ensemble => PeerState::Serving,
                _ => PeerState::Lost,
            };
            peers.push((member.clone(), state));
        }
        peers
    }

    /// Whether the survivor and the running `peers` form a majority, so that no recovery is needed.
    pub fn has_majority(&self, peers: &[(EnsembleMember, PeerState)]) -> bool {
        let running =
            peers.iter().filter(|(_, state)| *state == PeerState::Running).map(|(member, _)| member.id);
        let live = running.chain([self.file.get().server]).collect();
        !self.preview.has_lost_votes
            && has_live_majority(&self.config, &live)
            && has_live_majority(&self.governing, &live)
    }

    /// Makes the survivor the only member of a new ensemble, and returns that ensemble's id. Blocks on the
    /// disk.
    pub fn recover(mut self) -> Result<EnsembleId, RecoveryError> {
        let identity = self.file.get().clone();
        let own = self.config.member(identity.server).or_else(|| identity.entry.member(identity.server));
        let own = EnsembleMember {
            role: EnsembleRole::Voter,
            ..own.expect("`open` found it in its entry").clone()
        };
        let config =
            EnsembleConfig { members: vec![own], next_id: self.config.next_id.max(identity.entry.next_id) };

        self.tree.skip_lost_entries();
        counters::raise(&mut self.tree);
        self.tree.configure(0, |zxid| config_text(&config, zxid));

        let chosen_at = Slot::new(self.preview.slot).next();
        let alpha = PaxosOptions::default().alpha;
        let history =
            ConfigHistory::from_entries(vec![(chosen_at, Arc::new(config))], alpha).expect("one entry");

        let ensemble = identity.ensemble.successor(rand::random());
        self.file.store(StoredServerIdentity { ensemble, ..identity })?;
        let head = encode_history(&history);

        // A membership takes effect only `alpha` slots after it is chosen. The snapshot skips those slots,
        // which the lost majority would have had to choose.
        self.ledger.reset(history.governs_from(chosen_at), &head, &self.tree.snapshot())?;
        self.ledger.close();
        Ok(ensemble)
    }
}

fn replay(RestoredState { tree, applied, configs }: &mut RestoredState, record: &LedgerRecord) {
    *applied = record.slot();
    match record.value() {
        SlotValue::LeaderStart { ballot, time } => tree.lead(ballot.raw(), time.raw()),
        SlotValue::Config { config, time } if configs.admits(*applied) => {
            tree.configure(time.raw(), |zxid| config_text(config, zxid));
            configs.push(*applied, Arc::clone(config));
        }
        SlotValue::Noop | SlotValue::Config { .. } => {}
        SlotValue::Batch(batch) => {
            // A running server skips a malformed entry too.
            for command in batch.entries.iter().filter_map(|bytes| TreeCommand::decode(bytes).ok()) {
                tree.apply(&TreeEntry { time_ms: batch.time.raw(), command });
            }
        }
    }
}
