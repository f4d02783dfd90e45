//! Decides when to test (probe) the network link to which other broker, and keeps the list of unreachable
//! brokers.
//!
//! A link in use is probed when its user reports a late response or a failed connection. Besides, all links
//! are probed round-robin at a fixed total rate, so that an idle broker's cost doesn't grow with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use loggos_registry::clock;
use tokio::sync::watch;
use tokio::time::Instant;

use super::probe::{LinkProbeResult, ProbeConnections, probe};
use super::suspicions::{LinkSuspicion, LinkSuspicions, PAUSE};
use crate::dialer::{Dialer, LinkSymptom};
use crate::metadata::{ClusterView, LinkFailure, Metadata};

/// The interval of routine probing. Each time (a *turn*), the next `PEERS_PER_TURN` brokers are probed,
/// round-robin.
const TURN_PAUSE: Duration = Duration::from_secs(4);
/// How many other brokers are probed in each step of the round-robin. An extra step runs when a peer is first
/// suspected. So if this broker's own network is at fault, its first report lists several unreachable peers,
/// and the one suspected peer is not wrongly blamed.
const PEERS_PER_TURN: usize = 2;

struct Peer {
    epoch: BrokerEpoch,
    /// The connections to the peer; `None` while a probe is using them.
    connections: Option<ProbeConnections>,
    probed_at: Instant,
}

/// The result of a probe, with the connections that the probe has used.
struct FinishedProbe {
    peer: BrokerId,
    /// The peer's broker epoch when the probe began.
    epoch: BrokerEpoch,
    began: Instant,
    connections: ProbeConnections,
    outcome: LinkProbeResult,
}

/// Schedules the probes of this broker's links, and publishes the peers that are unreachable.
pub(super) struct LinkProber {
    me: BrokerId,
    /// This broker's own broker epoch, which changes with each new registration.
    epochs: watch::Receiver<BrokerEpoch>,
    /// When this broker last registered anew.
    registered_at: Instant,
    dialer: Dialer,
    /// The other live brokers.
    peers: BTreeMap<BrokerId, Peer>,
    probes: FuturesUnordered<BoxFuture<'static, FinishedProbe>>,
    /// The peer that was probed last in the round-robin of routine probes.
    turn: BrokerId,
    /// When the last step of the round-robin of probes began.
    turned_at: Instant,
    /// When the next regular step of the round-robin of probes is due.
    next_turn: Instant,
    suspicions: LinkSuspicions,
    /// The brokers that, in the last metadata view, were demoted for a bad link or reported this broker as
    /// unreachable. Kept so that only brokers that newly enter this set are probed at once.
    suspected: BTreeSet<BrokerId>,
    unreachable: watch::Sender<BTreeMap<BrokerId, LinkFailure>>,
}

impl LinkProber {
    pub fn new(
        me: BrokerId,
        epochs: watch::Receiver<BrokerEpoch>,
        dialer: Dialer,
        unreachable: watch::Sender<BTreeMap<BrokerId, LinkFailure>>,
    ) -> Self {
        Self {
            me,
            epochs,
            registered_at: Instant::now(),
            dialer,
            peers: BTreeMap::new(),
            probes: FuturesUnordered::new(),
            turn: me,
            turned_at: Instant::now(),
            next_turn: Instant::now() + TURN_PAUSE,
            suspicions: LinkSuspicions::default(),
            suspected: BTreeSet::new(),
            unreachable,
        }
    }

