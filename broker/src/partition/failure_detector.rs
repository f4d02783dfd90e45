//! Detects failing followers by their progress across all partitions that they fetch from this broker
//! (decision 0029). Pure.
//!
//! A follower makes *progress* when its next fetch shows that a response has arrived, and the follower has
//! flushed more records or lacks none. So a reconnect or a repeated request is no progress. A follower
//! without progress for a few seconds is *silent*.
//!
//! A saturated link or a large record makes healthy followers silent too. So silence may shrink an ISR and
//! delay `acks=1`, which loses nothing, but never causes a leader change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use loggos_registry::lease::Moment;

/// The silence timeout, after which a follower without progress counts as failing, is
/// `replica.lag.time.max.ms` divided by this number, but at least `SILENCE_MIN`.
const SILENCES_PER_LAG: u32 = 10;
const SILENCE_MIN: Duration = Duration::from_secs(3);
/// A follower that progresses in other partitions may make no progress in one partition for this multiple of
/// `FollowerTimeouts::silence_ms`. The allowance is longer because a fetch response has room for only some
/// partitions.
const SILENCES_PER_STALL: i64 = 2;
/// A follower counts as silent (without progress for too long) only after at least this many periodic checks,
/// however late the checks run.
const SURVEYS_PER_SILENCE_MIN: i64 = 3;

/// How long a leader waits for its followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerTimeouts {
    /// The timeout for a follower that advances, but doesn't catch up: `replica.lag.time.max.ms`.
    pub lag_ms: i64,
    /// The timeout for a follower that makes no progress.
    pub silence_ms: i64,
}

impl FollowerTimeouts {
    /// Derives the timeouts from `lag`, which is `replica.lag.time.max.ms`. The timeout for a follower
    /// without progress is at least `session_timeout`, so that a dead broker loses its registration before
    /// this detector reports that broker.
    pub fn new(lag: Duration, session_timeout: Duration) -> Self {
        let millis = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        let silence = (lag / SILENCES_PER_LAG).max(SILENCE_MIN).max(session_timeout);
        Self { lag_ms: millis(lag), silence_ms: millis(silence) }
    }

    /// How much of the time between two checks counts against the followers. The time is capped, since a
    /// paused or overloaded leader has not served its followers either.
    pub(super) fn counted_ms(self, elapsed_ms: i64) -> i64 {
        elapsed_ms.min(self.silence_ms / SURVEYS_PER_SILENCE_MIN)
    }
}

/// A follower's replication progress since the last check, in one partition or summed over all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FollowerProgress {
    /// The latest broker epoch in which the follower has fetched.
    pub fetched_in: Option<BrokerEpoch>,
    pub is_in_sync: bool,
    /// Whether the follower has flushed more records.
    pub has_advanced: bool,
    /// For how long the follower has lacked records without flushing any, in partitions where it is in the
    /// ISR.
    pub stalled_ms: Option<i64>,
    /// Whether the follower was removed from a partition's ISR while it lacked records and flushed none, and
    /// has flushed none in that partition since.
    pub owes_records: bool,
}

impl FollowerProgress {
    pub(super) fn add(&mut self, other: Self) {
        self.fetched_in = self.fetched_in.max(other.fetched_in);
        self.is_in_sync |= other.is_in_sync;
        self.has_advanced |= other.has_advanced;
        self.stalled_ms = self.stalled_ms.max(other.stalled_ms);
        self.owes_records |= other.owes_records;
    }
}

/// What one check has observed about a registered follower.
#[derive(Clone, Copy, Debug)]
pub(super) struct FollowerObservation {
    pub broker_epoch: BrokerEpoch,
    /// The send time of the last fetch response that the follower is known to have received.
    pub confirmed: Option<Moment>,
    pub copying: FollowerProgress,
}

