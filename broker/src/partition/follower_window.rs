//! How many requests a follower keeps in flight to one leader, and how many bytes each may bring. That bounds
//! its memory, and fills a long link. Pure.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::pipelining::{Header, IN_FLIGHT_MAX};

/// The maximum wait of a fetch. It is short because partitions that an older leader takes over meanwhile join
/// only the next fetch, and because a leader without a lease needs to hear from its followers.
pub(super) const FETCH_WAIT: Duration = Duration::from_millis(50);
/// A pipelined request allows one part in so many of the window.
const RESPONSES_PER_WINDOW: usize = 4;
/// The bytes that the only request to an older leader allows.
const UNPIPELINED_BYTES: i32 = 16 << 20;
/// How long that request waits for the flush of the last response, without whose partitions it then goes.
const UNPIPELINED_FLUSH_TIMEOUT: Duration = Duration::from_millis(20);
/// The bounds of the depth: the requests for records that are kept in flight.
const DEPTH_MIN: usize = 2;
const DEPTH_MAX: usize = 12;
/// The depth grows by one for so much round trip, which makes about 70 MB/s.
const ROUND_TRIP_PER_REQUEST: Duration = Duration::from_millis(15);
/// So many reports beyond the depth allow records, so that a busy follower needs no other requests.
const SPARE_REQUESTS: usize = 2;
/// From this round trip on, small responses are spread over it. Otherwise they would use up all requests at
/// once, and later records would wait for a round trip.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(40);

/// What a request would tell the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum News {
    None,
    /// Flushed ends, which the leader applies on arrival, or partitions to forget.
    Reports,
    /// Partitions to start, which it reads after it has responded to the earlier requests.
    Starts,
}

/// The limits of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Terms {
    pub header: Option<Header>,
    pub max_bytes: i32,
    pub min_bytes: i32,
    pub max_wait: Duration,
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    sent: Instant,
    allows_records: bool,
    has_starts: bool,
}

#[derive(Debug)]
pub(super) struct Window {
    /// Requests allow no records while so many bytes wait for the disk.
    bytes: usize,
    is_pipelined: bool,
    in_flight: VecDeque<InFlight>,
    received: u64,
    /// The shortest time that a response has taken.
    round_trip: Option<Duration>,
    unflushed_bytes: usize,
    /// Until when the request to an older leader waits for the flush.
    flush_deadline: Option<Instant>,
}

impl Window {
    pub const fn new(is_pipelined: bool, bytes: usize) -> Self {
        Self {
            bytes,
            is_pipelined,
            in_flight: VecDeque::new(),
            received: 0,
            round_trip: None,
            unflushed_bytes: 0,
            flush_deadline: None,
        }
    }

    pub const fn is_pipelined(&self) -> bool {
        self.is_pipelined
    }

    pub const fn response_bytes(&self) -> i32 {
        (self.bytes / RESPONSES_PER_WINDOW) as i32
    }

    pub fn is_far(&self) -> bool {
        self.round_trip >= Some(LONG_ROUND_TRIP)
    }

    /// The number of the next request, from 0.
    pub fn next_request(&self) -> u64 {
        self.received + self.in_flight.len() as u64
    }

    /// Whether a request may be sent. The second needs the session id from the first response.
    pub fn is_open(&mut self, now: Instant) -> bool {
        self.flush_deadline.take_if(|deadline| *deadline <= now || self.unflushed_bytes == 0);

        let limit = if self.is_pipelined && self.received > 0 { IN_FLIGHT_MAX } else { 1 };
        self.in_flight.len() < limit && self.flush_deadline.is_none()
    }

    /// When the window opens without a response or a flush.
    pub const fn opens_at(&self) -> Option<Instant> {
        self.flush_deadline
    }

    /// Whether the next request may start partitions. Only one in flight does, as it may exceed the depth.
    pub fn may_start(&self) -> bool {
        !self.in_flight.iter().any(|request| request.has_starts)
    }

    /// Adds a request to an [open](Self::is_open) window, if one is worth sending.
    pub fn send(&mut self, news: News, now: Instant) -> Option<Terms> {
        let terms = if self.is_pipelined {
            self.pipelined(news)?
        } else {
            Terms { header: None, max_bytes: UNPIPELINED_BYTES, min_bytes: 1, max_wait: FETCH_WAIT }
        };

        let allows_records = terms.max_bytes > 0;
        let has_starts = news == News::Starts;
        self.in_flight.push_back(InFlight { sent: now, allows_records, has_starts });
        Some(terms)
    }

