//! Detects bad network links between live brokers, and *demotes* one broker of each such link (decision
//! 0083): other modules move partition leaderships, groups and transactions away from that broker. Each
//! broker tests its links with *probes*, and reports failures in the registry. From these reports the
//! controller writes the *verdict*, a registry node that lists the bad links and the demoted brokers.
//!
//! | File | Job |
//! |---|---|
//! | `mod` | Writes this broker's report and the verdict, and tells the operator |
//! | `probe` | One probe of a link |
//! | `prober` | When to probe which peer |
//! | `suspicions` | How long a repeated suspicion waits for its probe (pure) |
//! | `failure_detector` | Which links count as bad, and for how long (pure) |
//! | `choice` | Which brokers are demoted (pure) |

mod choice;
mod failure_detector;
mod probe;
mod prober;
mod suspicions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_boxed::boxed;
use loggos_protocol::facts::BadLink;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, Timestamp};
use loggos_registry::{Op, Registry, RegistryError};
use tokio::sync::watch;

pub use self::probe::{PADDING_BYTES, PADDING_TAG};
use self::prober::LinkProber;
use crate::dialer::Dialer;
use crate::metadata::{ClusterView, LinkFailure, LinkReport, LinkVerdict, Metadata};
use failure_detector::LinkFailureDetector;

loggos_metrics::declare! {
    LINK_BAD: Gauge(Number) = "loggos_broker_link_bad",
        "1 while the link between this broker and a running peer fails";
    DEMOTED: Gauge(Number) = "loggos_broker_stands_aside",
        "1 while this broker leaves its partitions, groups and transactions to others, because of a bad link";
}

/// When a peer reports this broker as unreachable, this broker waits until it has run for this long, and then
/// states in the registry that it is running, so the network must be at fault. The peer retries each second,
/// so by then it would have reached a broker that was only slow.
const CONTRADICT_AFTER: Duration = Duration::from_millis(1500);
/// The pause before this broker writes its list of unreachable peers to the registry, so that probes that
/// fail at about the same time cause only one write.
const REPORT_PAUSE: Duration = Duration::from_millis(150);
/// While a network link is bad, how often this broker reevaluates which links are bad and which brokers are
/// demoted.
const JUDGE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for writing the list of bad links and demoted brokers to the registry. Without it, a write in
/// a lost ZooKeeper session would take longer to fail.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// The brokers that report this broker as unreachable, each with the time when its probes began to fail. That
/// time identifies the failure.
type Reporters = BTreeMap<BrokerId, Timestamp>;

/// Monitors one broker's links to the other brokers. Must run only while the broker serves its port: a broker
/// that is starting or stopping is unreachable for a good reason.
pub struct LinkWatcher {
    pub me: BrokerId,
    pub epochs: watch::Receiver<BrokerEpoch>,
    pub registry: Registry,
    pub metadata: Metadata,
    pub dialer: Dialer,
}

impl LinkWatcher {
    /// Runs until the task is cancelled.
    #[boxed]
    pub async fn run(self) {
        let (set_unreachable, unreachable) = watch::channel(BTreeMap::new());
        let (set_contradicted, contradicted) = watch::channel(Reporters::new());
        let prober = LinkProber::new(self.me, self.epochs.clone(), self.dialer.clone(), set_unreachable);

        tokio::join!(
            prober.run(self.metadata.clone()),
            self.contradict(set_contradicted),
            self.keep_report(unreachable, contradicted),
            self.keep_verdict(),
            self.tell_operator(),
        );
    }

