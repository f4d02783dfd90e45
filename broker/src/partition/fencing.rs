//! Decides whether a broker may still act as a leader: because its lease holds, or because its followers
//! still fetch from the broker (decision 0013). The *lease* is the time for which the broker's session in the
//! coordinator can't expire, so that no other leader can be elected. One instance serves all partitions of a
//! broker. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use loggos_registry::lease::{Lease, Moment};
use parking_lot::Mutex;

use crate::planted::Bug;

/// A follower that has not completed a fetch within this time may be following another leader.
const FOLLOWED_MS: i64 = 500;
/// How often a follower with nothing to copy fetches anyway, to show that it still follows its leader. The
/// interval is shorter than `FOLLOWED_MS`, so the leader always has a recent fetch as evidence, even if its
/// session in the coordinator ends without notice.
pub const IDLE_FETCH_INTERVAL: Duration = Duration::from_millis(400);
const _: () = assert!(IDLE_FETCH_INTERVAL.as_millis() < FOLLOWED_MS as u128);
/// This long before the broker's lease (its guaranteed session time) ends, the leader stops delaying empty
/// responses to idle followers, whose fetches must soon prove its leadership. At the default session timeout,
/// a lease that is renewed on time always has over 300 ms left.
const LEASE_ENDING_MS: i64 = 100;
/// While the broker's lease has expired, a client's request waits for a follower's next fetch to prove that
/// this broker still leads. The request checks for that fetch at this interval.
pub(crate) const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(10);
/// A broker counts as cut off from the cluster once its lease has been expired, and no follower has fetched,
/// for this long. A new leader exists by then.
const CUT_OFF_MS: i64 = 1_000;
/// A broker whose lease has expired alternates between redirecting clients and serving them. Each such
/// [`UnleasedPhase`] lasts this long.
const TURN_MS: i64 = 3_000;

/// How a broker treats its clients while its lease has expired, that is, while its session in the coordinator
/// may have ended. The broker can't tell whether it is the last survivor or has been replaced, and so
/// alternates between both behaviours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnleasedPhase {
    /// The broker sends clients to look for another leader.
    Redirecting,
    /// The broker lets clients read its local records.
    Serving,
}

/// Whether a broker holds its lease (its session in the coordinator is certain to be alive), and otherwise
/// whether the broker still has contact with the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerLeaseState {
    Leased,
    /// The lease has expired, but only just, or a follower still fetches from this broker.
    Unleased(UnleasedPhase),
    /// Neither the coordinator nor any follower has been heard from recently.
    CutOff(UnleasedPhase),
}

/// The evidence that this broker still leads: its lease, and its followers' latest fetches.
#[derive(Debug, Default)]
pub struct LeaderFencing {
    lease: Arc<Lease>,
    /// The broker epoch of the latest registration. The lease vouches only for leaderships that were applied
    /// in this epoch or later, since other leaders may have been elected between two sessions.
    required_epoch: AtomicI64,
    /// For each follower, the send time of the latest response that the follower confirmed by fetching again.
    confirmed: Mutex<BTreeMap<BrokerId, Moment>>,
    /// When the lease's expiry was first noticed. After a process pause, that is long after the expiry.
    lapsed: Mutex<Option<Moment>>,
    is_stopping: AtomicBool,
}

impl LeaderFencing {
    pub const fn lease(&self) -> &Arc<Lease> {
        &self.lease
    }

    /// Extends the lease after the coordinator has answered a request that was sent at `sent`. The answer
    /// proves that the session can't expire until `timeout`, the session timeout, after `sent`.
    pub fn renew_lease(&self, sent: Moment, timeout: Duration) {
        self.lease.confirm(sent, if Bug::LeaseNeverEnds.is_planted() { Duration::MAX } else { timeout });
        self.lapsed.lock().take_if(|noticed| self.lease.holds(*noticed));
    }

    pub(super) fn require(&self, epoch: BrokerEpoch) {
        self.required_epoch.store(epoch.raw(), Ordering::Release);
    }

    /// Whether the lease holds, and vouches for a leadership that this broker took up in the broker epoch
    /// `applied_in`. A leadership from before the broker's latest registration is not covered.
    #[inline]
    pub(super) fn covers(&self, applied_in: BrokerEpoch, now: Moment) -> bool {
        // Read the lease before `required_epoch`. A new registration raises `required_epoch` before it renews
        // the lease, so in this order a renewed lease is never paired with the old epoch.
        self.lease.holds(now) && applied_in.raw() >= self.required_epoch.load(Ordering::Acquire)
    }

    /// The milliseconds until the lease is about to expire. From then on only the followers' fetches prove
    /// that this broker still leads, so their responses must not be delayed. Zero or negative once that time
    /// has come.
    pub(super) fn ms_until_followers_are_needed(&self, now: Moment) -> i64 {
        self.lease.expiry().since(now).saturating_sub(LEASE_ENDING_MS)
    }

    pub(super) fn begin_stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    /// Whether the broker is shutting down, and so hands all of its partitions over.
    #[inline]
    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Records that a follower has fetched again after the response that was sent at `at`.
    pub fn follower_confirmed(&self, follower: BrokerId, at: Moment) {
        // Keep the later time, since another of the follower's connections may have acknowledged a later
        // response.
        let mut confirmed = self.confirmed.lock();
        let latest = confirmed.entry(follower).or_insert(at);
        *latest = at.max(*latest);
    }

