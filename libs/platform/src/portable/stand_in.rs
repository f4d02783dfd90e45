//! Linux's equivalents of the calls in `macos.rs`, for testing the portable half.

pub use crate::linux::file::{flush_all, volatile_kind};
pub use crate::linux::machine::boot_id;
pub use crate::linux::process::{cpu_time_of, lower_thread_priority, resident_bytes, start_time};
pub use crate::linux::socket::{round_trip, set_retransmission_timeout};

/// The hard limit is the only one.
pub const fn descriptor_cap() -> u64 {
    u64::MAX
}
