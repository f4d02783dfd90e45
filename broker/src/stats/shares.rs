//! Converts a share partition's status to the statistics that tools are sent.

use loggos_protocol::facts::{OpenRecord, ShareFacts};
use loggos_protocol::ids::TopicPartition;

use crate::share_delivery::ShareStatus;

pub(super) fn facts(share: ShareStatus) -> (TopicPartition, ShareFacts) {
    let unread = share.unread().unsigned_abs();
    let free = share.free().map(i64::unsigned_abs);
    let ShareStatus { partition, status, dead_letter_error, is_over_budget, idle_ms } = share;
    let mut facts = ShareFacts::default();
    facts.start_offset = status.start;
    facts.delivery_end = status.end;
    facts.acquired = status.acquired.unsigned_abs();
    facts.waiting = status.waiting.unsigned_abs();
    facts.blocked = status.order.map(|order| order.blocked.unsigned_abs());
    facts.free = free;
    facts.archiving = status.archiving.unsigned_abs();
    let open = facts.acquired + facts.waiting + facts.blocked.unwrap_or(0) + facts.archiving;
    facts.lag = open + unread;
    facts.is_window_full = status.is_window_full;
    facts.is_waiting_full = status.is_waiting_full;
    facts.dead_letter_error = dead_letter_error;
    facts.is_over_budget = is_over_budget;
    facts.idle_ms = idle_ms;
    facts.oldest = status.oldest.map(|open| {
        let mut record = OpenRecord::default();
        record.offset = open.offset;
        record.timestamp = Some(open.since);
        record.holder = open.holder.map(|id| id.to_string());
        record.delivery_count = open.delivery_count;
        record
    });
    (TopicPartition::new(partition.topic().clone(), partition.id()), facts)
}