    pub async fn run(mut self, metadata: Metadata) {
        let mut views = metadata.changes();
        views.mark_changed();
        let dialer = self.dialer.clone();
        self.epochs.mark_unchanged();

        loop {
            let suspicion_due = self.suspicions.next_due().map(|due| tokio::time::sleep_until(due.into()));
            let suspicion_due = OptionFuture::from(suspicion_due);
            tokio::select! {
                changed = views.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let view = Arc::clone(&views.borrow_and_update());
                    self.follow(&view);
                }
                Ok(()) = self.epochs.changed() => self.note_registration(),
                Some(probed) = self.probes.next() => self.note(probed),
                suspects = dialer.suspects() => {
                    for suspicion in suspects {
                        self.suspicions.raise(suspicion, Instant::now().into_std());
                    }
                    self.probe_suspects();
                }
                Some(()) = suspicion_due => self.probe_suspects(),
                () = tokio::time::sleep_until(self.next_turn), if !self.peers.is_empty() => {
                    self.next_turn = Instant::now() + TURN_PAUSE;
                    self.take_turn();

                    // Also probe each of this broker's links that the registry lists as bad. Such a link is
                    // trusted again after a time without failures, so it must be tested during that time.
                    let view = metadata.view();
                    for link in &view.links.verdict.links {
                        if let Some(peer) = link.other_end(self.me) {
                            self.begin_probe(peer, false);
                        }
                    }
                }
            }
        }
    }

    /// Updates the peers from new metadata, and forgets brokers that have left. Probes the brokers that have
    /// just joined, have just been demoted, or have just reported this broker as unreachable.
    fn follow(&mut self, view: &ClusterView) {
        let me = self.me;
        let is_peer = |id: &BrokerId| *id != me && view.brokers.contains_key(id);
        self.peers.retain(|id, _| is_peer(id));
        self.suspicions.retain(|id| is_peer(&id));
        self.unreachable.send_if_modified(|unreachable| {
            let before = unreachable.len();
            unreachable.retain(|id, _| is_peer(id));
            unreachable.len() != before
        });

        for (id, broker) in view.brokers.iter().filter(|(id, _)| is_peer(id)) {
            if let Some(peer) = self.peers.get_mut(id) {
                peer.epoch = broker.epoch;
                continue;
            }

            let connections = Some(ProbeConnections::default());
            self.peers.insert(*id, Peer { epoch: broker.epoch, connections, probed_at: Instant::now() });
            self.begin_probe(*id, false);
        }

        let mut suspected = view.links.verdict.demoted.clone();
        suspected.extend(view.links.reports.keys().filter(|id| view.links.failure(**id, me).is_some()));
        // Probe the newly suspected peers at once, without the backoff for local suspicions: some broker's
        // probe has already failed on one of their links.
        for peer in &suspected - &self.suspected {
            if self.probe_suspect((peer, LinkSymptom::Silence)) {
                self.take_turn();
            }
        }
        self.suspected = suspected;
    }

    /// Handles a new registration of this broker, as after a lost session. Clears `passes_small_requests` in
    /// all failures, since that flag would prove a bad link. While this broker was unregistered, peers
    /// refused its new connections but served its open ones, so probes may have failed and small requests
    /// passed on a healthy link.
    fn note_registration(&mut self) {
        self.registered_at = Instant::now();
        self.unreachable.send_modify(|unreachable| {
            for failure in unreachable.values_mut() {
                failure.passes_small_requests = false;
            }
        });

        // Probe the next few peers at once, since a bad network link may be why this broker lost its
        // ZooKeeper session.
        self.take_turn();
    }

    /// Probes the peers for which a late response or a failed connection was reported, and whose backoff has
    /// ended.
    fn probe_suspects(&mut self) {
        let now = Instant::now().into_std();
        for suspicion in self.suspicions.take_due(now) {
            if !self.probe_suspect(suspicion) {
                continue;
            }

            if self.suspicions.is_repeated(suspicion) {
                // This peer was suspected recently too. Don't probe further peers at once, as for a first
                // suspicion. Only bring the next routine probes forward, so that the number of probes doesn't
                // grow with the load.
                self.next_turn = self.next_turn.min(self.turned_at + PAUSE.max);
            } else {
                self.take_turn();
            }
            self.suspicions.note_probe(suspicion, now);
        }
    }

    /// Begins a probe of a suspected peer and returns true, unless a probe is under way or has just begun.
    fn probe_suspect(&mut self, (id, symptom): LinkSuspicion) -> bool {
        let is_due = |peer: &Peer| peer.connections.is_some() && peer.probed_at.elapsed() >= PAUSE.first;
        if !self.peers.get(&id).is_some_and(is_due) {
            return false;
        }

        self.begin_probe(id, symptom == LinkSymptom::NoConnection);
        true
    }

    fn take_turn(&mut self) {
        self.turned_at = Instant::now();
        let (earlier, later): (Vec<BrokerId>, Vec<BrokerId>) =
            self.peers.keys().copied().partition(|id| *id <= self.turn);
        for id in later.into_iter().chain(earlier).take(PEERS_PER_TURN) {
            self.turn = id;
            self.begin_probe(id, false);
        }
    }

    /// Begins a probe of a peer, unless a probe is already under way.
    fn begin_probe(&mut self, id: BrokerId, must_connect: bool) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(mut connections) = peer.connections.take() else { return };
        let began = Instant::now();
        peer.probed_at = began;

        let epoch = peer.epoch;
        let dialer = self.dialer.clone();
        let probing = async move {
            let outcome = probe(&dialer, id, &mut connections, must_connect).await;
            FinishedProbe { peer: id, epoch, began, connections, outcome }
        };
        self.probes.push(probing.boxed());
    }

    fn note(&mut self, FinishedProbe { peer: id, epoch, began, connections, outcome }: FinishedProbe) {
        // Ignore the result if the peer has left the cluster. Also ignore it if the peer has left and
        // returned since the probe began: a later probe is then under way, and counts instead.
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.probed_at != began {
            return;
        }
        peer.connections = Some(connections);

        let LinkProbeResult::Failed { passes_small_requests } = outcome else {
            self.unreachable.send_if_modified(|unreachable| unreachable.remove(&id).is_some());
            return;
        };

        self.suspicions.retain(|peer| peer != id);

        let passes_small_requests = passes_small_requests && began >= self.registered_at;
        self.unreachable.send_if_modified(|unreachable| {
            let known = unreachable.get(&id).filter(|known| known.peer_epoch == epoch);
            let failure = LinkFailure {
                peer_epoch: epoch,
                since: known.map_or_else(clock::now, |known| known.since),
                passes_small_requests: passes_small_requests
                    || known.is_some_and(|known| known.passes_small_requests),
            };
            unreachable.insert(id, failure) != Some(failure)
        });

        // The probe has failed, so start the next at once. The peer is then removed from the unreachable
        // peers as soon as the link works again.
        self.begin_probe(id, false);
    }
}
