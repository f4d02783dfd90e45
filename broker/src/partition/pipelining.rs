//! Pipelined fetches between brokers: the tagged fields, and the leader's state (decision 0044). Pure.
//!
//! A follower keeps several requests in flight, and each response continues where the previous response
//! ended. A partition's fetch offset is still the follower's flushed end, and only that offset counts as
//! replicated.
//!
//! An *idle* follower lets the leader delay an empty response beyond the request's maximum wait. Other
//! responses are not delayed, so records and offsets reach an idle follower as soon as a busy follower.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::ids::Offset;
use loggos_protocol::kafka::PrivateTag;
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_protocol::kafka::messages::fetch_request::FetchPartition;
use loggos_registry::lease::Moment;

use super::fencing::LeaderFencing;

/// The tag of the Fetch request's field that holds the [`PipelineHeader`]. On a partition's entry, the same
/// tag tells the leader to start reading at the fetch offset, with a new [`FetchCursor`].
const PIPELINING_TAG: i32 = PrivateTag::Pipelining as i32;
/// The most fetch requests that a follower has in flight on one connection. The number is below the limits on
/// requests per connection of both the sending and the receiving broker.
pub(super) const IN_FLIGHT_MAX: usize = 48;

/// The tagged field that marks a Fetch request as pipelined, with the follower's flow control state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PipelineHeader {
    /// How many responses the follower had received on this connection when it sent the request.
    pub received: u64,
    /// Whether the connection's earlier requests must stop waiting for records.
    pub is_urgent: bool,
    /// Whether the follower has measured a long round-trip time to the leader.
    pub is_far: bool,
    /// How long after its last response the leader may delay an empty response. The value applies to all
    /// requests in flight, until the next request arrives, and is zero unless the follower is idle.
    pub idle_wait: Duration,
}

impl PipelineHeader {
    pub fn of(request: &FetchRequest) -> Option<Self> {
        let (received, rest) = request.unknown_tagged_fields.get(&PIPELINING_TAG)?.split_first_chunk()?;
        let (flags, rest) = rest.split_first()?;
        // The last two bytes, the idle wait, are optional: only a follower with nothing to copy sends them.
        let idle_wait_ms = rest.first_chunk().copied().map_or(0, u16::from_be_bytes);

        Some(Self {
            received: u64::from_be_bytes(*received),
            is_urgent: flags & 1 != 0,
            is_far: flags & 2 != 0,
            idle_wait: Duration::from_millis(idle_wait_ms.into()),
        })
    }

    pub(super) fn add_to(self, request: &mut FetchRequest) {
        let mut value = self.received.to_be_bytes().to_vec();
        value.push(u8::from(self.is_urgent) | u8::from(self.is_far) << 1);
        if !self.idle_wait.is_zero() {
            let idle_wait_ms = u16::try_from(self.idle_wait.as_millis()).unwrap_or(u16::MAX);
            value.extend(idle_wait_ms.to_be_bytes());
        }

        request.unknown_tagged_fields.insert(PIPELINING_TAG, value.into());
    }
}

/// Tags a partition of a pipelined fetch, so that the leader starts reading at its fetch offset. With
/// `reads_ahead`, each later response continues where the previous response ended. Without, the leader sends
/// records once, and then drops the partition from the fetch session.
pub(super) fn mark_start(partition: &mut FetchPartition, reads_ahead: bool) {
    let value = Bytes::from_static(if reads_ahead { &[1] } else { &[0] });
    partition.unknown_tagged_fields.insert(PIPELINING_TAG, value);
}

/// Whether this entry of a pipelined fetch only reports how far the follower has flushed. Such an entry lacks
/// the tag that makes the leader start reading at the fetch offset.
pub fn is_report(partition: &FetchPartition) -> bool {
    !partition.unknown_tagged_fields.contains_key(&PIPELINING_TAG)
}

/// The offset from which the leader continues reading a partition in a pipelined fetch session.
#[derive(Clone, Copy, Debug, Default)]
pub struct FetchCursor {
    reads_ahead: bool,
    /// The end offset of the records sent so far, where the next response continues. `None` if the follower's
    /// fetch offset has reached that end, or nothing was sent.
    next: Option<Offset>,
}

impl FetchCursor {
    /// Updates the cursor from a request's entry for its partition. Must be called in the order of the
    /// requests.
    pub fn update(&mut self, partition: &FetchPartition) {
        match partition.unknown_tagged_fields.get(&PIPELINING_TAG) {
            Some(value) => *self = Self { reads_ahead: value.first() == Some(&1), next: None },
            None => self.next = self.next.filter(|next| next.raw() > partition.fetch_offset),
        }
    }