/// The followers that make no progress, at all or in single partitions. The input to ISR changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailingFollowers {
    /// The followers that have made no progress for too long. They leave every ISR that is large enough
    /// without them. If all followers in an ISR are in this set, `acks=1` produces wait.
    pub silent: BTreeSet<BrokerId>,
    /// The followers that may join an ISR only if the ISR is too small without them. A follower is barred
    /// when it makes no progress for too long, and stays barred until it has copied some of the records that
    /// it lacked. Being caught up is not enough: over a link that passes only small packets, a follower still
    /// catches up on an idle partition.
    pub barred: BTreeSet<BrokerId>,
    /// Whether this broker has several followers, and none of them makes progress. The fault may then be this
    /// broker's, so the followers stay in the ISRs.
    pub are_all_silent: bool,
    /// A follower that has lacked a partition's records, without flushing any, for longer than this leaves
    /// that partition's ISR. `None` if no follower has stalled so long, or if all followers are slow, as
    /// under overload.
    pub stall_max_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
struct Follower {
    broker_epoch: BrokerEpoch,
    confirmed: Option<Moment>,
    /// The time counted since the follower's last progress.
    quiet_ms: i64,
    is_barred: bool,
}

/// The failure detector for a broker's followers. Keeps each follower's time without progress between checks.
#[derive(Debug, Default)]
pub(super) struct FollowerFailureDetector {
    followers: BTreeMap<BrokerId, Follower>,
}

