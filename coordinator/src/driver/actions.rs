//! Carries out the actions of the Paxos engine, and applies chosen values to this server's tree.

use std::time::Instant;

use bytes::Bytes;

use super::Driver;
use super::fingerprints::HistoryFingerprints;
use super::lock_delays::LockDelays;
use super::membership::{config_text, summary};
use crate::error::{DriverError, UnusableCause};
use crate::metrics;
use crate::paxos::ballot::{Ballot, Slot};
use crate::paxos::event::{LeaderView, PaxosAction, SafetyViolation};
use crate::paxos::value::SlotValue;
use crate::tree::{TreeCommand, TreeEntry};

impl Driver {
    pub(super) fn perform(&mut self, action: PaxosAction) {
        let replica = &self.replica;
        match action {
            PaxosAction::Persist(write) => {
                // Send the queued proposals before starting the local write, so that the peers write to their
                // disks in parallel.
                self.links.flush();
                self.storage.persist(write);
            }
            PaxosAction::Send(envelope) => {
                if self.roster.admits(envelope.to, envelope.to_incarnation.raw()) {
                    self.links.send(&envelope);
                }
            }
            PaxosAction::Apply { slot, value } => self.apply(slot, value),
            PaxosAction::Leader(view) => self.on_leader(view),
            PaxosAction::ReadReady(id) => self.clients.on_barrier_reached(replica, id),
            PaxosAction::ReadRejected(id) => self.clients.on_barrier_rejected(id),
            PaxosAction::Touched { from: _, payload } => self.sessions.on_touched(replica, &payload),
            PaxosAction::TouchesRegistered { batch } => {
                for ping in self.sessions.on_registered(batch) {
                    self.clients.respond_to_ping(replica, ping.connection, ping.at);
                }
            }
            PaxosAction::Reconfigured { id, outcome } => self.membership.on_outcome(replica, id, outcome),
            PaxosAction::Peers(config) => {
                self.publish_position();
                self.links.set(&config);
                self.update_witness_membership();
            }
            PaxosAction::TakeSnapshot { slot, head } => self.storage.take_snapshot(&replica.tree, slot, head),
            PaxosAction::Release { upto } => self.storage.release(upto),
            PaxosAction::SendSnapshotChunk { envelope } => self.storage.read_chunk(envelope),
            PaxosAction::StoreSnapshotChunk { slot, offset, total, bytes } => {
                self.storage.store_chunk(slot, offset, total, bytes)
            }
            PaxosAction::Repaired { upto } => self.storage.finish_repair(upto),
            PaxosAction::StatesDiffer { slot } => {
                metrics::STATES_DIFFER.increment(1);
                tracing::error!(
                    %slot,
                    "the states of the full servers differ, and no majority says which is right: compare the `hash` \
                     of each, and give the wrong one an empty directory"
                );
            }
            PaxosAction::Restore { slot } => self.install_snapshot(slot),
            PaxosAction::Stop(violation @ SafetyViolation::StateDiffers { .. }) => {
                tracing::error!("{violation}; check this machine's memory, and please report it");
                self.fail_as_unusable(UnusableCause::Diverged);
            }
            PaxosAction::Stop(violation) => self.fail(DriverError::Violation(violation)),
        }
    }

    /// On a witness, copies the latest membership from the Paxos engine. A witness votes but has no tree, so
    /// it never applies a membership change from the log. Also stores the membership for the next start.
    fn update_witness_membership(&mut self) {
        let replica = &mut self.replica;
        if self.storage.is_stateless() && replica.config() != replica.engine.configs().latest().1 {
            replica.configs = replica.engine.configs().clone();
            tracing::info!(members = %summary(replica.config()), "the membership has changed");
            self.storage.store_membership(replica.config());
            self.check_removal();
        }
    }

