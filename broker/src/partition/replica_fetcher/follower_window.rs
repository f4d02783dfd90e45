//! Flow control for a follower's pipelined fetches: how many requests are in flight to one leader, and how
//! many bytes each may return. The window bounds the follower's memory, keeps a high-latency link full, and
//! decides when the follower is idle. Pure.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::partition::pipelining::{IN_FLIGHT_MAX, PipelineHeader};

/// A fetch's `max_wait_ms`. The wait is short, because the follower learns a new high watermark only at the
/// wait's end, and because a leader whose lease has expired needs frequent fetches as proof that it still
/// leads.
const FETCH_WAIT: Duration = Duration::from_millis(50);
/// A follower is idle after this many consecutive *quiet* responses, which bring nothing new.
const QUIET_RESPONSES: usize = 4;
/// On a high-latency link, a follower counts as idle only after this many responses without news. The number
/// is higher than usual, because only a steady flow of requests corrects an overestimated round-trip time.
const QUIET_RESPONSES_FAR: usize = 2 * DEPTH_MAX;
/// A request's `max_bytes` is the fetcher's limit on unflushed bytes (its window) divided by this number.
const RESPONSES_PER_WINDOW: usize = 4;
/// The fewest and the most requests for records that are kept in flight. The actual number, the *depth*,
/// grows with the round-trip time.
const DEPTH_MIN: usize = 2;
const DEPTH_MAX: usize = 12;
/// While responses are small, this many times as many requests are kept in flight, each with a smaller
/// `max_bytes`. Each append on the leader uses up a request, so with few requests the next records would wait
/// for the follower to send another.
const SMALL_REQUESTS_PER_REQUEST: usize = 4;
/// One more fetch request is kept in flight for each such span of round-trip time, which sustains about 70
/// MB/s.
const ROUND_TRIP_PER_REQUEST: Duration = Duration::from_millis(15);
/// Requests that report a flush are sent even when the usual number of requests is in flight. This many of
/// those extra requests may also ask for records, so that a busy follower needs no separate requests for
/// records.
const SPARE_REQUESTS: usize = 2;
/// From this round-trip time on, a follower is *far*, and asks the leader to collect records for a moment
/// before each response. Otherwise a burst of small responses would use up all requests in flight, and later
/// records would wait for a whole round trip.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(40);

/// The new information that a fetch request would carry to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FetchUpdate {
    None,
    /// New fetch offsets (flushed ends), which the leader applies as soon as the request arrives, or
    /// partitions to remove from the session.
    Reports,
    /// Partitions to add to the session. The leader reads them only after responding to the earlier requests.
    Starts,
}

/// The size and wait limits of one fetch request, and its pipelining header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PipelinedFetchParams {
    pub header: PipelineHeader,
    pub max_bytes: i32,
    pub min_bytes: i32,
    pub max_wait: Duration,
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    sent: Instant,
    max_bytes: i32,
    has_starts: bool,
}

/// The flow control state of a follower's pipelined fetches from one leader.
#[derive(Debug)]
pub(super) struct FetchWindow {
    /// The window's size. Requests ask for no records while this many bytes wait for the disk.
    bytes: usize,
    /// How often an idle follower fetches.
    idle_interval: Duration,
    in_flight: VecDeque<InFlight>,
    received: u64,
    /// The shortest time that a response has taken.
    round_trip: Option<Duration>,
    /// The number of responses since the last activity. Activity is a response that has a partition or lowers
    /// the round-trip estimate, or a request with any [`FetchUpdate`] other than `None`.
    quiet_responses: usize,
    /// Whether the last response to a request for records had at least half of `small_response_bytes`. If
    /// not, the follower sends more and smaller requests.
    are_responses_large: bool,
    unflushed_bytes: usize,
}

impl FetchWindow {
    pub const fn new(idle_interval: Duration, bytes: usize) -> Self {
        Self {
            bytes,
            idle_interval,
            in_flight: VecDeque::new(),
            received: 0,
            round_trip: None,
            quiet_responses: 0,
            are_responses_large: false,
            unflushed_bytes: 0,
        }
    }

    pub const fn response_bytes(&self) -> i32 {
        (self.bytes / RESPONSES_PER_WINDOW) as i32
    }

    const fn small_response_bytes(&self) -> i32 {
        self.response_bytes() / SMALL_REQUESTS_PER_REQUEST as i32
    }

    pub fn is_far(&self) -> bool {
        self.round_trip >= Some(LONG_ROUND_TRIP)
    }

    /// For how long the leader may hold an empty response back; zero unless the follower is idle.
    pub fn idle_wait(&self) -> Duration {
        let required = if self.is_far() { QUIET_RESPONSES_FAR } else { QUIET_RESPONSES };
        if self.quiet_responses < required { Duration::ZERO } else { self.idle_interval }
    }

    /// The number of the next request, from 0.
    pub fn next_request(&self) -> u64 {
        self.received + self.in_flight.len() as u64
    }

    /// Whether a request may be sent. The second request must wait for the session id in the first response.
    pub fn is_open(&self) -> bool {
        let limit = if self.received > 0 { IN_FLIGHT_MAX } else { 1 };
        self.in_flight.len() < limit
    }

