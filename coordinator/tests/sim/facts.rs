//! The global view: every proposal, promise and durable vote of every server, and the values that these have
//! chosen. The invariants compare the servers with this; no server sees any of it.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use loggos_coordinator::paxos::ballot::{Ballot, ServerId, Slot};
use loggos_coordinator::paxos::event::{
    LedgerRecord, PaxosAction, PaxosEvent, PaxosStatus, PaxosWrite, RecoveredPaxosState,
};
use loggos_coordinator::paxos::membership::{ConfigHistory, EnsembleConfig};
use loggos_coordinator::paxos::monotonic_time::MonotonicTime;
use loggos_coordinator::paxos::quorum::majority;
use loggos_coordinator::paxos::value::SlotValue;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::EventType;

use crate::clocks::True;
use crate::disk::Disk;
use crate::replica::{ClientId, ConnectionFence, Effect, Replica};

/// An event that the invariants observe.
pub enum Observation<'a> {
    /// A server's process began.
    Started {
        /// The server.
        server: ServerId,
        /// The state recovered from disk at the start.
        recovered: &'a RecoveredPaxosState,
        /// The prefix that it has released, because it is covered elsewhere.
        released: Slot,
        /// Its clock.
        at: MonotonicTime,
    },
    /// A process ended, and its lease with it.
    Ended {
        /// The server.
        server: ServerId,
    },
    /// An engine took an event.
    Stepped {
        /// The server.
        server: ServerId,
        /// Its status before.
        before: &'a PaxosStatus,
        /// The event.
        event: &'a PaxosEvent,
        /// The actions of the step.
        actions: &'a [PaxosAction],
        /// Its status after.
        after: &'a PaxosStatus,
        /// Its clock.
        at: MonotonicTime,
        /// Its durable state at this moment.
        disk: &'a Disk,
    },
    /// A write became durable, even if it is never acknowledged.
    Durable {
        /// The server.
        server: ServerId,
        /// The write.
        write: &'a PaxosWrite,
    },
    /// A slot is chosen by durable votes.
    Chosen {
        /// The slot.
        slot: Slot,
        /// At which ballot.
        ballot: Ballot,
        /// The value.
        value: &'a SlotValue,
    },
    /// A server has applied a slot.
    Applied {
        /// The server.
        server: ServerId,
        /// The slot.
        slot: Slot,
        /// The value.
        value: &'a SlotValue,
        /// The effects of its entries.
        effects: &'a [Effect],
        /// The state after it.
        replica: &'a Replica,
    },
    /// A server installed a snapshot.
    Restored {
        /// The server.
        server: ServerId,
        /// The last slot that it covers.
        slot: Slot,
        /// The state.
        replica: &'a Replica,
    },
    /// A client has requested a read that must be fresh.
    ReadRequested {
        /// The server.
        server: ServerId,
        /// Its number there.
        read: u64,
    },
    /// It may be served now, from the state at this slot.
    ReadServed {
        /// The server.
        server: ServerId,
        /// Its number there.
        read: u64,
        /// The last slot applied there.
        applied: Slot,
    },
    /// A write is acknowledged to a client by a server that has applied up to `slot`.
    Acknowledged {
        /// The slot.
        slot: Slot,
    },
    /// A server puts a reply on a connection.
    Replied {
        /// The connection.
        fence: ConnectionFence,
        /// The zxid that the reply carries.
        zxid: Zxid,
    },
    /// A client has received a reply.
    Seen {
        /// The client.
        client: ClientId,
        /// The zxid that the reply carries.
        zxid: Zxid,
    },
    /// A connection has set a watch.
    Watching {
        /// The connection.
        fence: ConnectionFence,
        /// The node.
        path: &'a str,
        /// As of when.
        zxid: Zxid,
    },
    /// A server puts an event on a connection.
    WatchFired {
        /// The connection.
        fence: ConnectionFence,
        /// The node.
        path: &'a str,
        /// The change's zxid.
        zxid: Zxid,
    },
}

/// A lease that a leader relies on.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The true time at which it stops relying on it.
    pub ends: True,
}

