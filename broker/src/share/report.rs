//! Counts what happens to records, and logs those that end without being processed.

use loggos_protocol::ids::GroupId;
use loggos_share::Tally;

use crate::partition::Partition;

loggos_metrics::declare! {
    ACCEPTED: Counter(Count) = "loggos_share_records_accepted_total", "Records that a share group accepted";
    RELEASED: Counter(Count) = "loggos_share_records_released_total",
        "Records that a member released, or held when its session ended";
    REJECTED: Counter(Count) = "loggos_share_records_rejected_total", "Records that a share group rejected";
    TIMED_OUT: Counter(Count) = "loggos_share_records_timed_out_total", "Records whose lock expired";
    DEAD_LETTERED: Counter(Count) = "loggos_share_records_dead_lettered_total",
        "Records whose dead letter was written";
    DROPPED: Counter(Count) = "loggos_share_records_dropped_total",
        "Records that reached the delivery count limit and got no dead letter";
    EXPIRED: Counter(Count) = "loggos_share_records_expired_total",
        "Records that were deleted from the log before a share group had finished them";
}

pub(super) fn record(group: &GroupId, partition: &Partition, tally: &Tally, has_dead_letters: bool) {
    let (topic, partition) = (partition.topic(), partition.id());
    // A counter that is 0 is recorded too, so that an alert sees its first increase.
    for (metric, count) in [
        (&ACCEPTED, tally.accepted),
        (&RELEASED, tally.released),
        (&REJECTED, tally.rejected),
        (&TIMED_OUT, tally.timed_out),
        (&DEAD_LETTERED, tally.dead_lettered),
        (&DROPPED, tally.dropped),
        (&EXPIRED, tally.expired),
    ] {
        metric.with([("group", group.as_str().to_owned()), ("topic", topic.to_string())]).increment(count);
    }
    if tally.dropped > 0 {
        tracing::warn!(%group, %topic, %partition, records = tally.dropped, last_offset = tally.last_dropped, "dropped records at the delivery count limit; a dead-letter topic would keep them");
    }
    if tally.rejected > 0 && !has_dead_letters {
        tracing::info!(%group, %topic, %partition, records = tally.rejected, "dropped rejected records; a dead-letter topic would keep them");
    }
    if tally.expired > 0 {
        tracing::warn!(%group, %topic, %partition, records = tally.expired, "records were deleted before the share group had finished them; raise the topic's retention or add members");
    }
}
