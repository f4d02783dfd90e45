//! Detects bad network links between live brokers, and demotes one broker of each such link (decision 0083).
//! The *verdict* in the registry lists the bad links and the demoted brokers. Other modules read the verdict
//! from the view, and move partitions, groups and transactions away from demoted brokers.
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

/// How long a broker must keep running while it is reported as unreachable, before it contradicts the report.
/// The reporter probes each second, so by then it would have reached a broker that was only slow.
const CONTRADICT_AFTER: Duration = Duration::from_millis(1500);
/// The pause before a link report is written, so that probes that began together end up in one report.
const REPORT_PAUSE: Duration = Duration::from_millis(150);
/// How often the verdict is reconsidered while a link is bad.
const JUDGE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for writing a verdict. In a lost registry session, the write would take longer to fail by
/// itself.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// The brokers that report this broker as unreachable, each with the `since` of its report.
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

    /// Publishes the reports that call this broker unreachable although it keeps running. Such a report
    /// points to a bad link, and not to a stalled broker.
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

    /// Keeps this broker's link report in the registry up to date. Compares with the last write and not with
    /// the view, because behind a wrong MTU no further view may arrive.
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

            // Write only in the registered broker epoch: in another epoch, the broker id and its report may
            // belong to another process.
            let registered = self.metadata.view().brokers.get(&self.me).map(|me| me.epoch);
            if !is_write_due || registered != Some(broker_epoch) {
                continue;
            }

            // Abort the write when the broker epoch changes: a write in a lost session fails only seconds
            // after the next session has begun.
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

    /// Keeps the verdict up to date. Every broker computes verdicts, so that a new controller knows which
    /// links have relapsed.
    async fn keep_verdict(&self) {
        let mut views = self.metadata.changes();
        let mut judge = LinkFailureDetector::default();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            let verdict = judge.verdict(&view, Instant::now());
            // The verdict is reconsidered anyway, so a write that has timed out needs no other retry.
            let _ = tokio::time::timeout(RECORD_TIMEOUT, self.record(&view, &verdict)).await;

            let is_settled = verdict.links.is_empty() && verdict == view.links.verdict;
            drop(view);
            tokio::select! {
                changed = views.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(JUDGE_INTERVAL), if !is_settled => {}
            }
        }
    }

    /// Writes a changed verdict if this broker is the controller. Any broker may write a verdict that demotes
    /// the controller, and thereby deposes the controller, whose bad link may keep it from reading or
    /// writing.
    ///
    /// No verdict is unsafe. A verdict only says which brokers to prefer, and each move is fenced as after a
    /// broker's start.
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

        // After a conflict, the next view has another broker's verdict.
        if let Err(error) = written {
            tracing::debug!(%error, "the verdict on the links was not written");
        }
        self.metadata.wait_for(JUDGE_INTERVAL, |later| later.links.version != view.links.version).await;
    }

    /// Deletes the controller's node in the same `multi` that writes `verdict`, unless `controller` has
    /// already been replaced.
    async fn depose(&self, controller: BrokerId, verdict: Op) -> Result<(), RegistryError> {
        // Read the controller epoch first: if the controller is still the same afterwards, the epoch can't
        // belong to a newer controller.
        let fence = self.registry.current_fence().await?;
        if self.registry.controller().await? != Some(controller) {
            return Err(RegistryError::Conflict);
        }

        let ops = [fence.check(), verdict, Registry::abdicate()];
        self.registry.session().multi(&ops).await.map(drop)
    }

    /// Logs the changes of this broker's own links, and sets the gauges.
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
