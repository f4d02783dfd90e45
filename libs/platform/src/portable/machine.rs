//! The machine without `/proc`.

use std::net::IpAddr;
use std::time::Duration;

use if_addrs::Interface;
use rustix::time::{ClockId, clock_gettime};

pub use super::native::boot_id;
use crate::types::Statistics;

/// On macOS this clock counts sleep, and the clock of `Instant` doesn't.
pub fn time_since_boot() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

/// The C library reads `TZ`, or else the system's zone.
#[expect(unsafe_code, reason = "rustix has no localtime_r")]
pub fn utc_offset_seconds(epoch_seconds: i64) -> Option<i32> {
    let mut fields = std::mem::MaybeUninit::<libc::tm>::zeroed();
    // SAFETY: both pointers are valid for the call, which keeps neither. It reads the environment, which this
    // program never changes.
    let filled = unsafe { libc::localtime_r(&raw const epoch_seconds, fields.as_mut_ptr()) };
    // SAFETY: the result is null, or points to `fields`, which the call has filled.
    let filled = unsafe { filled.as_ref() }?;
    i32::try_from(filled.tm_gmtoff).ok()
}

/// IPv4 comes first, and within a family tunnels come last.
pub fn addresses() -> Vec<IpAddr> {
    let mut found = if_addrs::get_if_addrs().unwrap_or_default();
    found.retain(|own| own.is_oper_up() && !own.is_loopback() && !own.is_link_local());
    found.sort_by_key(|own| (own.ip().is_ipv6(), own.is_p2p()));
    found.iter().map(Interface::ip).collect()
}

/// POSIX has no call that reads the routing table.
pub fn default_address() -> Option<IpAddr> {
    addresses().first().copied()
}

pub const fn memory_bytes() -> Option<u64> {
    None
}

pub const fn statistics() -> Option<Statistics> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loopback_address_is_read_and_left_out() {
        assert!(if_addrs::get_if_addrs().expect("a list").iter().any(Interface::is_loopback));
        assert!(!addresses().iter().any(IpAddr::is_loopback));
    }
}
