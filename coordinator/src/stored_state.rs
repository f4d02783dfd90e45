//! Reads a server's data directory at startup, and decides whether the server can continue from it. Blocks on
//! the disk.

use std::path::Path;
use std::sync::Arc;

use loggos_storage::disk::{Disk, FsDisk};
use loggos_trust::Trust;

use crate::config::CoordinatorOptions;
use crate::driver::{RestoredState, TreeReplica};
use crate::error::{LedgerError, UnusableCause, UnusableMember};
use crate::ledger::{
    CALLED, IdentityFile, Ledger, LedgerState, StoredServerIdentity, aside, check_layout,
    check_not_superseded, read_last_membership,
};
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::engine::PaxosEngine;
use crate::paxos::event::{LedgerRecord, RecoveredPaxosState};
use crate::paxos::membership::{ConfigHistory, EnsembleConfig, EnsembleMember};
use crate::paxos::planted_bugs::PlantedBugs;

/// The server that a data directory belongs to, and its identity file unless the directory is unusable.
pub(crate) struct DirectoryOwner {
    /// The server's ensemble and id, with its last known membership as `entry`.
    pub last_known: StoredServerIdentity,
    pub file: Result<IdentityFile, UnusableMember>,
}

impl DirectoryOwner {
    /// Opens or creates the directory, and increments the count of starts (the incarnation) in its identity
    /// file.
    pub fn read(dir: &Path) -> Result<Self, LedgerError> {
        let disk: Arc<dyn Disk> = Arc::new(FsDisk);
        check_layout(&disk, dir)?;
        disk.create_dir_durably(dir).map_err(|e| LedgerError::io("make", dir, &e))?;
        aside::resume(&disk, dir)?;

        // This marker says that another ensemble contacted the newly founded server as its member. The server
        // has probably lost its disk, and would serve a second tree beside that ensemble's.
        let path = dir.join(CALLED);
        if disk.exists(&path).map_err(|e| LedgerError::io("look into", dir, &e))? {
            return Err(LedgerError::Called { path });
        }

        let mut file = IdentityFile::open(&disk, dir, rand::random_range(1..=u64::MAX));
        let identity = file.as_ref().map(|file| file.get().clone()).unwrap_or_default();

        // The file `members` holds this server's id and last membership. If that file names a member and the
        // file `identity` doesn't, the identity was lost, and the directory must not be treated as new.
        let last_known = match read_last_membership(&disk, dir) {
            Some(last) if (last.ensemble, last.server) == (identity.ensemble, identity.server) => {
                StoredServerIdentity { entry: last.entry, ..identity }
            }
            Some(last) if !identity.is_member() => {
                let why = "it is missing or empty".to_owned();
                file = file.and(Err(LedgerError::Corrupt { path: dir.join("identity"), why }));
                last
            }
            _ => identity,
        };

        match check_not_superseded(&disk, dir).and(file) {
            Ok(file) => Ok(Self { last_known, file: Ok(file) }),
            Err(error) => Ok(Self { file: Err(unusable(error, &last_known)?), last_known }),
        }
    }
}

/// The reason to rejoin under a new id after `error`, or the error itself if no other voter can restore the
/// data.
pub(crate) fn unusable(
    error: LedgerError,
    last_known: &StoredServerIdentity,
) -> Result<UnusableMember, LedgerError> {
    let has_other_voters = last_known.entry.voters().iter().any(|voter| *voter != last_known.server);
    match error.unusable_cause() {
        Some(cause) if has_other_voters || matches!(cause, UnusableCause::Superseded) => {
            Ok(UnusableMember { server: last_known.server, cause, contacts: Vec::new() })
        }
        _ => Err(error),
    }
}

/// A member's open ledger, and what was read from it.
pub(crate) struct StoredState {
    pub file: IdentityFile,
    ledger: Ledger,
    state: LedgerState,
    restored: RestoredState,
}

impl StoredState {
    pub fn read(dir: &Path, file: IdentityFile, alpha: u64, file_bytes: u64) -> Result<Self, LedgerError> {
        let (ledger, state) = Ledger::open_sized(Arc::new(FsDisk), dir, 0, false, file_bytes)?;
        match restore(&state, file.get(), dir, alpha) {
            Ok(restored) => Ok(Self { file, ledger, state, restored }),
            Err(error) => {
                ledger.close();
                Err(error)
            }
        }
    }