    /// The offset after the records already sent, where the leader reads next; `None` to read at the fetch
    /// offset.
    pub(super) const fn position(self) -> Option<Offset> {
        self.next
    }

    /// Records that the leader has sent records up to `end`. If `end` is unknown, the records are sent again.
    /// Returns whether the partition stays in the fetch session, which is so unless the follower asked for
    /// records only once.
    pub fn advance(&mut self, end: Option<Offset>) -> bool {
        self.next = end.or(self.next);
        self.reads_ahead
    }
}

/// The leader's side of one connection's pipelined requests.
#[derive(Debug, Default)]
pub struct LeaderPipeline {
    arrived: u64,
    /// The sequence number, from 1, of the last request that told the earlier requests to stop waiting for
    /// records.
    urgent: u64,
    /// How long an empty response may be delayed, according to the follower's last request.
    idle_wait: Duration,
    /// The latest round-trip time: from sending a response until the arrival of a request that acknowledged
    /// that response.
    confirmation_ms: i64,
    responded: u64,
    /// When the last responses were sent.
    response_times: VecDeque<Moment>,
    /// The bytes that the requests have allowed, minus the bytes sent. Negative after an oversized batch.
    balance: i64,
}

impl LeaderPipeline {
    /// Notes the arrival of a request, and returns its number.
    pub const fn arrive(&mut self, header: PipelineHeader) -> u64 {
        self.arrived += 1;
        self.idle_wait = header.idle_wait;
        if header.is_urgent {
            self.urgent = self.arrived;
        }
        self.arrived - 1
    }

    /// The send time of the last response that the follower had received before sending this request. The
    /// follower still followed this leader at that time. The request's arrival time would prove nothing,
    /// since the request may have been queued during a process pause.
    pub fn followed_at(&self, header: PipelineHeader) -> Option<Moment> {
        let later = usize::try_from(self.responded.checked_sub(header.received)?).ok()?;
        self.response_times.iter().rev().nth(later).copied()
    }

    /// Measures the round-trip time: a request that acknowledges the response sent at `sent` has arrived at
    /// `now`.
    pub const fn note_confirmation(&mut self, sent: Moment, now: Moment) {
        self.confirmation_ms = now.since(sent);
    }

    /// Whether the request with the sequence number `request` must stop waiting for records, because a later
    /// request on the connection is marked urgent.
    pub const fn is_overtaken(&self, request: u64) -> bool {
        request + 1 < self.urgent
    }

    /// Whether the last request has said that the follower is idle.
    pub const fn is_idle(&self) -> bool {
        !self.idle_wait.is_zero()
    }

    /// How much longer an empty response to an idle follower may be delayed, if at all. The delay ends
    /// shortly before the broker's lease does, so a renewal of the lease can extend the delay.
    pub fn idle_wait_left(&self, fencing: &LeaderFencing, now: Moment) -> Option<Duration> {
        // The follower's next fetch should arrive within `idle_wait` of the last response, as proof that it
        // still follows. Respond one round trip earlier, so that this holds over a slow link too.
        let confirmation_due = self.response_times.back()?.plus(self.idle_wait);
        let until_due_ms = confirmation_due.since(now).saturating_sub(self.confirmation_ms);
        let left_ms = until_due_ms.min(fencing.ms_until_followers_are_needed(now));

        (left_ms > 0).then(|| Duration::from_millis(left_ms.unsigned_abs()))
    }

    /// The byte limit of the response to a request with `max_bytes`. Responses hold whole batches, and so
    /// miss their limits. Bytes that earlier responses left unused are added, and bytes that they sent in
    /// excess are deducted.
    pub fn allowance(&mut self, max_bytes: usize) -> usize {
        let max_bytes = i64::from(i32::try_from(max_bytes).unwrap_or(i32::MAX));
        if max_bytes == 0 {
            return 0;
        }

        self.balance = self.balance.min(max_bytes) + max_bytes;
        usize::try_from(self.balance).unwrap_or(0)
    }

