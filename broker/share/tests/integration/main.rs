//! The share partition: single situations, and a seeded simulation.

mod delivery_sim;
mod inconsistent_requests;
mod key_order;
mod situations;

use std::ops::Range;

use loggos_protocol::ids::{Offset, Timestamp};
use loggos_share::{Now, Offsets, Uptime};

fn range(raw: Range<i64>) -> Offsets {
    Offset::new(raw.start)..Offset::new(raw.end)
}

fn raw(offsets: &Offsets) -> Range<i64> {
    offsets.start.raw()..offsets.end.raw()
}

fn time(wall: i64, monotonic: i64) -> Now {
    Now { wall: Timestamp::new(wall), monotonic: Uptime(monotonic) }
}