    /// Replaces this server's tree by the snapshot of `slot` that was received from a peer. Disconnects all
    /// clients, because their watches can't be fired for the changes that the snapshot skips.
    fn install_snapshot(&mut self, slot: Slot) {
        let Some((configs, tree)) = self.storage.take_received(slot) else {
            self.fail(DriverError::NoSnapshot(slot));
            return;
        };

        tracing::info!(%slot, zxid = tree.zxid().raw(), "caught up by a snapshot of another server");
        self.replica.tree = tree;
        self.replica.configs = configs;
        self.replica.applied = slot;

        self.lock_delays = LockDelays::restore(&self.replica.tree, self.replica.uptime());
        self.fingerprints = HistoryFingerprints::new(slot, &self.replica.tree);
        self.roster.on_snapshot_installed();
        self.clients.disconnect_all();
        self.check_removal();
    }

    fn apply(&mut self, slot: Slot, value: SlotValue) {
        let replica = &mut self.replica;
        assert!(slot > replica.applied, "I8: slots are applied in order, each once");
        replica.applied = slot;

        match value {
            SlotValue::LeaderStart { ballot, time } => {
                // Note which server led before. The tree's epoch is the previous leader's ballot, which
                // contains that server's id, so read it before `lead` overwrites it.
                self.sessions.set_former_leader(Ballot::from_raw(replica.tree.epoch()).owner());
                replica.tree.lead(ballot.raw(), time.raw());
            }
            SlotValue::Config { config, time } if replica.configs.admits(slot) => {
                let applied = replica.tree.configure(time.raw(), |zxid| config_text(&config, zxid));
                tracing::info!(%slot, members = %summary(&config), "the membership has changed");
                replica.configs.push(slot, config);
                replica.configs.prune_below(slot);
                self.clients.notify_watchers(&applied);
                self.clients.finish_reconfigs(replica);
                self.check_removal();
            }
            // A membership change that a new leader re-proposed before the previous change took effect is
            // ignored, like a no-op.
            SlotValue::Noop | SlotValue::Config { .. } => {}
            SlotValue::Batch(batch) => {
                for bytes in &batch.entries {
                    self.apply_entry(batch.time.raw(), bytes);
                }
            }
        }

        self.fingerprints.push(slot, &self.replica.tree);
        self.storage.digest_if_due(&self.replica);
        self.clients.resume_handshakes(&self.replica);
    }

    fn apply_entry(&mut self, time_ms: i64, bytes: &Bytes) {
        let entry = match TreeCommand::decode(bytes) {
            Ok(command) => TreeEntry { time_ms, command },
            Err(error) => {
                let slot = self.replica.applied;
                tracing::error!(%error, %slot, "a log entry is malformed; every server skips it");
                return;
            }
        };

        // If the entry expires a session, start the session's lock-delay: the time for which its ephemeral
        // nodes outlive it. Do so before the entry is applied, which removes the session and its settings.
        self.lock_delays.before_apply(&self.replica.tree, &entry.command, || self.replica.uptime());
        let applied = self.replica.tree.apply(&entry);
        self.sessions.on_applied(&self.replica, &entry.command, &applied);
        self.clients.on_applied(&self.replica, &entry.command, applied);
    }

    fn on_leader(&mut self, view: LeaderView) {
        let before = std::mem::replace(&mut self.replica.view, view);
        if view.leader.is_none() {
            self.replica.leaderless.get_or_insert_with(Instant::now);
        } else if let Some(since) = self.replica.leaderless.take() {
            self.sessions.set_outage(since.elapsed());
            self.clients.disconnect_read_only();
        }

        if before.leader != view.leader || before.leading != view.leading {
            tracing::info!(leader = %view.leader, ballot = %view.ballot, leading = view.leading, "the leader changed");
        }
        if view.leading && !before.leading {
            self.sessions.on_elected(&self.replica);
        } else if !view.leading && before.leading {
            self.sessions.on_step_down(self.clients.sessions());
        }

        if !view.leader.is_none() && (before.leader, before.ballot) != (view.leader, view.ballot) {
            self.clients.propose_all_again();
        }
    }
}