/// A chosen slot.
#[derive(Clone, Debug)]
pub struct Decided {
    /// The value.
    pub value: SlotValue,
    /// The first ballot at which a majority had it.
    pub ballot: Ballot,
}

/// The votes at one ballot in one slot.
#[derive(Clone, Debug)]
pub struct Votes {
    /// The value.
    pub value: SlotValue,
    /// Those whose vote was durable at some time.
    pub by: BTreeSet<ServerId>,
}

/// The global view of a run.
pub struct Facts {
    /// True time.
    pub now: True,
    /// Slots after which a membership governs.
    pub alpha: u64,
    /// How long a lease lasts.
    pub lease: std::time::Duration,
    /// Whether all clocks have kept within the bound that leases rely on.
    pub clocks_bounded: bool,
    /// The value of each proposal, as first seen.
    pub proposals: BTreeMap<(Slot, Ballot), SlotValue>,
    /// Durable votes.
    pub votes: BTreeMap<Slot, BTreeMap<Ballot, Votes>>,
    /// The servers that have durably promised exactly this ballot.
    pub promises: BTreeMap<Ballot, BTreeSet<ServerId>>,
    /// The chosen values.
    pub chosen: BTreeMap<Slot, Decided>,
    /// The end of the chosen prefix.
    pub prefix: Slot,
    /// The memberships chosen in the prefix.
    pub configs: ConfigHistory,
    /// The entries that clients and leaders have submitted.
    pub submitted: HashSet<Bytes>,
    /// The highest durable promise of each identity.
    pub promised: BTreeMap<ServerId, Ballot>,
    /// Votes that corruption has made unreadable.
    pub lost: BTreeSet<(ServerId, Slot, Ballot)>,
    /// The leases that leaders rely on.
    pub leases: BTreeMap<ServerId, Lease>,
    /// Until when a session was promised to live.
    pub safe_until: BTreeMap<SessionId, True>,
    /// When each node's data changed.
    pub changes: BTreeMap<String, BTreeSet<Zxid>>,
    changes_upto: Slot,
    reported: BTreeSet<(Slot, Ballot)>,
}

impl Facts {
    /// Nothing has happened yet.
    pub fn new(founding: EnsembleConfig, alpha: u64, lease: std::time::Duration) -> Self {
        Self {
            now: 0,
            alpha,
            lease,
            clocks_bounded: true,
            proposals: BTreeMap::new(),
            votes: BTreeMap::new(),
            promises: BTreeMap::new(),
            chosen: BTreeMap::new(),
            prefix: Slot::ZERO,
            configs: ConfigHistory::founding(founding, alpha),
            submitted: HashSet::new(),
            promised: BTreeMap::new(),
            lost: BTreeSet::new(),
            leases: BTreeMap::new(),
            safe_until: BTreeMap::new(),
            changes: BTreeMap::new(),
            changes_upto: Slot::ZERO,
            reported: BTreeSet::new(),
        }
    }

    /// The membership of `slot`; `None` if what decides it is not chosen yet.
    pub fn config(&self, slot: Slot) -> Option<&Arc<EnsembleConfig>> {
        (slot.since(self.prefix) <= self.alpha).then(|| self.configs.at(slot))
    }

    /// All memberships that may matter: those that govern slots above `known`, and those proposed and not
    /// decided.
    pub fn live_configs(&self, known: Slot) -> Vec<Arc<EnsembleConfig>> {
        let entries = self.configs.entries();
        let ended = |at: &usize| {
            entries.get(at + 1).is_some_and(|(next, _)| self.configs.governs_from(*next) <= known.next())
        };
        let governing = (0..entries.len()).filter(|at| !ended(at));
        let mut configs: Vec<Arc<EnsembleConfig>> = governing.map(|at| Arc::clone(&entries[at].1)).collect();
        let open = self.proposals.range((self.prefix.next(), Ballot::NONE)..);
        configs.extend(open.filter_map(|(_, value)| value.config().cloned()));
        configs
    }

