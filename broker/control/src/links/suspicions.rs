//! Decides when to probe the network link to a peer after a *suspicion*: a late response or a failed
//! connection. Pure.
//!
//! An overloaded peer is suspected again and again, and a probe each time would add to its load. So repeated
//! suspicions back off while the probes pass. They are delayed and not dropped: a fetcher suspects its leader
//! only once for a response that never comes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_limits::Backoff;
use loggos_protocol::ids::BrokerId;

use crate::dialer::LinkSymptom;

/// The backoff between two probes of a peer that keeps being suspected. The maximum is small enough not to
/// delay detection much: after a passed probe, a link that goes bad takes about a second to cause a late
/// response anyway. So the backoff adds at most one second, and brokers still stop using a bad link within
/// ten seconds.
pub(super) const PAUSE: Backoff = Backoff::from_millis(500, 2_000);
/// If a peer's symptom has caused no probe for this long, the backoff is reset, and the next such symptom is
/// probed at once.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// A peer, and why its network link is suspected: a late response or a failed connection. Each symptom has
/// its own backoff, because a probe that passes on an open connection says nothing about new connections.
pub(super) type LinkSuspicion = (BrokerId, LinkSymptom);

/// When the last probe for a suspected peer began, and the pause until the next probe may begin.
struct LastProbe {
    began: Instant,
    pause: Duration,
}

/// The suspected links that wait for a probe, with each suspicion's backoff.
#[derive(Default)]
pub(super) struct LinkSuspicions {
    /// The suspicions that wait for a probe, each with the time when its probe is due.
    waiting: BTreeMap<LinkSuspicion, Instant>,
    probed: BTreeMap<LinkSuspicion, LastProbe>,
}

impl LinkSuspicions {
    pub fn raise(&mut self, suspicion: LinkSuspicion, now: Instant) {
        if self.probed.get(&suspicion).is_some_and(|last| now >= last.began + FORGET_AFTER) {
            self.probed.remove(&suspicion);
        }

        let due = self.probed.get(&suspicion).map_or(now, |last| last.began + last.pause);
        self.waiting.entry(suspicion).or_insert(due);
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.waiting.values().copied().min()
    }

    /// Removes and returns the suspected peers whose probe is due. If a peer has both symptoms, the failed
    /// connection comes before the late response.
    pub fn take_due(&mut self, now: Instant) -> Vec<LinkSuspicion> {
        let due = self.waiting.iter().rev().filter(|(_, due)| **due <= now);
        let due = Vec::from_iter(due.map(|(suspicion, _)| *suspicion));
        self.waiting.retain(|_, due| *due > now);
        due
    }

    pub fn is_repeated(&self, suspicion: LinkSuspicion) -> bool {
        self.probed.contains_key(&suspicion)
    }

    /// Notes that a probe has begun for `suspicion`, which doubles the pause before the next.
    pub fn note_probe(&mut self, suspicion: LinkSuspicion, now: Instant) {
        let previous = self.probed.get(&suspicion).map_or(Duration::ZERO, |last| last.pause);
        self.probed.insert(suspicion, LastProbe { began: now, pause: PAUSE.after(previous) });
    }

    /// Ends the backoff of the peers that `keep` rejects, and drops their suspicions.
    pub fn retain(&mut self, keep: impl Fn(BrokerId) -> bool) {
        self.waiting.retain(|(peer, _), _| keep(*peer));
        self.probed.retain(|(peer, _), _| keep(*peer));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PEER: BrokerId = BrokerId::new(2);
    const SILENT: LinkSuspicion = (PEER, LinkSymptom::Silence);
    const TICK_MS: u64 = 100;

    /// Raises suspicions at these times in milliseconds, and returns the times of the resulting probes.
    fn probes_for(raised: &[u64]) -> Vec<u64> {
        let start = Instant::now();
        let mut suspicions = LinkSuspicions::default();
        let mut probes = Vec::new();
        let end = raised.iter().max().map_or(0, |last| last + 60_000);
        for millis in (0..end).step_by(TICK_MS as usize) {
            let now = start + Duration::from_millis(millis);
            if raised.contains(&millis) {
                suspicions.raise(SILENT, now);
            }

            let is_due = suspicions.next_due().is_some_and(|due| due <= now);
            assert_eq!(suspicions.take_due(now), Vec::from_iter(is_due.then_some(SILENT)));
            if is_due {
                suspicions.note_probe(SILENT, now);
                probes.push(millis);
            }
        }
        probes
    }

    #[test]
    fn repeated_suspicions_back_off_until_the_link_has_been_calm() {
        let mut raised = Vec::from_iter((0..6_000).step_by(TICK_MS as usize));
        raised.extend([20_000, 20_100]);
        assert_eq!(probes_for(&raised), [0, 500, 1_500, 3_500, 5_500, 7_500, 20_000, 20_500]);
    }

    #[test]
    fn another_peer_another_symptom_and_a_link_that_has_failed_are_probed_at_once() {
        let now = Instant::now();
        let mut suspicions = LinkSuspicions::default();
        suspicions.note_probe(SILENT, now);

        let others = [(BrokerId::new(3), LinkSymptom::Silence), (PEER, LinkSymptom::NoConnection)];
        for suspicion in [SILENT, others[0], others[1]] {
            suspicions.raise(suspicion, now);
        }
        assert_eq!(suspicions.take_due(now), others);

        suspicions.retain(|peer| peer != PEER);
        suspicions.raise(SILENT, now);
        assert!(!suspicions.is_repeated(SILENT));
        assert_eq!(suspicions.take_due(now), [SILENT]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn each_suspicion_is_probed_at_once_or_within_two_seconds_of_the_last_probe(
            ticks in proptest::collection::btree_set(0..400u64, 1..100),
        ) {
            let raised = Vec::from_iter(ticks.into_iter().map(|tick| tick * TICK_MS));
            let probes = probes_for(&raised);
            for at in raised {
                let last = probes.iter().rfind(|probe| **probe < at);
                let deadline = last.map_or(at, |last| at.max(last + 2_000));
                prop_assert!(probes.iter().any(|probe| (at..=deadline).contains(probe)), "{at} in {probes:?}");
            }
        }
    }
}
