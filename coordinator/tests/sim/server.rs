//! A simulated server: an id, its disk and clock, and, while its process runs, engine, state and connections.

use std::collections::VecDeque;
use std::sync::Arc;

use loggos_coordinator::paxos::ballot::{EnsembleId, Incarnation, ServerId};
use loggos_coordinator::paxos::codec;
use loggos_coordinator::paxos::engine::PaxosEngine;
use loggos_coordinator::paxos::event::{PaxosStatus, RecoveredPaxosState, ServerIdentity};
use loggos_coordinator::paxos::membership::{ConfigHistory, EnsembleConfig};

use crate::clocks::{Clock, True};
use crate::disk::Disk;
use crate::host::Host;
use crate::plan::Plan;
use crate::replica::Replica;
use crate::world::SimEvent;

/// The ensemble of every world.
const ENSEMBLE: EnsembleId = EnsembleId::new(0x51);

/// A process.
pub struct Process {
    /// The engine under test.
    pub engine: PaxosEngine,
    /// Its latest status.
    pub status: PaxosStatus,
    /// The state machine.
    pub replica: Replica,
    /// The connections.
    pub host: Host,
    /// Its number.
    pub incarnation: Incarnation,
    /// When the engine is woken next.
    pub wake_at: True,
}

/// A server id and its disk.
pub struct Server {
    /// Its identity.
    pub id: ServerId,
    /// Its address: a machine that lost its disk comes back under the same one.
    pub peer: String,
    /// Its disk.
    pub disk: Disk,
    /// Its clocks.
    pub clock: Clock,
    /// Its process.
    pub process: Option<Process>,
    /// The number of incarnations so far.
    pub incarnations: u64,
    /// It will never start again: the disk is lost, or it has left.
    pub gone: bool,
    /// The events that wait while the process is paused.
    pub paused: Option<VecDeque<SimEvent>>,
    /// When the pause began.
    pub paused_at: True,
    /// The disk is slow until then.
    pub slow_until: True,
    /// The next write fails.
    pub fail_next_write: bool,
    /// The disk has no space until then.
    pub full_until: True,
    /// How many more groups of writes fit into the journal's current file.
    pub groups_left: u32,
    /// Serial numbers of the messages received last, by sender: whether some overtook others.
    pub received: std::collections::BTreeMap<ServerId, u64>,
}

impl Server {
    /// A server with an empty disk.
    pub fn new(id: ServerId, peer: String, clock: Clock) -> Self {
        Self {
            id,
            peer,
            disk: Disk::default(),
            clock,
            process: None,
            incarnations: 0,
            gone: false,
            paused: None,
            paused_at: 0,
            slow_until: 0,
            fail_next_write: false,
            full_until: 0,
            groups_left: 0,
            received: std::collections::BTreeMap::new(),
        }
    }

    /// The state that it recovers from its disk.
    pub fn recover(&self, founding: &EnsembleConfig, alpha: u64) -> (RecoveredPaxosState, Replica) {
        let snapshot = self.disk.snapshot();
        let configs = match snapshot {
            Some((_, blob)) => {
                codec::decode_history(blob.head.clone(), alpha).expect("it was encoded by an engine")
            }
            None => ConfigHistory::founding(founding.clone(), alpha),
        };
        let replica = match snapshot {
            Some((_, blob)) => Replica::restore(configs.clone(), &blob.state),
            None => Replica::new(configs.clone()),
        };
        let recovered = RecoveredPaxosState {
            promised: self.disk.promise,
            records: self.disk.records().cloned().collect(),
            chosen_upto: self.disk.chosen_upto,
            snapshot: snapshot.map(|(meta, _)| meta),
            configs,
            entry: Arc::new(founding.clone()),
            uncertain_above: self.disk.uncertain_above,
        };
        (recovered, replica)
    }

    /// Starts a new incarnation.
    pub fn begin(&mut self, recovered: RecoveredPaxosState, replica: Replica, plan: &Plan, seed: u64) {
        self.incarnations += 1;
        let incarnation = Incarnation::new(self.incarnations);
        let identity = ServerIdentity { ensemble: ENSEMBLE, server: self.id, incarnation };
        let engine = PaxosEngine::new(identity, recovered, plan.options.clone(), plan.mutations, seed);
        let status = engine.status();
        self.received.clear();
        self.process =
            Some(Process { engine, status, replica, host: Host::default(), incarnation, wake_at: True::MAX });
    }

    /// Whether nothing more fits on the disk: files that are there can be written, and no new one.
    pub const fn is_full(&self, now: True) -> bool {
        self.full_until > now
    }

    /// Whether this is its current incarnation.
    pub fn runs_as(&self, incarnation: Incarnation) -> bool {
        self.process.as_ref().is_some_and(|process| process.incarnation == incarnation)
    }
}