impl FollowerFailureDetector {
    /// Updates the followers' state with the observations of one periodic check, `found`, and returns the
    /// failing followers. `step_ms` is added to each follower's time without progress. Followers that are
    /// missing from `found` are forgotten.
    pub fn judge(
        &mut self,
        found: &BTreeMap<BrokerId, FollowerObservation>,
        step_ms: i64,
        timeouts: FollowerTimeouts,
    ) -> FailingFollowers {
        self.followers.retain(|broker, known| {
            found.get(broker).is_some_and(|evidence| evidence.broker_epoch == known.broker_epoch)
        });

        let mut verdicts = FailingFollowers::default();
        let mut is_any_prompt = false;
        for (broker, evidence) in found {
            let FollowerObservation { broker_epoch, confirmed, copying } = *evidence;
            let fresh = Follower { broker_epoch, confirmed, quiet_ms: 0, is_barred: false };
            let known = self.followers.entry(*broker).or_insert(fresh);

            let has_confirmed = confirmed > known.confirmed;
            let lacks_records = copying.stalled_ms.is_some() || (known.is_barred && copying.owes_records);
            known.confirmed = confirmed;
            if has_confirmed && (copying.has_advanced || !lacks_records) {
                known.quiet_ms = 0;
            } else {
                known.quiet_ms += step_ms;
            }

            // A follower that has not fetched since its start, and lacks no records, may still be opening its
            // logs. Give that follower `replica.lag.time.max.ms` instead of the short timeout.
            let is_expected = copying.fetched_in == Some(broker_epoch) || lacks_records;
            let timeout_ms =
                if is_expected { timeouts.silence_ms } else { timeouts.lag_ms.max(timeouts.silence_ms) };
            let is_silent = known.quiet_ms > timeout_ms;
            known.is_barred = is_silent || (known.is_barred && copying.owes_records);

            if is_silent {
                verdicts.silent.insert(*broker);
            }
            if known.is_barred {
                verdicts.barred.insert(*broker);
            }
            is_any_prompt |=
                copying.is_in_sync && !is_silent && copying.stalled_ms <= Some(timeouts.silence_ms);
        }

        verdicts.are_all_silent = found.len() > 1 && verdicts.silent.len() == found.len();

        let stall_max_ms = Some(timeouts.silence_ms.saturating_mul(SILENCES_PER_STALL));
        if is_any_prompt && found.values().any(|evidence| evidence.copying.stalled_ms > stall_max_ms) {
            verdicts.stall_max_ms = stall_max_ms;
        }
        verdicts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: BrokerId = BrokerId::new(2);
    const THREE: BrokerId = BrokerId::new(3);
    const EPOCH: BrokerEpoch = BrokerEpoch::new(7);
    const TIMEOUTS: FollowerTimeouts = FollowerTimeouts { lag_ms: 30_000, silence_ms: 3_000 };

    const IDLE: FollowerProgress = FollowerProgress {
        fetched_in: Some(EPOCH),
        is_in_sync: true,
        has_advanced: false,
        stalled_ms: None,
        owes_records: false,
    };
    const STALLED: FollowerProgress = FollowerProgress { stalled_ms: Some(7_000), ..IDLE };
    /// A follower that stalls in one partition, and advances in another.
    const CRAWLING: FollowerProgress = FollowerProgress { has_advanced: true, ..STALLED };

    #[derive(Default)]
    struct Leader {
        judge: FollowerFailureDetector,
        now: i64,
        confirmed: [Option<Moment>; 2],
    }

    impl Leader {
        /// Runs one check per second for `seconds`, and returns the last result. Each of `followers` is the
        /// progress to report, and whether that follower acknowledges fetch responses.
        fn after(&mut self, seconds: i64, followers: [(FollowerProgress, bool); 2]) -> FailingFollowers {
            let mut verdicts = FailingFollowers::default();
            for _ in 0..seconds {
                self.now += 1_000;
                let mut found = BTreeMap::new();
                for (at, (copying, confirms)) in followers.into_iter().enumerate() {
                    if confirms {
                        self.confirmed[at] = Some(Moment::new(self.now));
                    }
                    let evidence =
                        FollowerObservation { broker_epoch: EPOCH, confirmed: self.confirmed[at], copying };
                    found.insert([TWO, THREE][at], evidence);
                }
                verdicts = self.judge.judge(&found, 1_000, TIMEOUTS);
            }
            verdicts
        }
    }

    #[test]
    fn a_follower_is_silent_if_it_confirms_no_response_or_none_of_the_records_that_it_lacks() {
        for three in [(IDLE, false), (STALLED, true), (CRAWLING, false)] {
            let mut leader = Leader::default();
            assert!(leader.after(3, [(IDLE, true), three]).silent.is_empty());

            let verdicts = leader.after(1, [(IDLE, true), three]);
            assert_eq!((verdicts.silent, verdicts.are_all_silent), (BTreeSet::from([THREE]), false));

            assert!(leader.after(4, [three, three]).are_all_silent);
        }
    }

    #[test]
    fn a_stall_in_one_partition_counts_only_beside_a_prompt_follower() {
        let mut leader = Leader::default();
        assert_eq!(leader.after(20, [(CRAWLING, true); 2]), FailingFollowers::default());

        let verdicts = leader.after(1, [(IDLE, true), (CRAWLING, true)]);
        assert_eq!(verdicts, FailingFollowers { stall_max_ms: Some(6_000), ..FailingFollowers::default() });
    }

    #[test]
    fn a_silent_follower_stays_out_while_only_its_small_responses_pass() {
        let mut leader = Leader::default();
        leader.after(4, [(IDLE, true), (STALLED, true)]);

        let owing = FollowerProgress { is_in_sync: false, owes_records: true, ..IDLE };
        assert_eq!(leader.after(9, [(IDLE, true), (owing, true)]).silent, BTreeSet::from([THREE]));

        let verdicts =
            leader.after(1, [(IDLE, true), (FollowerProgress { has_advanced: true, ..owing }, true)]);
        assert_eq!((verdicts.silent, verdicts.barred), (BTreeSet::new(), BTreeSet::from([THREE])));
        assert_eq!(leader.after(1, [(IDLE, true); 2]), FailingFollowers::default());
    }

    #[test]
    fn a_follower_that_has_not_fetched_since_its_start_gets_the_whole_lag() {
        let starting = (
            FollowerProgress { fetched_in: Some(BrokerEpoch::new(6)), ..FollowerProgress::default() },
            false,
        );
        let mut leader = Leader::default();
        assert_eq!(leader.after(30, [starting; 2]), FailingFollowers::default());
        assert!(leader.after(1, [starting; 2]).are_all_silent);
    }

    #[test]
    fn a_silence_follows_the_lag_and_the_session_and_outlasts_one_late_survey() {
        let timeouts =
            |lag, session| FollowerTimeouts::new(Duration::from_secs(lag), Duration::from_secs(session));
        assert_eq!(timeouts(30, 1), TIMEOUTS);
        assert_eq!([timeouts(1, 1), timeouts(600, 1)].map(|one| one.silence_ms), [3_000, 60_000]);
        assert_eq!(timeouts(30, 18).silence_ms, 18_000);
        assert_eq!([500, 60_000].map(|elapsed| TIMEOUTS.counted_ms(elapsed)), [500, 1_000]);
    }
}