    /// Ends all writing, so that the files can be moved.
    pub fn close(self) {
        self.ledger.close();
    }

    /// The newest membership that includes this server, whether or not it is known to be chosen.
    pub fn membership(&self) -> &EnsembleConfig {
        let identity = self.file.get();
        let logged =
            self.state.records.iter().filter_map(|record| Some((record.slot(), record.value().config()?)));
        let all = logged.chain([self.restored.configs.latest()]);
        let newest =
            all.filter(|(_, config)| config.member(identity.server).is_some()).max_by_key(|(slot, _)| *slot);
        newest.map_or(&identity.entry, |(_, config)| config)
    }

    /// The commit index that is stored in the directory; `None` if there is none, or corruption may have
    /// destroyed votes.
    pub fn stored_slot(&self) -> Option<Slot> {
        let is_whole = self.state.uncertain_above.is_none() && self.state.chosen_upto != Slot::ZERO;
        is_whole.then(|| self.state.chosen_upto.max(self.restored.applied))
    }

    /// Builds the Paxos engine and the tree's replica from the stored state. `own` is this server's member
    /// record, with its current addresses.
    pub fn into_replica(
        self,
        options: CoordinatorOptions,
        trust: Trust,
        own: &EnsembleMember,
    ) -> (IdentityFile, Ledger, TreeReplica) {
        let Self { file, ledger, state, mut restored } = self;
        let settings = options.engine();
        restored.configs = with_current_addresses(restored.configs, own, settings.alpha);

        let recovered = RecoveredPaxosState {
            promised: state.promised,
            records: state.records,
            chosen_upto: state.chosen_upto,
            snapshot: state.snapshot.map(|snapshot| snapshot.meta),
            configs: restored.configs.clone(),
            entry: Arc::new(file.get().entry.clone()),
            uncertain_above: state.uncertain_above,
        };
        let identity = file.get().of_engine();
        let engine = PaxosEngine::new(identity, recovered, settings, PlantedBugs::NONE, rand::random());
        (file, ledger, TreeReplica::new(options, trust, identity, engine, restored))
    }
}

/// Restores the snapshot, and checks that the server may vote.
fn restore(
    state: &LedgerState,
    identity: &StoredServerIdentity,
    dir: &Path,
    alpha: u64,
) -> Result<RestoredState, LedgerError> {
    let restored = RestoredState::from_snapshot(state.snapshot.as_ref(), identity, dir, alpha)?;
    let (_, at_snapshot) = restored.configs.latest();

    if state.uncertain_above.is_some() && at_snapshot.voters().len() == 1 {
        // Refuse to start: corruption has destroyed votes, and this server is the only voter. It would lead
        // at once, and no other server could restore those votes.
        let why = "entries that were acknowledged can't be read any more (`loggos coordinator recover` goes on without them)";
        return Err(LedgerError::Corrupt { path: dir.to_owned(), why: why.to_owned() });
    }
    if has_lost_promise(state, at_snapshot, identity.server) {
        return Err(LedgerError::PromiseLost { path: dir.join("promise") });
    }
    Ok(restored)
}

/// Whether the server has voted but has no promise, although a promise is durable before any vote. An
/// acceptor that loses its promise can undo a chosen value, unless it is the only voter.
fn has_lost_promise(state: &LedgerState, at_snapshot: &EnsembleConfig, server: ServerId) -> bool {
    let latest = state.records.iter().rev().find_map(|record| record.value().config());
    let has_voted = state.records.iter().any(|record| matches!(record, LedgerRecord::Accepted { .. }))
        || state.uncertain_above.is_some()
        || (state.snapshot.is_some() && at_snapshot.is_voter(server));
    has_voted
        && state.promised == Ballot::NONE
        && latest.map_or(at_snapshot, |config| config).voters().len() > 1
}

/// Updates a standalone server's addresses in its membership. Such a server has no peer to notify, and so
/// needs no membership change through the log.
fn with_current_addresses(configs: ConfigHistory, own: &EnsembleMember, alpha: u64) -> ConfigHistory {
    let [(slot, config)] = configs.entries() else { return configs };
    match config.members.as_slice() {
        [only] if only.id == own.id => {
            let config = EnsembleConfig {
                members: vec![EnsembleMember { role: only.role, ..own.clone() }],
                next_id: config.next_id,
            };
            ConfigHistory::from_entries(vec![(*slot, Arc::new(config))], alpha).unwrap_or(configs)
        }
        _ => configs,
    }
}
