//! Loggos' conventions for a broker's session (decision 0027).
//!
//! A broker negotiates a long session timeout, and declares the shorter one that it needs now in an ephemeral
//! node. A server that doesn't know the convention waits for the long one.
//!
//! That is safe, and only delays failover. A broker leads partitions under a lease that ends within its
//! declared timeout, and it never declares more than it has negotiated. So by either timeout, the lease has
//! ended before the session expires and other leaders are elected.

use crate::ids::SessionId;

/// A virtual node of servers that honour declared timeouts. It holds the shortest one, in milliseconds.
pub const TIMEOUT_MIN: &str = "/zookeeper/loggos/timeout-min";
/// Followed by the session id in hexadecimal.
const DECLARED_PREFIX: &str = "/zookeeper/timeout-";
/// The last three digits of a broker's timeout. The connect request has no other field to spare.
const MARK: i32 = 991;
/// A broker negotiates more than this many milliseconds.
const NEGOTIATED_MIN_MS: i32 = 5000;

/// The timeout to negotiate for a broker that wants to declare `timeout_ms` or more. The mark replaces the
/// last three digits, so the result may be up to 8 ms shorter. The broker then declares the shorter value.
pub fn negotiated_ms(timeout_ms: i32) -> i32 {
    (timeout_ms.max(NEGOTIATED_MIN_MS) / 1000 * 1000).saturating_add(MARK)
}

/// Whether a connect request with this timeout claims to be a broker's.
pub const fn is_marked(timeout_ms: i32) -> bool {
    timeout_ms > NEGOTIATED_MIN_MS && timeout_ms % 1000 == MARK
}

/// The ephemeral node in which a session declares its timeout, in milliseconds.
pub fn declared_path(session: SessionId) -> String {
    format!("{DECLARED_PREFIX}{:x}", session.raw())
}

/// The session whose timeout this node declares.
pub fn declaring_session(path: &str) -> Option<SessionId> {
    i64::from_str_radix(path.strip_prefix(DECLARED_PREFIX)?, 16).ok().map(SessionId::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brokers_timeout_is_marked_and_covers_what_it_declares() {
        for declared in [1, 600, 5000, 5991, 18_000, 60_000] {
            assert!(is_marked(negotiated_ms(declared)) && negotiated_ms(declared) >= declared);
        }
        assert!(![601, 991, 6000, 30_000].into_iter().any(is_marked));
        let session = SessionId::new(0x4c00_0000_0000_00af);
        assert_eq!(declaring_session(&declared_path(session)), Some(session));
    }
}