    /// Records that a response with `bytes` of records was sent.
    pub fn respond(&mut self, bytes: usize, now: Moment) {
        self.balance = self.balance.saturating_sub_unsigned(bytes as u64);
        self.responded += 1;

        if self.response_times.len() > IN_FLIGHT_MAX {
            self.response_times.pop_front();
        }
        self.response_times.push_back(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn header(received: u64, is_urgent: bool) -> PipelineHeader {
        PipelineHeader { received, is_urgent, is_far: !is_urgent, idle_wait: Duration::ZERO }
    }

    const fn idle_header(received: u64) -> PipelineHeader {
        PipelineHeader { idle_wait: Duration::from_millis(400), ..header(received, false) }
    }

    #[test]
    fn a_header_is_read_back_and_a_short_one_is_none() {
        let mut request = FetchRequest::default();
        assert_eq!(PipelineHeader::of(&request), None);
        for header in [header(7, true), header(8, false), idle_header(9)] {
            header.add_to(&mut request);
            assert_eq!(PipelineHeader::of(&request), Some(header));
        }
        request.unknown_tagged_fields.insert(PIPELINING_TAG, vec![0; 8].into());
        assert_eq!(PipelineHeader::of(&request), None);
    }

    #[test]
    fn a_cursor_stays_ahead_of_reports_and_restarts_at_a_start() {
        let at = |offset| FetchPartition::default().with_fetch_offset(offset);
        let next = |cursor: FetchCursor| cursor.position().map(Offset::raw);
        let mut cursor = FetchCursor::default();
        let mut start = at(3);
        assert!(!cursor.advance(None));
        mark_start(&mut start, true);
        cursor.update(&start);
        assert!(cursor.advance(Some(Offset::new(9))));
        cursor.update(&at(8));
        assert_eq!(next(cursor), Some(9));
        cursor.update(&at(9));
        assert_eq!(next(cursor), None);
        cursor.advance(Some(Offset::new(12)));
        cursor.update(&start);
        assert_eq!(next(cursor), None);
    }

    #[test]
    fn an_urgent_request_overtakes_only_the_earlier_ones() {
        let mut pipeline = LeaderPipeline::default();
        let requests = [false, true, false].map(|is_urgent| pipeline.arrive(header(0, is_urgent)));
        assert_eq!(requests.map(|request| pipeline.is_overtaken(request)), [true, false, false]);
    }

    #[test]
    fn a_request_confirms_only_the_response_that_came_before_it() {
        let mut pipeline = LeaderPipeline::default();
        [10, 20, 5_000].into_iter().for_each(|at| pipeline.respond(0, Moment::new(at)));
        let followed = [0, 2, 3, 4].map(|received| pipeline.followed_at(header(received, false)));
        assert_eq!(followed, [None, Some(20), Some(5_000), None].map(|at| at.map(Moment::new)));
    }

    #[test]
    fn an_empty_response_waits_only_while_the_follower_is_idle_and_the_lease_is_far_from_its_end() {
        let fencing = LeaderFencing::default();
        let left = |pipeline: &LeaderPipeline, now| {
            pipeline.idle_wait_left(&fencing, Moment::new(now)).map(|left| left.as_millis())
        };
        let mut pipeline = LeaderPipeline::default();
        pipeline.respond(0, Moment::new(1_000));
        pipeline.arrive(idle_header(1));
        assert_eq!(left(&pipeline, 1_050), None, "without a lease");

        fencing.lease().extend(Moment::new(1_300));
        assert_eq!([1_050, 1_200, 1_350].map(|now| left(&pipeline, now)), [Some(150), None, None]);

        fencing.lease().extend(Moment::new(9_000));
        assert_eq!([1_050, 1_399, 1_400].map(|now| left(&pipeline, now)), [Some(350), Some(1), None]);

        pipeline.note_confirmation(Moment::new(1_000), Moment::new(1_150));
        assert_eq!(left(&pipeline, 1_150), Some(100), "a round trip is deducted");

        pipeline.arrive(header(1, false));
        assert_eq!(left(&pipeline, 1_150), None, "the follower has news");
    }

    #[test]
    fn later_responses_make_up_for_an_oversized_batch() {
        let mut pipeline = LeaderPipeline::default();
        let mut respond = |(max_bytes, bytes)| {
            let allowance = pipeline.allowance(max_bytes);
            pipeline.respond(bytes, Moment::new(0));
            allowance
        };
        let requests = [(10, 35), (10, 0), (0, 0), (10, 0), (10, 0), (10, 0), (10, 0), (10, 0)];
        assert_eq!(requests.map(&mut respond), [10, 0, 0, 0, 5, 15, 20, 20]);
    }
}
