//! Handles what other servers send, and stops this server if its data proves unusable (decision 0071).
//!
//! Each connection begins with an introduction, a message with the sender's incarnation and log position,
//! from which `PeerIntroductions` detects two conflicts: a server on an *old copy* of a directory may have
//! forgotten its votes, and a *diverged* server has applied another history. The messages of such a server
//! are dropped, which Paxos always allows, and a *refusal* tells the server why. A refusal names one process
//! by its random `boot` number.
//!
//! Stopping as unusable deletes nothing. The server joins again under a new id, and moves its old files to
//! `aside/` only afterwards, when its admission has shown that a majority runs without it.

use std::time::Instant;

use super::membership::{PeerReply, RemovalAction};
use super::replica::clocks;
use super::{Driver, health};
use crate::error::{LedgerError, UnusableCause, UnusableMember};
use crate::ledger::CALLED;
use crate::paxos::ballot::{Ballot, ServerId};
use crate::paxos::event::PaxosEvent;
use crate::paxos::message::{Envelope, PaxosMessage};
use crate::peer::PeerEvent;
use crate::peer::handshake::ServerInfo;
use crate::peer::notice::{PeerAddress, PeerConflict, PeerNotice};

impl Driver {
    pub(super) fn on_peer_event(&mut self, event: PeerEvent) {
        match event {
            PeerEvent::Frame(envelope) => self.on_frame(envelope),
            PeerEvent::Connected { peer, connection } => self.links.on_connected(peer, connection),
            PeerEvent::Notice { from, notice } => self.on_notice(from, notice),
            PeerEvent::Unreachable(peer) => self.feed(PaxosEvent::Unreachable(peer)),
            PeerEvent::Receiving(peer) => self.feed(PaxosEvent::Receiving(peer)),
            PeerEvent::Superseded => self.fail_as_unusable(UnusableCause::Superseded),
        }
    }

    fn on_frame(&mut self, envelope: Envelope) {
        if !self.roster.admits(envelope.from, envelope.from_incarnation.raw()) {
            return;
        }

        if let PaxosMessage::HeartbeatAck(ack) = &envelope.message {
            self.roster.on_stored(envelope.from, envelope.from_incarnation.raw(), ack.known_upto);
        }
        self.feed(PaxosEvent::Received(envelope));
    }

    fn on_notice(&mut self, from: ServerId, notice: PeerNotice) {
        if self.membership.is_retired() || from == self.replica.identity.server {
            return;
        }

        match notice {
            PeerNotice::Introduction(introduction) => {
                let was_admitted = self.roster.conflict_with(from).is_none();
                let address = introduction.address.clone();
                self.roster.introduce(from, introduction);
                if self.roster.conflict_with(from) != Some(PeerConflict::OldCopy) {
                    self.links.on_address(from, address);
                }

                self.compare_histories();
                if was_admitted && self.roster.conflict_with(from).is_some() {
                    tracing::warn!(
                        peer = %from,
                        "ignoring a server that runs on an old copy of its directory, or has another history"
                    );
                }
            }
            PeerNotice::Refusal { boot, conflict } => self.on_refusal(from, boot, conflict),
            PeerNotice::Health { ballot, health } => {
                let ballot = Ballot::from_raw(ballot);
                self.feed(health::silences(ballot, &health));
                self.health.on_report(ballot, health);
            }
            PeerNotice::Network { problems } => self.network.on_report(from, problems),
        }
    }

    fn on_refusal(&mut self, from: ServerId, boot: u64, conflict: PeerConflict) {
        if boot != self.membership.boot() {
            // The peer has told a process with this server's id to stop, but `boot` identifies another
            // process, which runs on a copy of this directory. Introduce this process again, so that the peer
            // knows that the original still runs.
            self.links.introduce_again(from);
            return;
        }
        // Ignore the demand to stop if its sender itself runs on an old copy of its data directory: this
        // server may be the last that has some acknowledged writes.
        if self.roster.conflict_with(from) == Some(PeerConflict::OldCopy) {
            return;
        }

        let has_other_leader = self.replica.leaderless.is_none() && self.replica.view.leader != from;
        match conflict {
            PeerConflict::OldCopy => self.fail_as_unusable(UnusableCause::OldCopy),
            // The sender says that this server's history has diverged, but this server follows another
            // leader. Ignore that: the sender may be a deposed leader whose clock stood still, and so may not
            // speak for the majority.
            PeerConflict::Diverged if has_other_leader => {}
            PeerConflict::Diverged => self.fail_as_unusable(UnusableCause::Diverged),
        }
    }

