//! The failure detector for the network links between brokers. From each broker's report of the peers that it
//! can't reach, it derives a *verdict*: which links are bad, and which brokers to demote (relieve of
//! leaderships and coordinator roles). A link stays bad until it has worked for a probation period. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use loggos_limits::Backoff;
use loggos_planner::BrokerState;
use loggos_protocol::ids::BrokerId;

use super::choice::choose;
use crate::metadata::{BrokerLink, ClusterView, LinkVerdict};

/// How long a bad network link must work again before it is trusted. The time doubles whenever the link fails
/// anew. The shortest time is longer than one probe of the link, so that a restarted broker can find and
/// report the failure again.
const PROBATION: Backoff = Backoff::from_millis(5_000, 160_000);
/// How long the detector remembers that a network link was bad. If the link fails again later than this, its
/// probation (the time that it must work to be trusted) doesn't double. Also, a demoted broker's links count
/// as bad for at most this long while that broker is down.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// What this broker has seen of a network link between two brokers that is bad, or was bad recently.
struct History {
    /// Whether the list of bad links in the registry had this link when it was last evaluated. If the link is
    /// off that list and fails again, the failure is a relapse, which doubles `probation`.
    was_recorded: bool,
    bad_at: Instant,
    reported_at: Instant,
    /// The last time at which a broker reported the link as failing, or the link couldn't be tested because
    /// its demoted broker was down. The link counts as bad until `probation` after this time.
    suspected_at: Instant,
    probation: Duration,
}

/// Decides from the brokers' reports which links are bad, and which brokers to demote.
#[derive(Default)]
pub(super) struct LinkFailureDetector {
    histories: BTreeMap<BrokerLink, History>,
}

impl LinkFailureDetector {
    /// Computes which network links are bad now, and which brokers to demote for them. The result should
    /// replace `view.links.verdict` in the registry. Call this method for each new view, and about once a
    /// second while a link is bad.
    pub fn verdict(&mut self, view: &ClusterView, now: Instant) -> LinkVerdict {
        let recorded = &view.links.verdict;
        let links = self.bad_links(view, now);
        let is_live = |broker: &BrokerId| view.brokers.contains_key(broker);

        let rank = |broker: BrokerId| {
            let reporters = view.links.reports.values().filter(|one| one.unreachable.contains_key(&broker));
            let is_in_maintenance = view.broker_states.of(broker) == BrokerState::Maintenance;
            let led = view.replica_counts.get(&broker).map_or(0, |counts| counts.preferred);
            (reporters.count(), is_in_maintenance, Reverse(led), view.controller != Some(broker), broker)
        };

        let mut in_use = links.clone();
        in_use.retain(|link| link.ends().iter().all(is_live));
        let mut chosen = choose(&in_use, view.brokers.len(), &recorded.demoted, rank);
        if chosen.is_none() {
            // Covering all bad links would demote too many brokers. Retry with only the links that a broker
            // still reports as failing. The other links work again and only wait to be trusted, so they must
            // not prevent a demotion.
            in_use.retain(|link| view.links.is_reported(*link));
            chosen = choose(&in_use, view.brokers.len(), &recorded.demoted, rank);
        }

        debug_assert!(chosen.iter().flatten().all(is_live), "a broker that is down is chosen for demotion");

        // Keep a demoted broker demoted while it is not registered and its link counts as bad. The bad link
        // may have cost it its session, and it should not get leaderships back as soon as it returns.
        let mut demoted = chosen.unwrap_or_default();
        let ends = links.iter().flat_map(|link| link.ends());
        demoted.extend(ends.filter(|end| !is_live(end) && recorded.demoted.contains(end)));

        let has_bad_link = |broker: &BrokerId| links.iter().any(|link| link.ends().contains(broker));
        assert!(demoted.iter().all(has_bad_link), "a broker is demoted without a bad link");
        LinkVerdict { links, demoted }
    }

