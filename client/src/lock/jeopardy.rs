//! The states of a lock service's lease: safe, in jeopardy, expired (Burrows 2006 §2.8, figure 2). Pure.
//!
//! A session whose lease has run out is in jeopardy. It becomes safe again with a renewal, and expires when
//! the ensemble says so or the grace period has passed.

use std::collections::VecDeque;
use std::time::Duration;

use loggos_registry::lease::{Lease, Moment};

/// The clock rates of two machines differ by at most one part in this many.
const RATE_BOUND: u32 = 100;
/// A ZooKeeper follower reports its active sessions to the leader at least this often per session timeout.
pub const ZOOKEEPER_REPORTS: u32 = 4;

/// How far a session can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// No other client can hold this session's locks.
    Safe,
    /// Another client may hold them: stop all work that needs a lock.
    Jeopardy,
    /// The locks are lost.
    Expired,
}

/// The state of the current session's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseView {
    /// Counts leases: each expiry is followed by a new number, and what was held under an old one is lost.
    pub generation: u64,
    /// How far this session can be trusted.
    pub state: LeaseState,
}

/// A session's lease with its grace period.
#[derive(Debug)]
pub struct GracedLease {
    lease: Lease,
    length: Duration,
    grace: Duration,
    expired: bool,
}

impl GracedLease {
    /// The lease of a session that the leader heard of at `heard` or later.
    pub fn new(timeout: Duration, grace: Duration, heard: Moment) -> Self {
        let new =
            Self { lease: Lease::default(), length: timeout - timeout / RATE_BOUND, grace, expired: false };
        new.renew(heard);
        new
    }

    /// Notes that the leader heard of the session at `heard` or later.
    pub fn renew(&self, heard: Moment) {
        self.lease.extend(heard.plus(self.length));
    }

    /// Notes that the ensemble has ended the session.
    pub const fn expire(&mut self) {
        self.expired = true;
    }

    /// Begins anew if it has expired but was renewed beyond `now` since; true if so.
    pub fn restart(&mut self, now: Moment) -> bool {
        if !self.lease.holds(now) || !self.expired {
            return false;
        }

        self.expired = false;
        true
    }

    /// The state at `now`, and when it ends without a renewal. Only a restart ends an expiry.
    pub fn state(&mut self, now: Moment) -> (LeaseState, Option<Moment>) {
        let end_of_grace = self.lease.expiry().plus(self.grace);
        self.expired |= now >= end_of_grace;
        match (self.expired, self.lease.holds(now)) {
            (true, _) => (LeaseState::Expired, None),
            (false, true) => (LeaseState::Safe, Some(self.lease.expiry())),
            (false, false) => (LeaseState::Jeopardy, Some(end_of_grace)),
        }
    }
}

/// The send times of recent successful probes. A follower reports activity to the leader with a delay, so a
/// response only proves that the leader knows of an *earlier* probe.
#[derive(Debug)]
pub struct Probes(VecDeque<Moment>);

impl Probes {
    /// Starts with the beginning of the session, which the leader knows.
    pub fn since(began: Moment) -> Self {
        Self(VecDeque::from([began]))
    }

    /// Adds a successful probe, and returns the newest earlier one that is at least `delay` older.
    pub fn succeeded(&mut self, sent: Moment, delay: Duration) -> Moment {
        while self.0.get(1).is_some_and(|next| next.plus(delay) <= sent) {
            self.0.pop_front();
        }
        self.0.push_back(sent);
        self.0[0]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn moment(millis: u64) -> Moment {
        Moment::new(0).plus(ms(millis))
    }

    #[test]
    fn jeopardy_ends_well_or_after_the_grace() {
        let mut lease = GracedLease::new(ms(1000), ms(5000), moment(100));
        assert_eq!(lease.state(moment(1089)), (LeaseState::Safe, Some(moment(1090))));
        assert_eq!(lease.state(moment(1090)), (LeaseState::Jeopardy, Some(moment(6090))));
        // A response to an old probe proves nothing now.
        lease.renew(moment(150));
        assert_eq!(lease.state(moment(1200)).0, LeaseState::Jeopardy);
        lease.renew(moment(1150));
        assert_eq!(lease.state(moment(1200)), (LeaseState::Safe, Some(moment(2140))));
        assert_eq!(lease.state(moment(7140)), (LeaseState::Expired, None));
        lease.renew(moment(7139));
        assert_eq!(lease.state(moment(7140)).0, LeaseState::Expired);
    }

    #[test]
    fn a_clock_that_jumps_over_a_suspension_ends_the_lease_at_the_first_check() {
        for (awake, state) in [(2000, LeaseState::Jeopardy), (3_600_000, LeaseState::Expired)] {
            assert_eq!(GracedLease::new(ms(1000), ms(5000), moment(0)).state(moment(awake)).0, state);
        }
    }

    proptest! {
        /// Safe means that the ensemble heard of us less than a timeout ago, by any
        /// clock that is right to one in a hundred.
        #[test]
        fn safe_is_always_true(steps in prop::collection::vec((1u64..400, any::<bool>()), 1..60)) {
            let timeout = ms(1000);
            let mut lease = GracedLease::new(timeout, ms(2000), moment(0));
            let (mut now, mut heard) = (0, 0);
            for (pause, succeeded) in steps {
                let sent = now;
                now += pause;
                if succeeded {
                    // Heard at the earliest when it was sent.
                    heard = sent;
                    lease.renew(moment(sent));
                }
                if lease.state(moment(now)).0 == LeaseState::Safe {
                    // Their clock may be faster than ours.
                    prop_assert!((now - heard) * 101 / 100 < 1000);
                }
            }
        }

        /// A ZooKeeper follower reports its sessions when the leader pings it, every half tick, and dies at
        /// the worst moment: right after a response. While the lease is safe, the leader hasn't expired the
        /// session.
        #[test]
        fn the_lease_allows_for_a_zookeeper_followers_late_report(
            tick in 100u64..3000,
            ticks in 2u64..12,
            phase in 0u64..1500,
            pauses in prop::collection::vec(1u64..4000, 1..20),
        ) {
            let timeout = tick * ticks;
            let mut lease = GracedLease::new(ms(timeout), ms(60_000), moment(0));
            let mut probes = Probes::since(moment(0));
            let mut sent = 0;
            let mut heard = vec![0];
            for pause in pauses {
                // Each probe gets its response at once.
                sent += pause.min(timeout / 2);
                heard.push(sent);
                lease.renew(probes.succeeded(moment(sent), ms(timeout) / ZOOKEEPER_REPORTS));
            }
            // What the follower had heard by the leader's last ping counts from that ping.
            let half = tick / 2;
            let pings = (0..).map(|n| phase % half + n * half).take_while(|at| *at <= sent);
            let mut deadline = timeout;
            let mut previous = 0;
            for at in pings {
                if heard.iter().any(|heard| (previous..=at).contains(heard)) {
                    deadline = at + timeout;
                }
                previous = at;
            }
            prop_assert_ne!(lease.state(moment(deadline)).0, LeaseState::Safe);
        }
    }
}