    pub(super) fn on_peer_reply(&mut self, reply: PeerReply) {
        match reply {
            PeerReply::Reconfig(connection, response) => {
                self.clients.on_reconfig_response(&self.replica, connection, response)
            }
            PeerReply::Info { address, info } => self.on_polled(address, &info),
        }
        self.route_client_outputs();
    }

    fn on_polled(&mut self, peer: String, info: &ServerInfo) {
        let ensemble = self.replica.identity.ensemble;
        if info.ensemble.succeeds(ensemble) {
            self.fail_as_unusable(UnusableCause::Superseded);
            return;
        }
        if info.ensemble != ensemble {
            return;
        }

        match self.membership.retire_if_removed(&self.replica, info) {
            None => self.links.on_found(info.server, PeerAddress { peer, bulk_port: info.bulk_port }),
            Some(RemovalAction::JoinsAnew) => self.fail_as_unusable(UnusableCause::Removed),
            Some(RemovalAction::AwaitsStop) => {
                self.clients.stop_serving();
                self.links.close_all();
            }
        }
    }

    /// Tells each member that runs on an old copy of its data directory, or whose history has diverged, to
    /// stop using its server id. On the leader, also proposes to update the members whose addresses or zone
    /// have changed.
    pub(super) fn tick_roster(&mut self) {
        self.fingerprints.release_below(self.replica.engine.status().floor);
        self.publish_position();
        self.roster.forget_removed(self.replica.config());
        self.compare_histories();

        let replica = &self.replica;
        for (server, (process, conflict)) in self.roster.conflicts() {
            // `process` claims this member's id, but runs on an old copy of its directory or has diverged.
            // Connect to that process's address, to tell it so, only if the member's original process is no
            // longer connected.
            if !self.links.is_connected(server) && replica.config().member(server).is_some() {
                self.links.on_address(server, process.address.clone());
            }

            let may_refuse = match conflict {
                // This server and the peer have applied different histories. Only a leader that a majority
                // follows knows that its own history is right, and may tell the peer to stop.
                PeerConflict::Diverged => replica.leads_majority(),
                PeerConflict::OldCopy => replica.leaderless.is_none() && replica.view.leader != server,
            };
            if may_refuse && replica.config().member(server).is_some() {
                self.links.notify(server, &PeerNotice::Refusal { boot: process.boot, conflict });
            }
        }

        if replica.view.leading && !replica.engine.is_changing() {
            let responding = replica.engine.members_within(clocks().at, u64::MAX);
            if let Some(change) = self.roster.due_change(replica.config(), &responding) {
                let event = self.membership.start_own_change(change);
                self.feed(event);
            }
        }
    }

    pub(super) fn publish_position(&self) {
        if !self.storage.is_stateless() {
            self.links.set_position(Some(self.fingerprints.newest()));
        }
    }

    fn compare_histories(&mut self) {
        if self.storage.is_stateless() {
            return;
        }

        let highest = self.replica.engine.highest_possible_slot(clocks().at);
        self.roster.compare(&self.fingerprints, highest);
    }

    /// Stops this server if it is the only voter, and a peer's incoming connection shows that it really
    /// belongs to a larger ensemble: the server has lost its disk, or runs on an old copy of its directory.
    pub(super) fn check_calls(&mut self) {
        // The check compares the peers with this server's membership, so wait until this server leads. Only a
        // leader is sure to have applied every membership that it has voted for.
        if !self.replica.view.leading {
            return;
        }

        for call in self.calls.take() {
            let own = self.replica.identity;

            // A member that has lost its disk may have founded a new ensemble by mistake. Only a newly
            // founded server stops when another ensemble connects, so that a misdirected peer can't stop an
            // established server.
            let is_new = self.replica.config().was_always_alone() && Instant::now() < self.new_until;
            if is_new && call.hello.ensemble != own.ensemble {
                tracing::error!(caller = %call.from.ip(), cell = %call.hello.ensemble, "a server of another coordinator calls");
                self.fail(LedgerError::Called { path: self.replica.options.data_dir.join(CALLED) }.into());
            } else if let Err(mut unusable) = call.check(own, self.replica.config()) {
                unusable.contacts.extend(self.links.addresses());
                self.fail(unusable.into());
            }
        }
    }

    pub(super) fn fail_as_unusable(&mut self, cause: UnusableCause) {
        self.fail(
            UnusableMember { server: self.replica.identity.server, cause, contacts: self.links.addresses() }
                .into(),
        );
    }
}