    fn pipelined(&self, news: News) -> Option<Terms> {
        let round_trip = self.round_trip.unwrap_or_default();
        let extra = round_trip.as_millis() / ROUND_TRIP_PER_REQUEST.as_millis();
        let depth = DEPTH_MIN + extra.min((DEPTH_MAX - DEPTH_MIN) as u128) as usize;
        let limit = match news {
            News::None => depth,
            News::Reports => depth + SPARE_REQUESTS,
            News::Starts => depth + SPARE_REQUESTS + 1,
        };

        let allowing = self.in_flight.iter().filter(|request| request.allows_records).count();
        let allows_records = allowing < limit && self.unflushed_bytes < self.bytes;
        if !allows_records && news == News::None {
            return None;
        }

        // Reports pile up behind a request that waits, and must never find the window closed.
        let is_urgent = news == News::Starts || self.in_flight.len() >= IN_FLIGHT_MAX / 2;
        let is_far = self.is_far();
        let (min_bytes, max_wait) = if news == News::Starts {
            // Its response measures the round trip, and lets the next partitions start.
            (1, Duration::ZERO)
        } else if is_far {
            // All waits together are shorter than the round trip, so that an overestimate corrects itself.
            (self.response_bytes(), FETCH_WAIT.min(round_trip / (depth + 2 * SPARE_REQUESTS) as u32))
        } else {
            (1, FETCH_WAIT)
        };

        Some(Terms {
            header: Some(Header { received: self.received, is_urgent, is_far }),
            max_bytes: if allows_records { self.response_bytes() } else { 0 },
            min_bytes,
            max_wait,
        })
    }

    /// Notes the response to the oldest request, and returns that request's number.
    pub fn receive(&mut self, now: Instant) -> u64 {
        let request = self.in_flight.pop_front().expect("a response has a request");
        let took = now.saturating_duration_since(request.sent);
        self.round_trip = Some(self.round_trip.map_or(took, |shortest| shortest.min(took)));

        self.received += 1;
        self.received - 1
    }

    /// Notes records that were appended, and are being flushed.
    pub fn appended(&mut self, bytes: usize, now: Instant) {
        self.unflushed_bytes += bytes;
        if !self.is_pipelined && bytes > 0 {
            self.flush_deadline = Some(now + UNPIPELINED_FLUSH_TIMEOUT);
        }
    }

    pub const fn flushed(&mut self, bytes: usize) {
        self.unflushed_bytes -= bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends all that the window takes, and counts those that allow records and all.
    fn fill(window: &mut Window, news: News, now: Instant) -> (usize, usize) {
        let next = || window.is_open(now).then(|| window.send(news, now)).flatten();
        let sent: Vec<Terms> = std::iter::from_fn(next).collect();
        (sent.iter().filter(|terms| terms.max_bytes > 0).count(), sent.len())
    }

    fn after_round_trip(is_pipelined: bool, ms: u64) -> (Window, Instant) {
        let mut window = Window::new(is_pipelined, 4 << 20);
        let began = Instant::now();
        assert_eq!(fill(&mut window, News::Starts, began), (1, 1));
        let now = began + Duration::from_millis(ms);
        assert_eq!(window.receive(now), 0);
        (window, now)
    }

    #[test]
    fn the_depth_follows_the_round_trip_and_reports_beyond_it_allow_no_records() {
        for (ms, depth) in [(0, DEPTH_MIN), (60, 6), (150, DEPTH_MAX), (3_000, DEPTH_MAX)] {
            let (mut window, now) = after_round_trip(true, ms);
            assert_eq!(fill(&mut window, News::None, now), (depth, depth));
            assert_eq!(fill(&mut window, News::Reports, now), (SPARE_REQUESTS, IN_FLIGHT_MAX - depth));
        }
    }

    #[test]
    fn a_slow_disk_stops_the_records_but_not_the_reports() {
        let (mut window, now) = after_round_trip(true, 0);
        window.appended(window.bytes, now);
        assert_eq!(fill(&mut window, News::None, now), (0, 0));
        assert_eq!(window.send(News::Reports, now).map(|terms| terms.max_bytes), Some(0));
        window.flushed(1);
        assert_eq!(fill(&mut window, News::None, now), (DEPTH_MIN, DEPTH_MIN));
    }

    #[test]
    fn an_older_leader_gets_one_request_after_the_flush_or_its_timeout() {
        let (mut window, now) = after_round_trip(false, 150);
        window.appended(5, now);
        assert!(!window.is_open(now));
        window.flushed(5);
        assert!(window.is_open(now));
        window.appended(5, now);
        assert_eq!(fill(&mut window, News::None, now + UNPIPELINED_FLUSH_TIMEOUT), (1, 1));
    }
}