    /// Finds the peers that report this broker as unreachable although it keeps running, and sends them to
    /// `contradicted`, from where `keep_report` writes them to the registry. That tells the cluster that the
    /// network link is bad, and that this broker hasn't merely stalled.
    async fn contradict(&self, contradicted: watch::Sender<Reporters>) {
        let reporters = |view: &ClusterView| -> Reporters {
            let failures = view.links.reports.keys().map(|id| (*id, view.links.failure(*id, self.me)));
            failures.filter_map(|(id, failure)| Some((id, failure?.since))).collect()
        };

        let mut views = self.metadata.changes();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            let mut lasting = reporters(&view);
            drop(view);

            let is_current = *contradicted.borrow() == lasting;
            if is_current {
                if views.changed().await.is_err() {
                    return;
                }
                continue;
            }

            probe::run_for(CONTRADICT_AFTER).await;
            let later = reporters(&self.metadata.view());
            lasting.retain(|reporter, since| later.get(reporter) == Some(&*since));
            contradicted.send_replace(lasting);
        }
    }

    /// Keeps this broker's `LinkReport` in the registry up to date: the peers that it can't reach
    /// (`unreachable`), and the peers that can't reach it although it runs (`contradicted`). Detects changes
    /// by comparing with its own last write, and not with the cached metadata: with a wrong MTU, large
    /// metadata updates may no longer arrive.
    async fn keep_report(
        &self,
        mut unreachable: watch::Receiver<BTreeMap<BrokerId, LinkFailure>>,
        mut contradicted: watch::Receiver<Reporters>,
    ) {
        let mut epochs = self.epochs.clone();
        let mut written = None;
        let mut is_write_due = false;
        loop {
            if !is_write_due {
                let changed = tokio::select! {
                    changed = unreachable.changed() => changed,
                    changed = contradicted.changed() => changed,
                    changed = epochs.changed() => changed,
                };
                if changed.is_err() {
                    return;
                }
            }
            tokio::time::sleep(REPORT_PAUSE).await;

            let broker_epoch = *epochs.borrow_and_update();
            let report = LinkReport {
                broker_epoch,
                unreachable: unreachable.borrow_and_update().clone(),
                running_despite: contradicted.borrow_and_update().clone(),
            };
            let is_empty = report.unreachable.is_empty() && report.running_despite.is_empty();
            let report = if is_empty { None } else { Some(report) };
            is_write_due |= report != written;

            // Write the report only if the metadata shows this broker as registered with `broker_epoch`.
            // Otherwise another process may have taken over the broker id, and its report must not be
            // overwritten.
            let registered = self.metadata.view().brokers.get(&self.me).map(|me| me.epoch);
            if !is_write_due || registered != Some(broker_epoch) {
                continue;
            }

            // Abort the write if this broker registers anew, which changes its epoch. The write was sent in
            // the lost session, and would hold up the next report for seconds before it fails.
            let result = tokio::select! {
                result = LinkReport::write(&self.registry, self.me, report.as_ref()) => result,
                Ok(()) = epochs.changed() => Err(RegistryError::Expired),
            };
            match result {
                Ok(()) => {
                    written = report;
                    is_write_due = false;
                }
                Err(error) => tracing::debug!(%error, "can't report the links; retrying"),
            }
        }
    }

    /// Keeps the registry's list of bad links and demoted brokers (the verdict) up to date. Normally only the
    /// controller writes it. But every broker computes it, so that a new controller knows which links have
    /// failed repeatedly.
    async fn keep_verdict(&self) {
        let mut views = self.metadata.changes();
        let mut judge = LinkFailureDetector::default();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            let verdict = judge.verdict(&view, Instant::now());
            // Ignore a timeout: the next iteration of this loop computes the verdict again, and retries the
            // write.
            let _ = tokio::time::timeout(RECORD_TIMEOUT, self.record(&view, &verdict)).await;

            let is_settled = verdict.links.is_empty() && verdict == view.links.verdict;
            drop(view);
            tokio::select! {
                changed = views.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(JUDGE_INTERVAL), if !is_settled => {}
            }
        }
    }

    /// Writes `verdict` (the bad network links and the demoted brokers) to the registry, if it has changed
    /// and this broker is the controller. If it demotes the controller, any broker writes it and deposes the
    /// controller, whose bad link may keep it from doing so itself.
    ///
    /// A wrong verdict can't lose data. It only says which brokers to prefer, and the resulting changes of
    /// leaders and coordinators are fenced by epochs like any others.
    async fn record(&self, view: &ClusterView, verdict: &LinkVerdict) {
        let Some(controller) = view.controller else { return };
        let deposes = verdict.demoted.contains(&controller);
        let is_due = deposes || (controller == self.me && *verdict != view.links.verdict);
        if !is_due {
            return;
        }

        let Some(replacement) = view.links.replace_verdict(verdict) else { return };
        let written = if deposes {
            self.depose(controller, replacement).await
        } else {
            self.registry.session().multi(&[replacement]).await.map(drop)
        };

        // A failed write needs no handling. After a conflict, another broker's write shows in the next view,
        // and the caller then evaluates the links again.
        if let Err(error) = written {
            tracing::debug!(%error, "the verdict on the links was not written");
        }
        self.metadata.wait_for(JUDGE_INTERVAL, |later| later.links.version != view.links.version).await;
    }

    /// Deletes the controller's node, which triggers a controller election, in the same `multi` as the
    /// operation `verdict`, which writes the list of demoted brokers. Fails if `controller` is no longer the
    /// controller.
    async fn depose(&self, controller: BrokerId, verdict: Op) -> Result<(), RegistryError> {
        // Read the controller epoch first, and then check that `controller` still holds the role. In the
        // other order, the epoch could be a newer controller's, which the `multi` would then depose.
        let fence = self.registry.current_fence().await?;
        if self.registry.controller().await? != Some(controller) {
            return Err(RegistryError::Conflict);
        }

        let ops = [fence.check(), verdict, Registry::abdicate()];
        self.registry.session().multi(&ops).await.map(drop)
    }

    /// Logs when a network link of this broker turns bad or recovers, and when the broker is demoted for a
    /// bad link or restored. Also sets the matching gauges.
    async fn tell_operator(&self) {
        let mut views = self.metadata.changes();
        let mut known: BTreeMap<(BrokerId, String), BadLink> = BTreeMap::new();
        let mut was_demoted = false;
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            let is_demoted = view.is_demoted(self.me);
            let mut failing = BTreeMap::new();
            for link in view.bad_links().into_iter().filter(|link| link.is_failing) {
                if link.from == self.me {
                    failing.insert((link.to, link.to_host.clone()), link);
                } else if link.to == self.me {
                    failing.insert((link.from, link.from_host.clone()), link);
                }
            }
            drop(view);

            let gauge = |(peer, host): &(BrokerId, String)| {
                LINK_BAD.with([("peer", peer.to_string()), ("peer_host", host.clone())])
            };
            for (peer, link) in &failing {
                if !known.contains_key(peer) {
                    gauge(peer).set(1.0);
                    tracing::warn!("{link}: check the route, the firewall and the MTU between the two");
                }
            }
            for peer in known.keys() {
                if !failing.contains_key(peer) {
                    gauge(peer).set(0.0);
                    tracing::info!(peer = %peer.0, host = %peer.1, "a link is no longer reported as bad");
                }
            }
            known = failing;

            DEMOTED.set(f64::from(is_demoted));
            if is_demoted && !was_demoted {
                tracing::warn!("this broker steps aside until its links work again");
            } else if was_demoted && !is_demoted {
                tracing::info!("this broker no longer stands aside");
            }
            was_demoted = is_demoted;

            if views.changed().await.is_err() {
                return;
            }
        }
    }
}