    /// Records a durable write, and returns what it has chosen.
    pub fn durable(&mut self, server: ServerId, write: &PaxosWrite) -> Vec<(Slot, Ballot, SlotValue)> {
        if let Some(ballot) = write.promise {
            self.promises.entry(ballot).or_default().insert(server);
            let known = self.promised.entry(server).or_default();
            *known = (*known).max(ballot);
        }
        let mut touched = BTreeSet::new();
        for record in &write.records {
            let LedgerRecord::Accepted { ballot, slot, value } = record else { continue };
            let at = self.votes.entry(*slot).or_default().entry(*ballot);
            at.or_insert_with(|| Votes { value: value.clone(), by: BTreeSet::new() }).by.insert(server);
            self.lost.remove(&(server, *slot, *ballot));
            touched.insert(*slot);
        }
        self.decide(touched)
    }

    fn decide(&mut self, mut slots: BTreeSet<Slot>) -> Vec<(Slot, Ballot, SlotValue)> {
        let mut news = Vec::new();
        while let Some(slot) = slots.pop_first() {
            let Some(config) = self.config(slot).cloned() else { continue };
            let Some(at) = self.votes.get(&slot) else { continue };
            let voters = config.voters();
            for (ballot, votes) in at {
                let count = votes.by.intersection(&voters).count();
                if count >= majority(voters.len()) && self.reported.insert((slot, *ballot)) {
                    news.push((slot, *ballot, votes.value.clone()));
                    let decided = Decided { value: votes.value.clone(), ballot: *ballot };
                    self.chosen.entry(slot).or_insert(decided);
                }
            }
            while let Some(decided) = self.chosen.get(&self.prefix.next()) {
                self.prefix = self.prefix.next();
                if let Some(config) = decided.value.config()
                    && self.configs.admits(self.prefix)
                {
                    self.configs.push(self.prefix, Arc::clone(config));
                }
                // One more slot's membership is known now.
                slots.insert(self.prefix.plus(self.alpha));
            }
        }
        news
    }

    /// The highest ballot below `below` at which `server` voted in `slot`, of the votes that still matter.
    pub fn highest_vote(
        &self,
        server: ServerId,
        slot: Slot,
        below: Ballot,
        voters: &BTreeSet<ServerId>,
    ) -> Option<Ballot> {
        let votes = self.votes.get(&slot)?.range(..below).rev();
        let mut own = votes.filter(|(_, votes)| votes.by.contains(&server));
        let matters = |ballot: &Ballot, votes: &Votes| {
            let may_vote = |voter: &&ServerId| {
                votes.by.contains(*voter)
                    || self.promised.get(*voter).is_none_or(|promised| promised <= ballot)
            };
            !self.lost.contains(&(server, slot, *ballot))
                || voters.iter().filter(may_vote).count() >= majority(voters.len())
        };
        own.find(|(ballot, votes)| matters(ballot, votes)).map(|(ballot, _)| *ballot)
    }

    /// Records what a slot's entries changed; false if that is known already.
    pub fn applied(&mut self, slot: Slot, effects: &[Effect]) -> bool {
        if slot <= self.changes_upto {
            return false;
        }
        self.changes_upto = slot;
        for applied in effects.iter().map(|effect| &effect.applied) {
            for event in &applied.events {
                if event.event.event != EventType::NodeChildrenChanged {
                    self.changes.entry(event.event.path.clone()).or_default().insert(applied.zxid);
                }
            }
        }
        true
    }

    /// A client has a confirmation that its session was active at `from`. The session is safe for another
    /// timeout, less the clock drift, if the last guarantee was renewed in time.
    pub fn promise_time(&mut self, session: SessionId, from: True, timeout_ms: u32) {
        let until = from + u64::from(timeout_ms) * 970;
        let known = self.safe_until.entry(session).or_insert(until);
        if *known >= self.now {
            *known = (*known).max(until);
        }
    }

    /// Records a proposal.
    pub fn propose(&mut self, slot: Slot, ballot: Ballot, value: &SlotValue) {
        self.proposals.entry((slot, ballot)).or_insert_with(|| value.clone());
    }
}