    /// Whether the next request may add partitions to the session. Only one such request may be in flight,
    /// because it is sent on top of the usual number of requests.
    pub fn may_start(&self) -> bool {
        !self.in_flight.iter().any(|request| request.has_starts)
    }

    /// Counts a new request as in flight, and returns its size and wait limits. `news` is what the request
    /// tells the leader. Returns `None` if there is no news, and no room to ask for records. Requires that
    /// the window is [open](Self::is_open).
    pub fn send(&mut self, news: FetchUpdate, now: Instant) -> Option<PipelinedFetchParams> {
        if news != FetchUpdate::None {
            self.quiet_responses = 0;
        }

        let terms = self.terms(news)?;
        let has_starts = news == FetchUpdate::Starts;
        self.in_flight.push_back(InFlight { sent: now, max_bytes: terms.max_bytes, has_starts });
        Some(terms)
    }

    fn terms(&self, news: FetchUpdate) -> Option<PipelinedFetchParams> {
        let round_trip = self.round_trip.unwrap_or_default();
        let extra = round_trip.as_millis() / ROUND_TRIP_PER_REQUEST.as_millis();
        let depth = DEPTH_MIN + extra.min((DEPTH_MAX - DEPTH_MIN) as u128) as usize;
        let spare_requests = match news {
            FetchUpdate::None => 0,
            FetchUpdate::Reports => SPARE_REQUESTS,
            FetchUpdate::Starts => SPARE_REQUESTS + 1,
        };

        // Ask for a smaller `max_bytes` while responses are small. The exceptions are a high-latency link,
        // which has many requests in flight already, and a request that adds a partition, which may have a
        // backlog.
        let is_far = self.is_far();
        let is_small = !self.are_responses_large && !is_far && news != FetchUpdate::Starts;
        let max_bytes = if is_small { self.small_response_bytes() } else { self.response_bytes() };

        // Decide whether this request may ask for records. Small requests are limited by their count instead
        // of their bytes. Otherwise a few large requests in flight would stop the follower from sending for
        // long, and a leader whose lease has expired needs frequent fetches as proof that it still leads.
        let allowed =
            self.in_flight.iter().map(|request| request.max_bytes as usize).filter(|bytes| *bytes > 0);
        let fits = if is_small {
            allowed.count() < depth * SMALL_REQUESTS_PER_REQUEST + spare_requests
        } else {
            allowed.sum::<usize>() <= (depth + spare_requests - 1) * max_bytes as usize
        };
        let allows_records = fits && self.unflushed_bytes < self.bytes;
        if !allows_records && news == FetchUpdate::None {
            return None;
        }

        // An urgent request makes the leader answer the earlier requests without waiting for records. That is
        // needed to add partitions promptly, and when requests that only report flushes pile up towards
        // `IN_FLIGHT_MAX`.
        let is_urgent = news == FetchUpdate::Starts || self.in_flight.len() >= IN_FLIGHT_MAX / 2;
        let (min_bytes, max_wait) = if news == FetchUpdate::Starts {
            // A request that adds partitions doesn't wait for records. Its response measures the round trip,
            // and allows the next such request.
            (1, Duration::ZERO)
        } else if is_far {
            // On a high-latency link, let the leader collect records briefly. The waits of all requests in
            // flight add up to less than the estimated round trip, so that an overestimate corrects itself.
            (self.response_bytes(), FETCH_WAIT.min(round_trip / (depth + 2 * SPARE_REQUESTS) as u32))
        } else {
            (1, FETCH_WAIT)
        };

        let idle_wait = if is_urgent { Duration::ZERO } else { self.idle_wait() };
        Some(PipelinedFetchParams {
            header: PipelineHeader { received: self.received, is_urgent, is_far, idle_wait },
            max_bytes: if allows_records { max_bytes } else { 0 },
            min_bytes,
            max_wait,
        })
    }

    /// Notes the response to the oldest request, and returns that request's number.
    pub fn receive(&mut self, has_partitions: bool, record_bytes: usize, now: Instant) -> u64 {
        let request = self.in_flight.pop_front().expect("a response has a request");
        if request.max_bytes > 0 {
            self.are_responses_large = record_bytes >= self.small_response_bytes() as usize / 2;
        }

        let took = now.saturating_duration_since(request.sent);
        let is_shorter = self.round_trip.is_none_or(|shortest| took.as_millis() < shortest.as_millis());
        self.round_trip = Some(self.round_trip.map_or(took, |shortest| shortest.min(took)));

        if has_partitions || is_shorter {
            self.quiet_responses = 0;
        } else {
            self.quiet_responses = self.quiet_responses.saturating_add(1);
        }

        self.received += 1;
        self.received - 1
    }

    /// Notes records that were appended, and are being flushed.
    pub const fn appended(&mut self, bytes: usize) {
        self.unflushed_bytes += bytes;
    }