    /// The latest moment at which `follower` is known to have followed this broker.
    pub(crate) fn confirmed_by(&self, follower: BrokerId) -> Option<Moment> {
        self.confirmed.lock().get(&follower).copied()
    }

    /// Whether each of `followers` has fetched again after receiving a response that was sent within the last
    /// `FOLLOWED_MS`. A fetch's arrival time alone proves nothing, since the fetch may have been queued
    /// during a process pause.
    pub(crate) fn is_followed_by(&self, mut followers: impl Iterator<Item = BrokerId>, now: Moment) -> bool {
        let confirmed = self.confirmed.lock();
        let is_recent =
            |at: Moment| now.since(at) <= FOLLOWED_MS && !Bug::IgnoresFollowersWithoutLease.is_planted();
        followers.all(|follower| confirmed.get(&follower).is_some_and(|at| is_recent(*at)))
    }

    /// Whether a client's request that came at `arrived` must wait for newer fetches from the followers. That
    /// is so if the lease has expired, and a follower's last proof of following this broker still counts but
    /// is older than the request: the follower may have switched to a new leader in between. The wait ends
    /// after `FOLLOWED_MS` at the latest.
    pub(crate) fn has_outdated_confirmation(&self, arrived: Moment, now: Moment) -> bool {
        if self.lease.holds(now) {
            return false;
        }
        self.confirmed.lock().values().any(|at| *at <= arrived && now.since(*at) <= FOLLOWED_MS)
    }

    /// The milliseconds since the lease was first found expired; the first call starts the count. Call this
    /// only while the lease is expired.
    fn lapsed_ms(&self, now: Moment) -> i64 {
        now.since(*self.lapsed.lock().get_or_insert(now))
    }

    /// Whether this broker, whose lease has expired, now redirects or serves clients. The two phases
    /// alternate every `TURN_MS`, and redirecting comes first. The first phase is longer by `CUT_OFF_MS`, so
    /// that a whole `TURN_MS` of it remains once the broker counts as cut off.
    pub(super) fn turn(&self, now: Moment) -> UnleasedPhase {
        let number = (self.lapsed_ms(now) - CUT_OFF_MS).max(0) / TURN_MS;
        if number % 2 == 0 { UnleasedPhase::Redirecting } else { UnleasedPhase::Serving }
    }

    pub fn standing(&self, now: Moment) -> BrokerLeaseState {
        if self.lease.holds(now) {
            return BrokerLeaseState::Leased;
        }

        let is_followed = self.confirmed.lock().values().any(|at| now.since(*at) < CUT_OFF_MS);
        if is_followed || self.lapsed_ms(now) < CUT_OFF_MS {
            BrokerLeaseState::Unleased(self.turn(now))
        } else {
            BrokerLeaseState::CutOff(self.turn(now))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: BrokerId = BrokerId::new(2);

    #[test]
    fn a_fetch_that_waited_out_a_pause_confirms_nothing() {
        let fencing = LeaderFencing::default();
        let fetched = |(responded, arrived)| {
            fencing.follower_confirmed(TWO, Moment::new(responded));
            fencing.is_followed_by([TWO].into_iter(), Moment::new(arrived))
        };
        assert_eq!([(0, 50), (50, 5_000), (5_000, 5_050)].map(fetched), [true, false, true]);
        assert!(!fencing.is_followed_by([TWO, BrokerId::new(3)].into_iter(), Moment::new(5_050)));
    }

    #[test]
    fn a_request_without_a_lease_is_confirmed_only_by_later_fetches() {
        let fencing = LeaderFencing::default();
        let waits = |now| fencing.has_outdated_confirmation(Moment::new(1_400), Moment::new(now));
        fencing.follower_confirmed(TWO, Moment::new(1_000));
        assert_eq!([1_400, 1_500, 1_501].map(waits), [true, true, false]);
        assert!(!fencing.is_followed_by([TWO].into_iter(), Moment::new(1_501)));

        fencing.lease().extend(Moment::new(1_410));
        assert!(!waits(1_400));
        fencing.follower_confirmed(TWO, Moment::new(1_420));
        assert!(!waits(1_430));
    }

    #[test]
    fn a_broker_without_a_lease_or_followers_redirects_and_serves_in_turns() {
        use BrokerLeaseState::{CutOff, Leased, Unleased};
        use UnleasedPhase::{Redirecting, Serving};

        let fencing = LeaderFencing::default();
        let standing = |at| fencing.standing(Moment::new(at));
        fencing.renew_lease(Moment::new(0), Duration::from_secs(1));
        assert_eq!(standing(100), Leased);
        assert_eq!([10_000, 10_999].map(standing), [Unleased(Redirecting); 2], "as after a pause");

        let turns = [Redirecting, Redirecting, Serving, Serving, Redirecting];
        assert_eq!([11_000, 13_999, 14_000, 16_999, 17_000].map(standing), turns.map(CutOff));

        fencing.follower_confirmed(TWO, Moment::new(20_000));
        assert_eq!([20_999, 21_000].map(standing), [Unleased(Serving), CutOff(Serving)]);

        fencing.renew_lease(Moment::new(21_000), Duration::from_secs(1));
        assert_eq!([21_100, 22_000].map(standing), [Leased, Unleased(Redirecting)]);
    }
}