    /// The network links that fail now, plus the links that the registry lists as bad and that have not yet
    /// worked for long enough to be trusted again.
    fn bad_links(&mut self, view: &ClusterView, now: Instant) -> BTreeSet<BrokerLink> {
        let recorded = &view.links.verdict;
        let mut links = &view.failing_links() | &recorded.links;
        // Drop malformed links, such as one from a broker to itself: the list in the registry may hold any
        // pair of broker ids.
        links.retain(|link| link.is_between_two());

        self.histories.retain(|_, history| now.duration_since(history.bad_at) < FORGET_AFTER);

        links.retain(|link| {
            let first = History {
                was_recorded: false,
                bad_at: now,
                reported_at: now,
                suspected_at: now,
                probation: PROBATION.first,
            };
            let history = self.histories.entry(*link).or_insert(first);
            let is_recorded = recorded.links.contains(link);
            let is_relapse = history.was_recorded && !is_recorded;
            if is_relapse {
                history.probation = PROBATION.after(history.probation);
            }
            debug_assert!(history.probation >= PROBATION.first, "a relapse shortens the probation");
            history.was_recorded = is_recorded;
            history.bad_at = now;

            let is_reported = view.links.is_reported(*link);
            if is_reported {
                history.reported_at = now;
            }

            let is_absent =
                |end: &BrokerId| recorded.demoted.contains(end) && !view.brokers.contains_key(end);
            let is_awaited =
                link.ends().iter().any(is_absent) && now.duration_since(history.reported_at) < FORGET_AFTER;
            if is_reported || is_awaited {
                history.suspected_at = now;
            }

            let is_bad = now.duration_since(history.suspected_at) < history.probation;
            assert!(is_bad || !is_reported, "a link ends its probation while it is reported");
            is_bad
        });
        links
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::metadata::links::tests::{A, B, C, cluster, report};

    /// A simulated cluster of three brokers, in which the failure detector runs once a second and its result
    /// is stored in the view.
    struct Cluster {
        view: ClusterView,
        judge: LinkFailureDetector,
        now: Instant,
        /// How often the set of brokers that are demoted has changed.
        changes: usize,
    }

    impl Cluster {
        fn new(now: Instant) -> Self {
            Self { view: cluster(3), judge: LinkFailureDetector::default(), now, changes: 0 }
        }

        /// Lets `seconds` pass in which the `failures` are reported, each as (reporting broker, unreachable
        /// broker). Returns the brokers that are then demoted.
        fn after(&mut self, seconds: u64, failures: &[(BrokerId, BrokerId)]) -> Vec<BrokerId> {
            self.view.links.reports.clear();
            for (from, to) in failures {
                report(&mut self.view, *from, *to, true);
            }

            for _ in 0..seconds {
                self.now += Duration::from_secs(1);
                let verdict = self.judge.verdict(&self.view, self.now);
                self.changes += usize::from(verdict.demoted != self.view.links.verdict.demoted);
                self.view.links.verdict = verdict;
            }
            self.view.links.verdict.demoted.iter().copied().collect()
        }
    }

    #[test]
    fn the_unreachable_end_is_demoted_and_returns_later_after_each_relapse() {
        let mut three = Cluster::new(Instant::now());
        for probation in [5, 10, 20] {
            assert_eq!(three.after(1, &[(C, B)]), [B]);
            assert_eq!(three.after(probation - 1, &[]), [B]);
            assert!(three.after(2, &[]).is_empty());
        }

        three.after(600, &[]);
        assert_eq!(three.after(1, &[(C, B)]), [B]);
        assert!(three.after(5, &[]).is_empty(), "old failures are forgotten");
    }

    #[test]
    fn a_link_on_probation_does_not_delay_the_choice_for_a_new_fault() {
        let mut three = Cluster::new(Instant::now());
        assert_eq!(three.after(1, &[(C, B)]), [B]);
        assert_eq!(three.after(1, &[(B, A), (C, A)]), [A]);
        assert!(three.after(1, &[(B, A), (C, A), (C, B)]).is_empty(), "all links are bad");
    }

    #[test]
    fn a_broker_stays_demoted_over_a_restart_and_returns_when_it_is_needed() {
        let mut three = Cluster::new(Instant::now());
        assert_eq!(three.after(1, &[(C, B)]), [B]);

        let registration = three.view.brokers.remove(&B).unwrap();
        assert_eq!(three.after(60, &[]), [B]);
        three.view.brokers.insert(B, registration);
        assert_eq!(three.after(4, &[]), [B]);

        three.view.brokers.remove(&A);
        assert!(three.after(1, &[(C, B)]).is_empty(), "one of two is no minority");
    }

    proptest! {
        #[test]
        fn no_stored_verdict_or_report_breaks_an_invariant(
            links in proptest::collection::vec((-1..6i32, -1..6i32), 0..6),
            demoted in proptest::collection::vec(-1..6i32, 0..4),
            failures in proptest::collection::vec((-1..6i32, -1..6i32), 0..6),
        ) {
            let mut view = cluster(4);
            let stored = serde_json::json!({ "links": links, "aside": demoted });
            view.links.verdict = serde_json::from_value(stored).unwrap();
            for (from, to) in failures {
                report(&mut view, BrokerId::new(from), BrokerId::new(to), true);
            }

            let verdict = LinkFailureDetector::default().verdict(&view, Instant::now());
            prop_assert!(verdict.demoted.iter().filter(|broker| view.brokers.contains_key(broker)).count() < 2);
        }

        #[test]
        fn a_flapping_link_moves_clients_only_a_few_times(
            phases in proptest::collection::vec((1..20u64, 1..150u64, any::<bool>()), 1..40),
        ) {
            let mut three = Cluster::new(Instant::now());
            for (failing, working, is_reversed) in phases {
                three.after(failing, &[if is_reversed { (B, C) } else { (C, B) }]);
                three.after(working, &[]);
            }
            // The time that the link must work to be trusted doubles with each failure. At the sixth it is
            // 160 s, longer than the link ever works here. So there are at most six demotions and five
            // returns.
            prop_assert!(three.changes <= 11);
        }
    }
}