    pub const fn flushed(&mut self, bytes: usize) {
        self.unflushed_bytes -= bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE_INTERVAL: Duration = Duration::from_millis(400);

    /// Sends requests until the window declines. Returns the count of requests that ask for records, and the
    /// total count.
    fn fill(window: &mut FetchWindow, news: FetchUpdate, now: Instant) -> (usize, usize) {
        let next = || window.is_open().then(|| window.send(news, now)).flatten();
        let sent: Vec<PipelinedFetchParams> = std::iter::from_fn(next).collect();
        (sent.iter().filter(|terms| terms.max_bytes > 0).count(), sent.len())
    }

    fn after_round_trip(ms: u64) -> (FetchWindow, Instant) {
        let mut window = FetchWindow::new(IDLE_INTERVAL, 4 << 20);
        let began = Instant::now();
        assert_eq!(fill(&mut window, FetchUpdate::Starts, began), (1, 1));
        let now = began + Duration::from_millis(ms);
        assert_eq!(window.receive(true, 1 << 20, now), 0);
        (window, now)
    }

    /// Simulates `count` empty responses from a leader that is `round_trip` away, and that delays each
    /// response as long as allowed. Returns `idle_wait` after each response, in milliseconds.
    fn idle_waits(
        window: &mut FetchWindow,
        mut now: Instant,
        round_trip: Duration,
        count: usize,
    ) -> Vec<u128> {
        let mut arrivals = VecDeque::new();
        let mut last_arrival = now;
        let mut waits = Vec::new();
        loop {
            while let Some(terms) = window.send(FetchUpdate::None, now) {
                let wait = terms.max_wait.max(window.idle_wait());
                last_arrival = last_arrival.max(now + round_trip) + wait;
                arrivals.push_back(last_arrival);
                assert_eq!(terms.header.idle_wait, window.idle_wait());
            }
            if waits.len() == count {
                return waits;
            }

            now = arrivals.pop_front().expect("a request is in flight");
            window.receive(false, 0, now);
            waits.push(window.idle_wait().as_millis());
        }
    }

    #[test]
    fn a_follower_is_idle_after_some_empty_responses_and_until_either_side_has_news() {
        let idle = || {
            let (mut window, now) = after_round_trip(0);
            assert_eq!(idle_waits(&mut window, now, Duration::ZERO, 5), [0, 0, 0, 400, 400]);
            (window, now + Duration::from_secs(1))
        };

        for news in [FetchUpdate::Reports, FetchUpdate::Starts] {
            let (mut window, now) = idle();
            let header = window.send(news, now).map(|terms| terms.header);
            assert_eq!(header.map(|header| header.idle_wait), Some(Duration::ZERO));
        }

        let (mut window, now) = idle();
        window.receive(true, 1 << 20, now);
        assert_eq!(window.idle_wait(), Duration::ZERO);
    }

    #[test]
    fn a_far_follower_becomes_idle_too_but_corrects_an_overestimate_first() {
        for (measured_ms, real_ms) in [(150, 150), (45, 0), (150, 0), (3_000, 0)] {
            let (mut window, now) = after_round_trip(measured_ms);
            let waits = idle_waits(&mut window, now, Duration::from_millis(real_ms), 500);

            assert_eq!(waits.last(), Some(&400));
            assert_eq!(window.is_far(), real_ms > 0, "measured {measured_ms} ms");
        }
    }

    #[test]
    fn the_depth_follows_the_round_trip_and_reports_beyond_it_allow_no_records() {
        for (ms, depth) in [(0, DEPTH_MIN), (60, 6), (150, DEPTH_MAX), (3_000, DEPTH_MAX)] {
            let (mut window, now) = after_round_trip(ms);
            assert_eq!(fill(&mut window, FetchUpdate::None, now), (depth, depth));
            assert_eq!(fill(&mut window, FetchUpdate::Reports, now), (SPARE_REQUESTS, IN_FLIGHT_MAX - depth));
        }
    }

    #[test]
    fn small_responses_get_more_requests_within_the_same_bytes() {
        let (mut window, now) = after_round_trip(0);
        let allowed =
            |window: &FetchWindow| window.in_flight.iter().map(|request| request.max_bytes).sum::<i32>();
        fill(&mut window, FetchUpdate::None, now);
        let usual = allowed(&window);

        for (record_bytes, requests) in [(1_000, 8), (1 << 20, DEPTH_MIN), (0, 8)] {
            for _ in 0..10 {
                window.receive(record_bytes > 0, record_bytes, now);
                fill(&mut window, FetchUpdate::None, now);
            }
            assert_eq!(allowed(&window), usual);
            assert_eq!(window.in_flight.len(), requests);
        }
    }

    #[test]
    fn a_slow_disk_stops_the_records_but_not_the_reports() {
        let (mut window, now) = after_round_trip(0);
        window.appended(window.bytes);
        assert_eq!(fill(&mut window, FetchUpdate::None, now), (0, 0));
        assert_eq!(window.send(FetchUpdate::Reports, now).map(|terms| terms.max_bytes), Some(0));
        window.flushed(1);
        assert_eq!(fill(&mut window, FetchUpdate::None, now), (DEPTH_MIN, DEPTH_MIN));
    }
}
